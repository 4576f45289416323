//! Helps those who type what they know from kubectl.

use std::ffi::OsString;

use clap::Subcommand as _;
use clap::error::{ContextKind, ErrorKind};

/// The commands of kubectl that we do not have.
const COMMANDS: &str = "api-versions attach cluster-info events explain kustomize replace";

/// Flags with a value that kubectl users put before the command, often by an alias.
const LEADING: [&str; 6] = ["-n", "--namespace", "--context", "--kubeconfig", "--as", "--token"];

/// Commands whose sub-commands have those flags themselves.
const GROUPS: [&str; 3] = ["certificate", "federation", "image"];

/// Turns `-n NAME get pods` into `get -n NAME pods`. The first word is the program.
pub(super) fn put_command_first(words: &mut [OsString]) {
    let mut index = 1;
    while let Some(word) = words.get(index).and_then(|word| word.to_str()) {
        match word.split_once('=') {
            Some((flag, _)) if LEADING.contains(&flag) => index += 1,
            None if LEADING.contains(&word) => index += 2,
            None if is_client(word) => return words[1..=index].rotate_right(1),
            None if GROUPS.contains(&word) && index + 1 < words.len() => {
                return words[1..=index + 1].rotate_right(2);
            }
            _ => return,
        }
    }
}

/// The message for a command or flag that only kubectl may have.
pub(super) fn explain(error: &clap::Error, words: &[OsString]) -> Option<String> {
    let command = words.get(1)?.to_str()?;
    match error.kind() {
        ErrorKind::InvalidSubcommand if COMMANDS.split(' ').any(|name| name == command) => {
            Some(format!(
                "unknown command {command:?}: use `kubectl {command}`, which works with this cluster"
            ))
        }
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

fn is_client(command: &str) -> bool {
    matches!(command, "dashboard" | "simulate") || ctl::Command::has_subcommand(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_of_the_connection_may_come_before_the_command() {
        for (typed, read) in [
            ("o -n get --context=a get pods", "o get -n get --context=a pods"),
            ("o get pods", "o get pods"),
            ("o --kubeconfig a up", "o --kubeconfig a up"),
            ("o --kubeconfig a federation leave -h", "o federation leave --kubeconfig a -h"),
            ("o certificate approve a", "o certificate approve a"),
            ("o federation", "o federation"),
            ("o -n", "o -n"),
        ] {
            let mut words = Vec::from_iter(typed.split(' ').map(OsString::from));
            put_command_first(&mut words);
            assert_eq!(words.join(" ".as_ref()), *read);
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
