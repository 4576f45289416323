//! `-h`: one screen, with three examples and the ten flags or commands that most people need.
//!
//! Most of it is derived. The examples are the first of the command's `--help`, each text is cut to
//! its first clause, and a command with few flags of its own shows them all. Only the others are
//! listed here.

use clap::{Arg, Command};

use flags::lifetime::is_among;

const EXAMPLES_MAX: usize = 3;
const COMMANDS: &str = "up down status settings apply get logs why dashboard snapshot";

/// Commands, and their flags in the order in which they are shown.
const FLAGS: &[(&str, &str)] = &[
    ("up, check", "detach name rm data-dir no-node tls-san join token backup-url acme-email"),
    (
        "federation up",
        "data-dir api-port tls-san kubeconfig join token backup-url member-grace-period",
    ),
    (
        "get",
        "namespace all-namespaces output selector field-selector watch at sort-by show-labels filename",
    ),
    ("logs", "namespace container follow previous tail since selector all-namespaces grep level"),
    (
        "apply",
        "filename recursive kustomize namespace selector server-side force-conflicts dry-run output",
    ),
    (
        "delete",
        "namespace filename selector all cascade grace-period force ignore-not-found wait dry-run",
    ),
    ("create", "filename"),
    ("run", "image namespace env port restart stdin tty rm command dry-run"),
    ("expose", "port target-port protocol type name selector namespace dry-run output"),
    ("autoscale", "min max cpu memory name namespace dry-run output"),
    ("patch", "patch patch-file type subresource namespace selector dry-run output"),
    ("label, annotate, taint", "overwrite list namespace selector all dry-run output"),
    ("set env", "env from keys prefix containers list namespace selector dry-run"),
    ("scale", "replicas current-replicas timeout namespace selector all dry-run"),
    (
        "rollout status, rollout undo",
        "watch revision to-revision timeout namespace selector dry-run",
    ),
    ("rewind", "namespace to release revision selector volumes from dry-run yes wait"),
    ("wait", "for timeout namespace all-namespaces selector all filename"),
    ("debug", "image stdin tty target container profile env namespace"),
    (
        "drain",
        "ignore-daemonsets delete-emptydir-data move-volumes force grace-period timeout selector dry-run",
    ),
    ("simulate", "nodes cpu memory max-pods resource zones label taint prefix remove"),
    (
        "snapshot restore",
        "time revision timeline force data-dir backup-passphrase-file backup-s3-endpoint backup-s3-credentials-file",
    ),
    (
        "apiserver",
        "data-dir store-endpoints store-cacert store-cert store-key api-address api-port tls-san service-cidr",
    ),
    (
        "scheduler, controllers, proxy, cloud-controller",
        "data-dir store-endpoints store-cacert store-cert store-key node-name cluster-cidr service-cidr log-level",
    ),
    (
        "ingress",
        "data-dir store-endpoints store-cacert store-cert store-key ingress-address ingress-http-port ingress-https-port",
    ),
    (
        "kubelet",
        "data-dir store-endpoints store-cacert store-cert store-key node-name node-ip cluster-dns max-pods",
    ),
    (
        "dns",
        "data-dir store-endpoints store-cacert store-cert store-key dns-address cluster-domain dns-host dns-forward",
    ),
];

