//! Every command and flag of release 0.3.0 is still accepted.
//!
//! `released_words.txt` has a line for each command: its words, a colon, and its flags. A flag that
//! took a value ends in `=`. A line there is never changed.

use clap::error::ErrorKind;
use clap::{Command, CommandFactory as _};

use super::grammar::Args;

#[test]
fn the_commands_and_flags_of_0_3_0_are_accepted() {
    let mut grammar = Args::command();
    grammar.build();
    let mut count = 0;
    for line in include_str!("released_words.txt").lines() {
        let (path, flags) = line.split_once(':').expect("a colon follows the command");
        let command = path.split_whitespace().try_fold(&grammar, Command::find_subcommand);
        let mut command = command.unwrap_or_else(|| panic!("`{path}` is gone")).clone();

        for flag in flags.split_whitespace() {
            // A missing argument or a wrong value shows that the parser knows the flag.
            let word = flag.replace('=', "=1");
            let parsed = command.try_get_matches_from_mut(["orchestrator", &word]);
            let kind = parsed.err().map(|error| error.kind());
            let is_refused =
                matches!(kind, Some(ErrorKind::UnknownArgument | ErrorKind::TooManyValues));
            assert!(!is_refused, "`{path}` refuses {word}");

            // A positional argument could have taken it.
            let name = flag.trim_end_matches('=');
            let arg = match name.strip_prefix("--") {
                Some(long) => super::settings::flag(&command, long),
                None => command.get_arguments().find(|it| it.get_short() == name.chars().nth(1)),
            };
            let arg = arg.unwrap_or_else(|| panic!("`{path}` lacks {name}"));
            let needs_value = arg.get_num_args().is_some_and(|count| count.min_values() > 0);
            assert_eq!(needs_value, flag.ends_with('='), "`{path} {name}` and its value");
            count += 1;
        }
    }
    assert!(count > 1000, "the list is cut short");
}

/// Goal: an older name sets the same setting as the one that is shown, typed or in the file.
#[test]
fn the_older_names_of_s3_flags_do_what_the_shown_ones_do() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let settings = |flags: &str, keys: &str| {
        std::fs::write(file.path(), keys).expect("written");
        let typed = format!("orchestrator up {flags}");
        let words: Vec<_> = typed.split_whitespace().map(Into::into).collect();
        match super::settings::parse(&words, file.path()).expect("it parses").0.command {
            super::grammar::Command::Up { args, .. } => args.snapshots.given().expect("valid"),
            other => panic!("{other:?}"),
        }
    };

    let shown =
        settings("--backup-s3-endpoint h --backup-s3-region r --backup-s3-skip-ssl-verify", "");
    assert_eq!((&shown["etcd-s3-endpoint"], &shown["etcd-s3-region"]), (&"h".into(), &"r".into()));
    let keys = "etcd-s3-endpoint: h\netcd-s3-region: r\netcd-s3-skip-ssl-verify: true";
    assert_eq!(settings("", keys), shown);
    assert_eq!(
        settings("--etcd-s3-endpoint h --etcd-s3-region r --etcd-s3-skip-ssl-verify", ""),
        shown
    );
    let overridden = settings("--etcd-s3-skip-ssl-verify=false", keys);
    assert_eq!(overridden["etcd-s3-skip-ssl-verify"], false);
}
