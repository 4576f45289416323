//! Helps those who type what they know from kubectl.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::{Args as _, Subcommand as _};

/// The commands of kubectl that we do not have.
const COMMANDS: &str = "api-versions attach events explain kustomize";

/// The flags without a value that may stand before the command. Any other is taken to have one.
const LEADING_SWITCHES: [&str; 2] = ["-A", "--all-namespaces"];
/// Words that keep their place before the command.
const OF_PROGRAM: [&str; 5] = ["-h", "--help", "-V", "--version", "--"];

/// Commands that read no kubeconfig and act on no cluster.
const WITHOUT_CLUSTER: [&str; 10] = [
    "compile",
    "completion",
    "envtest",
    "help",
    "man",
    "version",
    "-h",
    "--help",
    "-V",
    "--version",
];

/// Commands whose sub-commands have flags of their own.
const GROUPS: [&str; 8] =
    ["auth", "certificate", "config", "federation", "image", "rollout", "set", "top"];

/// Turns `-n NAME get pods` into `get -n NAME pods`. The first word is the program.
///
/// An alias puts its flags before every command, so those that cannot matter to one are dropped.
pub(super) fn put_command_first(words: &mut Vec<OsString>) {
    let word_at = |index: usize| words.get(index).and_then(|word| word.to_str());
    let mut leading = Vec::new();
    let mut index = 1;
    while let Some(flag) = word_at(index)
        && flag.starts_with('-')
        && !OF_PROGRAM.contains(&flag)
    {
        let has_value = if flag.starts_with("--") { flag.contains('=') } else { flag.len() > 2 };
        let length = if has_value || LEADING_SWITCHES.contains(&flag) { 1 } else { 2 };
        leading.push((flag, index..index + length));
        index += length;
    }

    if index > words.len() {
        // The last flag lacks its value.
        return;
    }

    let command = word_at(index).unwrap_or_default();
    let below = |depth: usize| word_at(index + depth).filter(|word| !word.starts_with('-'));
    let takes_flags =
        has_client_flags(command) || is_only_in_kubectl(command) || command == "version";
    let moved = match (command, below(1), below(2)) {
        _ if !takes_flags => 0,
        ("image", Some("pushed"), Some(_)) => 3,
        (_, Some(_), _) if GROUPS.contains(&command) => 2,
        _ => 1,
    };

    let mut ordered = words[index..index + moved].to_vec();
    for (flag, range) in leading {
        if !is_irrelevant(flag, command, below(1)) {
            ordered.extend_from_slice(&words[range]);
        }
    }
    words.splice(1..index + moved, ordered);
}

/// Whether a flag selects a cluster, a user or a namespace for a command that asks no cluster.
fn is_irrelevant(flag: &str, command: &str, sub_command: Option<&str>) -> bool {
    let relevant: &[&str] = match (command, sub_command) {
        ("config", Some("set-context")) => {
            &["kubeconfig", "context", "namespace", "cluster", "user"]
        }
        ("config", _) => &["kubeconfig"],
        _ if WITHOUT_CLUSTER.contains(&command) => &[],
        _ if is_known(command) => return false,
        // The parser is to complain of the mistyped or missing command, and not of the flag.
        _ => &[],
    };
    connection_flag(flag).is_some_and(|long| !relevant.contains(&long.as_str()))
}

/// The long name of a word such as `-nshop` or `--as=jane`, if it is a flag of the connection.
fn connection_flag(word: &str) -> Option<String> {
    let name = word.split_once('=').map_or(word, |(name, _)| name);
    let grammar = user_client::Options::augment_args(clap::Command::new(""));
    let flag = grammar.get_arguments().find(|flag| match name.strip_prefix("--") {
        Some(long) => flag.get_long() == Some(long),
        None => flag.get_short().is_some_and(|letter| name.starts_with(&format!("-{letter}"))),
    })?;
    flag.get_long().map(str::to_owned)
}

fn is_known(command: &str) -> bool {
    has_client_flags(command)
        || is_only_in_kubectl(command)
        || super::grammar::Command::has_subcommand(command)
}

fn is_only_in_kubectl(command: &str) -> bool {
    COMMANDS.split(' ').any(|name| name == command)
}