/// The screen of a command. `path` is its words without the program's name, and `grammar` is built.
pub(super) fn of(grammar: &Command, path: &str) -> Command {
    let command = lineage(grammar, path).last().copied().unwrap_or(grammar);
    let shown = shown_flags(command, path);
    let left_out = flags(command).count() - shown.len();
    let mut brief = Command::new(command.get_name().to_owned())
        .override_usage(usage(command))
        .disable_help_flag(true)
        .disable_help_subcommand(true);

    let positionals =
        command.get_positionals().filter(|arg| !arg.is_hide_set() && arg.get_help().is_some());
    for (position, arg) in positionals.chain(shown).enumerate() {
        brief = brief.arg(short(arg).display_order(position));
    }
    for below in command.get_subcommands().filter(|it| !it.is_hide_set()) {
        let name = below.get_name();
        if name != "help" && (!path.is_empty() || is_among(name, COMMANDS)) {
            brief = brief.subcommand(Command::new(name.to_owned()).about(about(below)));
        }
    }

    let style = *command.get_styles().get_header();
    let examples = examples(grammar, path);
    let examples = match examples.as_slice() {
        [] => String::new(),
        lines => format!("{style}Examples:{style:#}\n{}\n\n", lines.join("\n")),
    };
    let rest = match left_out {
        _ if path.is_empty() => {
            "--help lists all commands, and COMMAND -h explains one.".to_owned()
        }
        0 => "--help tells more.".to_owned(),
        _ => format!("--help tells more, and has all {} flags.", flags(command).count()),
    };
    brief.about(about(command)).help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{examples}{{all-args}}\n\n{rest}"
    ))
}

/// The flags that `--help` lists.
fn flags(command: &Command) -> impl Iterator<Item = &Arg> {
    let flags = command.get_arguments().filter(|arg| !arg.is_positional() && !arg.is_hide_set());
    flags.filter(|arg| arg.get_long() != Some("help"))
}

fn shown_flags<'a>(command: &'a Command, path: &str) -> Vec<&'a Arg> {
    if let Some(names) = listed_flags(path) {
        let named = |name| flags(command).find(|arg| arg.get_long() == Some(name));
        return names.split(' ').filter_map(named).collect();
    }

    // Of the flags that many commands share, only the namespace is needed often.
    let is_own = |arg: &&Arg| match arg.get_long().unwrap_or_default() {
        "namespace" => true,
        "config" => false,
        long => {
            !is_among(long, "store-* backup-s3-*")
                && !matches!(
                    arg.get_help_heading(),
                    Some(user_client::Options::HEADING | "Jsonnet")
                )
        }
    };
    flags(command).filter(is_own).collect()
}

fn listed_flags(path: &str) -> Option<&'static str> {
    let is_for_path = |commands: &str| commands.split(", ").any(|command| command == path);
    FLAGS.iter().find(|(commands, _)| is_for_path(commands)).map(|(_, names)| *names)
}

/// The command of each word of `path`.
fn lineage<'a>(grammar: &'a Command, path: &str) -> Vec<&'a Command> {
    let descend = |above: &mut &'a Command, word: &str| {
        *above = above.find_subcommand(word)?;
        Some(*above)
    };
    path.split_whitespace().scan(grammar, descend).collect()
}

/// The command's examples, or else those of its group. The ones that run it come first.
fn examples(grammar: &Command, path: &str) -> Vec<String> {
    let lineage = if path.is_empty() { vec![grammar] } else { lineage(grammar, path) };
    let text = lineage.into_iter().rev().find_map(Command::get_after_help);
    let text = text.map(ToString::to_string).unwrap_or_default();

    let is_example = |line: &&str| line.starts_with("  ") && line.contains("orchestrator");
    let mut lines: Vec<_> = text.lines().filter(is_example).collect();
    lines.sort_by_key(|line| !format!("{line} ").contains(&format!(" {path} ")));
    lines.into_iter().take(EXAMPLES_MAX).map(str::to_owned).collect()
}

fn usage(command: &Command) -> String {
    command.clone().render_usage().to_string().trim_start_matches("Usage: ").to_owned()
}

fn about(command: &Command) -> String {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    before_open_parenthesis(about.split("; ").next().unwrap_or_default()).to_owned()
}

/// An argument that only shows `arg`, without its relations to those that are left out.
fn short(arg: &Arg) -> Arg {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let mut short =
        Arg::new(arg.get_id().clone()).short(arg.get_short()).help(first_clause(&help).to_owned());
    short = match arg.get_long() {
        Some(long) => short.long(long.to_owned()),
        None => short.required(arg.is_required_set()),
    };
    if arg.get_action().takes_values() && !arg.is_require_equals_set() {
        short = short.value_names(arg.get_value_names().unwrap_or_default().iter().cloned());
    } else {
        short = short.action(clap::ArgAction::SetTrue);
    }
    short
}

