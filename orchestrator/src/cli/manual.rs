//! `orchestrator completion` and `orchestrator man`: shell completion and manual pages, both made
//! from the grammar. Bash also asks this program for the names of objects.

use std::ffi::OsString;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Command, CommandFactory as _, ValueHint};
use clap_complete::Shell;

/// The hidden command that `names.bash` runs.
pub(super) const COMPLETE: &str = "__complete";

const COMPLETION_HELP: &str = "\
For this shell only:
  source <(orchestrator completion bash)      or zsh
  orchestrator completion fish | source
The packages and `orchestrator service install` install it for bash, zsh and fish.";

/// Arguments of `completion`.
#[derive(Debug, clap::Args)]
#[command(after_help = COMPLETION_HELP)]
pub(super) struct Completion {
    /// The shell that will read the script
    shell: Shell,
}

/// Arguments of `man`.
#[derive(Debug, clap::Args)]
pub(super) struct Man {
    /// Directory for the pages, e.g. /usr/local/share/man/man1
    #[arg(value_hint = ValueHint::DirPath)]
    dir: PathBuf,
}

impl Completion {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        Ok(std::io::stdout().write_all(&completion_script(self.shell))?)
    }
}

impl Man {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let write = |dir: &Path| {
            std::fs::create_dir_all(dir)?;
            pages().into_iter().try_for_each(|(name, page)| std::fs::write(dir.join(name), page))
        };
        write(&self.dir).with_context(|| format!("cannot write to {}", self.dir.display()))
    }
}

pub(super) fn completion_script(shell: Shell) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut visible_grammar(), "orchestrator", &mut script);
    if shell == Shell::Bash {
        script.extend_from_slice(include_bytes!("names.bash"));
    }
    script
}

/// Prints the names that fit the last word of `line`, which ends at the shell's cursor.
pub(super) fn complete_names(line: &str) -> ExitCode {
    let (before, partial) = line.rsplit_once(' ').unwrap_or_default();
    let mut words = Vec::from_iter(before.split_whitespace().map(expand));
    super::kubectl::put_command_first(&mut words);

    // Before any command, the values of these flags are completed as for `get`.
    let is_name_flag =
        |word: &OsString| word == "-n" || word == "--namespace" || word == "--context";
    if let [_, first, ..] = &words[..]
        && first.as_encoded_bytes().starts_with(b"-")
        && words.last().is_some_and(is_name_flag)
    {
        words.insert(1, "get".into());
    }
    let words = words.iter().skip(1).map(|word| word.to_string_lossy().into_owned());
    ctl::complete(&Vec::from_iter(words), partial)
}

/// A word without its quotes, and with the home directory for `~`. The shell has done neither yet.
fn expand(word: &str) -> OsString {
    match (word.strip_prefix("~/"), std::env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest).into(),
        _ => word.replace(['"', '\''], "").into(),
    }
}

/// One page for each command, with its file's name.
pub(super) fn pages() -> Vec<(String, Vec<u8>)> {
    let mut grammar = visible_grammar().disable_help_subcommand(true);
    grammar.build();
    let mut pages = Vec::new();
    let mut commands = vec![&grammar];
    while let Some(command) = commands.pop() {
        commands.extend(command.get_subcommands().filter(|command| !command.is_hide_set()));
        pages.push(page(command));
    }
    pages
}

fn page(command: &Command) -> (String, Vec<u8>) {
    // clap_mangen would fill the lines of the examples into one paragraph.
    let examples = command.get_after_help().map(ToString::to_string);
    let man = clap_mangen::Man::new(command.clone().after_help(None::<&str>))
        .date("\"\"")
        .source(concat!("orchestrator ", env!("CARGO_PKG_VERSION")));
    let mut page = Vec::new();
    man.render(&mut page).expect("writing to memory succeeds");
    if let Some(examples) = examples {
        let mut section = clap_mangen::roff::Roff::new();
        section.control("SH", ["NOTES"]).control("nf", []);
        section.text([clap_mangen::roff::roman(examples)]).control("fi", []);
        page.extend(section.to_roff().into_bytes());
    }
    (man.get_filename(), page)
}

/// The grammar without its hidden commands, which completion would offer.
fn visible_grammar() -> Command {
    let whole = super::help::arranged(super::grammar::Args::command());
    Command::new("orchestrator")
        .version(env!("CARGO_PKG_VERSION"))
        .about(whole.get_about().cloned().unwrap_or_default())
        .after_help(whole.get_after_help().cloned().unwrap_or_default())
        .args(whole.get_arguments().cloned())
        .subcommand_required(true)
        .subcommands(whole.get_subcommands().filter(|command| !command.is_hide_set()).cloned())
}
