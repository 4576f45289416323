//! The commands of `ctl`, whose `volume` also gets the sub-commands for backups. These run on a
//! master and are no clients of the API, so `ctl` cannot have them itself.

use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args as _, FromArgMatches, Subcommand};

use admin::backup::VolumeCommand;

const VOLUME: &str = "volume";

#[derive(Debug)]
pub(super) enum Command {
    Client(Box<ctl::Command>),
    Backups(Box<VolumeCommand>),
}

impl Command {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Client(command) => Ok(command.run()),
            Self::Backups(command) => command.run().map(|()| ExitCode::SUCCESS),
        }
    }
}

/// The flags of a client, which `volume` hands down to all its sub-commands.
fn client_flags() -> Vec<Arg> {
    let all = user_client::Options::augment_args(clap::Command::new(VOLUME));
    all.get_arguments().filter(|arg| arg.get_id() != "namespace").cloned().collect()
}

impl Subcommand for Command {
    fn augment_subcommands(command: clap::Command) -> clap::Command {
        ctl::Command::augment_subcommands(command).mut_subcommand(VOLUME, |volume| {
            let hidden = Vec::from_iter(client_flags().into_iter().map(|arg| arg.hide(true)));
            VolumeCommand::augment_subcommands(volume).mut_subcommands(|sub| {
                if !VolumeCommand::has_subcommand(sub.get_name()) {
                    return sub;
                }
                sub.args(&hidden).after_help(super::help::AFTER_VOLUME_BACKUPS)
            })
        })
    }

    fn augment_subcommands_for_update(command: clap::Command) -> clap::Command {
        Self::augment_subcommands(command)
    }

    fn has_subcommand(name: &str) -> bool {
        ctl::Command::has_subcommand(name)
    }
}

impl FromArgMatches for Command {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        // A narrowed grammar may lack `volume`, and `subcommand_matches` asserts that it is there.
        let is_backup =
            |it: &ArgMatches| it.subcommand_name().is_some_and(VolumeCommand::has_subcommand);
        let Some((VOLUME, volume)) = matches.subcommand().filter(|(_, it)| is_backup(it)) else {
            return ctl::Command::from_arg_matches(matches).map(Box::new).map(Self::Client);
        };
        let flags = client_flags();
        let is_given = |arg: &&Arg| {
            volume.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
        };
        // A flag that `up` has too may come from the configuration file.
        let up = flags::Up::augment_args(clap::Command::new(""));
        let mut given = flags.iter().filter(is_given).filter_map(Arg::get_long);
        if let Some(flag) = given.find(|flag| super::settings::flag(&up, flag).is_none()) {
            let why =
                format!("--{flag} has no effect here: run this on a master, with its --data-dir");
            return Err(clap::Error::raw(ErrorKind::InvalidValue, why));
        }
        VolumeCommand::from_arg_matches(volume).map(Box::new).map(Self::Backups)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| *self = new)
    }
}