/// The text up to its first full stop, semicolon, example or default. If that is too long for a
/// line, it ends at a colon, or else at a comma, that is not among its first few words.
fn first_clause(text: &str) -> &str {
    const LINE_BYTES: usize = 55;
    const BEFORE_COLON_BYTES_MIN: usize = 12;
    const BEFORE_COMMA_BYTES_MIN: usize = 30;

    let stops = [", e.g. ", ". ", "; ", " [default"].into_iter().filter_map(|stop| text.find(stop));
    let mut text = &text[..stops.min().unwrap_or(text.len())];
    if text.len() > LINE_BYTES {
        let pause = find_from(text, ": ", BEFORE_COLON_BYTES_MIN)
            .or_else(|| find_from(text, ", ", BEFORE_COMMA_BYTES_MIN));
        text = &text[..pause.unwrap_or(text.len())];
    }
    before_open_parenthesis(text)
}

/// The index of the first `mark` that begins at `start` or later.
fn find_from(text: &str, mark: &str, start: usize) -> Option<usize> {
    text.match_indices(mark).map(|(at, _)| at).find(|at| *at >= start)
}

/// Drops a remark in parentheses whose end has been cut off.
fn before_open_parenthesis(text: &str) -> &str {
    match text.rsplit_once(" (") {
        Some((before, remark)) if !remark.contains(')') => before,
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::super::tests::commands;
    use super::*;
    use crate::cli::grammar::Args;

    /// The size of a screen.
    const COLUMNS: usize = 100;
    const LINES: usize = 30;
    const ENTRIES_MAX: usize = 10;

    #[test]
    fn every_command_fits_one_screen_and_one_with_many_flags_has_examples() {
        let mut grammar = Args::command();
        grammar.build();
        let mut faults = Vec::new();
        for (path, command) in commands(&grammar) {
            let screen = of(&grammar, &path).term_width(COLUMNS).render_help().to_string();
            let is_wide = screen
                .lines()
                .any(|line| line.chars().count() > COLUMNS && !line.starts_with("Usage:"));
            let has_many = shown_flags(command, &path).len() > ENTRIES_MAX;
            let lacks_examples = flags(command).count() > 2 * ENTRIES_MAX
                && examples(&grammar, &path).len() < EXAMPLES_MAX;
            if is_wide || screen.lines().count() > LINES || has_many || lacks_examples {
                faults.push(screen);
            }
        }
        assert!(faults.is_empty(), "{}", faults.join("\n\n"));
    }

    #[test]
    fn the_tables_name_only_commands_and_flags_that_are_shown() {
        let mut grammar = Args::command();
        grammar.build();
        let all = commands(&grammar);
        let find = |path: &str| all.iter().find(|(it, _)| it == path).map(|(_, command)| *command);
        for (paths, names) in FLAGS {
            let commands: Vec<_> = paths.split(", ").map(|path| find(path).expect(path)).collect();
            for name in names.split(' ') {
                let has = |command: &&Command| flags(command).any(|it| it.get_long() == Some(name));
                assert!(commands.iter().any(has), "`{paths}` shows no --{name}");
            }
        }
        for path in COMMANDS.split(' ') {
            assert!(find(path).is_some(), "there is no command {path}");
        }
    }

    #[test]
    fn a_text_is_cut_to_its_first_clause() {
        for (text, clause) in [
            ("Port of the API; 0 takes a free one", "Port of the API"),
            ("Join this master, e.g. https://a:1. Then", "Join this master"),
            (
                "Go on from the cluster as it is now, although its folder is lost",
                "Go on from the cluster as it is now",
            ),
            ("Delete the data (store, keys; also images)", "Delete the data"),
            ("Format: json or yaml [default: json]", "Format: json or yaml"),
            (
                "Directory of all that is kept: store, keys, images, volumes, log",
                "Directory of all that is kept",
            ),
        ] {
            assert_eq!(first_clause(text), clause);
        }
    }
}
