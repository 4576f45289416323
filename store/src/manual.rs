//! `store completion` and `store man`: shell completion and the manual page.
//!
//! The server's flags are a table in etcd's style, and the sub-commands have a parser of their own.
//! Both describe themselves by `--help`, so these texts are read back into one grammar.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Arg, ArgAction, Command, CommandFactory as _, Parser, ValueHint};
use clap_complete::Shell;
use store::config::Config;

/// What `store --help` says about these commands.
pub(crate) const HELP: &str = "\
Completion and manual:
  store completion SHELL       prints the script for bash, zsh, fish, elvish or powershell
  store man DIR                writes the manual pages into a directory
";

const DESCRIPTION: &str = "\
A key-value server that speaks etcd's v3 API. Without a sub-command it starts the server; the \
sub-commands work on data that no server is using.

Every flag is also a variable: --data-dir is ETCD_DATA_DIR. Giving an option both ways is an error. \
The packaged service reads its variables from /etc/default/store.";

#[derive(Debug, Parser)]
#[command(name = "store")]
enum Request {
    /// Prints the completion script for a shell: source <(store completion bash)
    Completion {
        /// The shell that will read the script
        shell: Shell,
    },
    /// Writes the manual pages into a directory
    Man {
        /// Directory for the pages, e.g. /usr/local/share/man/man1
        #[arg(value_hint = ValueHint::DirPath)]
        dir: PathBuf,
    },
}

/// Runs one of the two commands, if the command line asks for it.
pub(crate) fn dispatch() -> Option<ExitCode> {
    std::env::args_os().nth(1).filter(|first| first == "completion" || first == "man")?;
    let result = match Request::parse() {
        Request::Completion { shell } => print_completion(shell),
        Request::Man { dir } => write_pages(&dir),
    };
    Some(result.map_or_else(|error| super::failure(&error), |()| ExitCode::SUCCESS))
}

fn print_completion(shell: Shell) -> io::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut grammar()?, "store", &mut script);
    io::stdout().write_all(&script)
}

fn write_pages(dir: &Path) -> io::Result<()> {
    let mut grammar = grammar()?;
    grammar.build();
    let write = || {
        std::fs::create_dir_all(dir)?;
        let mut commands = vec![&grammar];
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands());
            let page = clap_mangen::Man::new(command.clone()).date("\"\"");
            page.source(concat!("store ", env!("CARGO_PKG_VERSION"))).generate_to(dir)?;
        }
        Ok(())
    };
    write().map_err(|error: io::Error| {
        io::Error::new(error.kind(), format!("cannot write to {}: {error}", dir.display()))
    })
}

fn grammar() -> io::Result<Command> {
    Ok(Command::new("store")
        .about("A key-value server that speaks etcd's v3 API")
        .long_about(DESCRIPTION)
        .disable_help_subcommand(true)
        .args(server_flags(&Config::help()))
        .subcommands(offline_command(&[])?.get_subcommands().cloned())
        .subcommands(Request::command().get_subcommands().cloned()))
}

/// Reads groups of entries such as `  --name 'default'`, each with its help in the next line.
fn server_flags(help: &str) -> Vec<Arg> {
    let mut flags = Vec::new();
    let mut group = "";
    let mut lines = help.lines();
    while let Some(line) = lines.next() {
        if !line.starts_with(' ') {
            group = line.trim_end_matches(':');
        }
        let Some(entry) = line.strip_prefix("  --") else { continue };
        // A reason why flags have no effect, which may begin with another flag.
        if entry.ends_with(':') {
            continue;
        }
        let (name, default) = entry.split_once(' ').unwrap_or((entry, ""));
        let flag = Arg::new(name.to_owned()).long(name.to_owned()).help_heading(group.to_owned());
        let flag = flag.help(lines.next().unwrap_or_default().trim().to_owned());
        flags.push(match default {
            "" => flag.action(ArgAction::SetTrue),
            "''" => flag.value_name("VALUE"),
            "'true'" => flag
                .value_name("BOOL")
                .value_parser(["true", "false"])
                .require_equals(true)
                .default_value("true"),
            default => {
                flag.value_name("VALUE").default_value(default.trim_matches('\'').to_owned())
            }
        });
    }
    flags
}

/// The sub-command at `path`, with those below it, as `store help PATH` describes it.
fn offline_command(path: &[&str]) -> io::Result<Command> {
    let mut help = std::process::Command::new(std::env::current_exe()?);
    let help = help.arg("help").args(path).env_clear().output()?.stdout;
    let help = String::from_utf8_lossy(&help);
    let about = Vec::from_iter(help.lines().take_while(|line| !line.is_empty())).join(" ");
    let mut command = Command::new(path.last().unwrap_or(&"store").to_string()).about(about);
    for (name, _) in entries(&help, "Commands:").into_iter().filter(|(name, _)| *name != "help") {
        command = command.subcommand(offline_command(&[path, &[name]].concat())?);
    }
    for (usage, text) in entries(&help, "Arguments:") {
        let name = usage.trim_matches(['[', ']', '<', '>', '.']).to_owned();
        command = command.arg(Arg::new(name).help(text).value_hint(ValueHint::AnyPath));
    }
    let is_of_options = |line: &&str| {
        line.ends_with(':') && !line.starts_with(' ') && !["Commands:", "Arguments:"].contains(line)
    };
    let options = help.lines().filter(is_of_options).flat_map(|heading| entries(&help, heading));
    Ok(command.args(options.filter_map(|(usage, text)| Some(option(usage)?.help(text)))))
}

/// The entries of one section of clap's help: each one's first column, and its text in one line.
fn entries<'a>(help: &'a str, heading: &str) -> Vec<(&'a str, String)> {
    /// Lines that continue a text are indented further.
    const ENTRY_INDENT_MAX: usize = 6;
    let section = help.lines().skip_while(|line| *line != heading).skip(1);
    let mut entries: Vec<(&str, String)> = Vec::new();
    for line in section.take_while(|line| line.is_empty() || line.starts_with(' ')) {
        let text = line.trim_start();
        if !text.is_empty() && line.len() - text.len() <= ENTRY_INDENT_MAX {
            let (first, rest) = text.split_once("  ").unwrap_or((text, ""));
            entries.push((first, rest.trim().to_owned()));
        } else if let Some((_, so_far)) = entries.last_mut() {
            *so_far = format!("{so_far} {text}").trim().to_owned();
        }
    }
    entries
}

/// Reads `-w, --write-out <FORMAT>`. `None` for `--help`, which clap adds itself.
fn option(usage: &str) -> Option<Arg> {
    let (short, long) = usage.split_once("--").filter(|(_, long)| *long != "help")?;
    let (name, value) = long.split_once([' ', '[']).unwrap_or((long, ""));
    let option = Arg::new(name.to_owned()).long(name.to_owned()).short(short.chars().nth(1));
    Some(match value.trim_matches(['[', ']', '<', '>', '=']) {
        "" => option.action(ArgAction::SetTrue),
        value => option.value_name(value.to_owned()),
    })
}