/// The message for a command or flag that only kubectl may have.
pub(super) fn explain(error: &clap::Error, words: &[OsString]) -> Option<String> {
    let command = words.get(1)?.to_str()?;
    match error.kind() {
        ErrorKind::InvalidSubcommand if is_only_in_kubectl(command) => Some(format!(
            "unknown command {command:?}: use `kubectl {command}`, which works with this cluster"
        )),
        ErrorKind::InvalidSubcommand if ctl::Command::has_subcommand(command) => {
            let known = known_words(words);
            let unknown = error.get(ContextKind::InvalidSubcommand)?;
            Some(format!(
                "unknown command \"{known} {unknown}\": see `orchestrator {known} --help`, and use \
                 kubectl for the commands that it lacks"
            ))
        }
        ErrorKind::UnknownArgument if ctl::Command::has_subcommand(command) => {
            let command = known_words(words);
            let flag = error.get(ContextKind::InvalidArg)?.to_string();
            let similar = error.get(ContextKind::SuggestedArg);
            let similar = similar.map(|flag| format!("did you mean {flag}? ")).unwrap_or_default();
            flag.starts_with('-').then(|| {
                format!(
                    "unknown flag {flag}: {similar}see `orchestrator {command} --help`, and use \
                     kubectl for the flags that it lacks"
                )
            })
        }
        _ => None,
    }
}

/// The command with its sub-commands, such as `create secret`.
fn known_words(words: &[OsString]) -> String {
    let mut grammar = ctl::Command::augment_subcommands(clap::Command::new(""));
    grammar.build();
    let mut command = &grammar;
    let mut names = Vec::new();
    for word in &words[1..] {
        if let Some(below) = command.find_subcommand(word) {
            names.push(below.get_name());
            command = below;
        }
    }
    names.join(" ")
}

/// Whether the command, or one of its sub-commands, takes kubectl's flags.
pub(super) fn has_client_flags(command: &str) -> bool {
    matches!(command, "dashboard" | "simulate")
        || GROUPS.contains(&command)
        || ctl::Command::has_subcommand(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_of_the_connection_may_come_before_the_command() {
        for (typed, read) in [
            ("o -n get --context=a get pods", "o get -n get --context=a pods"),
            ("o -nshop --request-timeout 5s -A get po", "o get -nshop --request-timeout 5s -A po"),
            ("o -o name rollout restart ds", "o rollout restart -o name ds"),
            ("o -n a image pushed rm web", "o image pushed rm -n a web"),
            ("o -n a events", "o events -n a"),
            ("o -n a --context=b version", "o version"),
            ("o -na --kubeconfig k --context b config use c", "o config use --kubeconfig k c"),
            ("o -n a --context b config set-context c", "o config set-context -n a --context b c"),
            ("o --as jane config set-context c", "o config set-context c"),
            ("o -n a help get", "o help get"),
            ("o -n a --help", "o --help"),
            ("o -n a --config f help", "o --config f help"),
            ("o -n=a --as jane -s https://b completion bash", "o completion bash"),
            ("o --namespace=a -o json compile f", "o compile -o json f"),
            ("o --context a down", "o --context a down"),
            ("o -h get logs", "o -h get logs"),
            ("o get pods", "o get pods"),
            ("o --kubeconfig a up", "o --kubeconfig a up"),
            ("o --kubeconfig a federation leave -h", "o federation leave --kubeconfig a -h"),
            ("o certificate approve a", "o certificate approve a"),
            ("o federation", "o federation"),
            ("o -n", "o -n"),
            ("o -n a --context", "o -n a --context"),
            ("o -n a gte po", "o gte po"),
            ("o -n a", "o"),
            ("o", "o"),
        ] {
            let mut words = Vec::from_iter(typed.split(' ').map(OsString::from));
            put_command_first(&mut words);
            assert_eq!(words.join(" ".as_ref()), *read);
        }
    }

    #[test]
    fn the_last_of_a_repeated_flag_counts() {
        for typed in ["o -n a get pods -o yaml -o name -nb", "o -n a create -n c cm x -n d -n b"] {
            let mut words = Vec::from_iter(typed.split(' ').map(OsString::from));
            put_command_first(&mut words);
            let (args, _) = crate::cli::settings::parse(&words, "/dev/null".as_ref()).expect(typed);
            assert!(format!("{args:?}").contains(r#"namespace: Some("b")"#), "{typed}");
        }
    }

    /// clap checks this only with debug assertions. A sub-command's flag with the name of an
    /// inherited one would take its value.
    #[test]
    fn no_two_flags_of_a_command_share_a_name() {
        let mut grammar = ctl::Command::augment_subcommands(clap::Command::new(""));
        grammar.build();
        let mut commands = vec![&grammar];
        while let Some(command) = commands.pop() {
            let mut names = std::collections::BTreeSet::new();
            for arg in command.get_arguments() {
                let short = arg.get_short().map(|letter| format!("-{letter}"));
                let long = arg.get_long().map(|name| format!("--{name}"));
                for name in [Some(arg.get_id().to_string()), short, long].into_iter().flatten() {
                    assert!(names.insert(name.clone()), "{} has {name} twice", command.get_name());
                }
                let below = command.get_subcommands().flat_map(clap::Command::get_arguments);
                for same in below.filter(|own| arg.is_global_set() && own.get_id() == arg.get_id())
                {
                    assert!(same.is_global_set(), "{} hides {arg}", command.get_name());
                }
            }
            commands.extend(command.get_subcommands());
        }
    }
}
