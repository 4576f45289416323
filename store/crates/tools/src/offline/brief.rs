//! `-h` of the sub-commands that have many flags: three examples, and the flags that most people need.

use std::ffi::OsString;

use clap::Command;

const RESTORE_HELP: &str = "\
  store snapshot restore backup.db --data-dir new
  store snapshot restore --backup-url s3://backups/shop --data-dir new
  store snapshot restore --backup-url /backups --time 2030-01-31T12:00:00Z --data-dir new";
const BACKUP_HELP: &str = "\
  store backup ls --backup-url /backups
  store backup ls --backup-url s3://backups/shop --backup-s3-credentials-file credentials
  store backup verify --backup-url /backups --backup-passphrase-file passphrase";

/// The words of a command, its examples, and its flags.
const BRIEFS: [([&str; 2], &str, &str); 3] = [
    (
        ["snapshot", "restore"],
        RESTORE_HELP,
        "data-dir name initial-cluster initial-advertise-peer-urls backup-url \
         backup-passphrase-file backup-s3-endpoint backup-s3-credentials-file revision time",
    ),
    (["backup", "ls"], BACKUP_HELP, BACKUP_FLAGS),
    (["backup", "verify"], BACKUP_HELP, BACKUP_FLAGS),
];
const BACKUP_FLAGS: &str = "backup-url backup-passphrase-file backup-s3-endpoint backup-s3-region \
    backup-s3-credentials-file timeline write-out";

/// The command with its short help, if `args` ask for that. The first is the program.
pub(super) fn asked_for(args: &[OsString]) -> Option<Command> {
    let (words, examples, flags) = BRIEFS
        .into_iter()
        .find(|(words, ..)| args.get(1..3).is_some_and(|typed| typed == words))?;
    if !args.iter().any(|arg| arg == "-h") {
        return None;
    }

    let mut grammar = super::grammar();
    grammar.build();
    let command = words.into_iter().try_fold(&grammar, Command::find_subcommand)?.clone();
    let is_shown = |long: &str| flags.split(' ').any(|flag| flag == long);
    let command = command.mut_args(|arg| {
        let is_hidden = arg.get_long().is_some_and(|long| !is_shown(long));
        arg.hide(is_hidden).help_heading(None::<&str>)
    });
    // Without a width, clap keeps each flag and its text on one line.
    Some(command.term_width(0).help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\nExamples:\n  {examples}\n\n{{all-args}}\n\n\
         --help has all flags."
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_sub_command_fits_one_screen() {
        let mut grammar = super::super::grammar();
        grammar.build();
        let mut pending = vec![(vec![OsString::from("store")], grammar)];
        while let Some((words, command)) = pending.pop() {
            for below in command.get_subcommands().filter(|below| below.get_name() != "help") {
                pending.push(([&words[..], &[below.get_name().into()]].concat(), below.clone()));
            }
            let typed = [&words[..], &["-h".into()]].concat();
            let screen = asked_for(&typed).unwrap_or(command).render_help().to_string();
            assert!(screen.lines().count() <= 30, "{screen}");
        }
    }
}
