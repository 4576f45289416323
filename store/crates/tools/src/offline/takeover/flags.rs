//! The flags and variables of the etcd that is to be replaced, as the server would read them.

use std::{fs, path::PathBuf};

use clap::Args;
use store_config::{Config, Request};

use crate::offline::{Failure, restore::failed};

/// Where etcd's options come from.
#[derive(Debug, Args)]
pub(in crate::offline) struct EtcdFlags {
    /// Take the flags, variables and working directory of this running etcd
    #[arg(long, value_name = "PID", conflicts_with = "flags")]
    pid: Option<u32>,
    /// etcd's flags; its variables are then taken from this command's environment
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

/// The server's verdict on the options.
#[derive(Default)]
pub(super) struct Parsed {
    /// The configuration with substitutes for the refused options, unless its file is unreadable.
    pub(super) config: Option<Box<Config>>,
    pub(super) refusals: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl EtcdFlags {
    /// With `--pid` this also changes to etcd's working directory, for the relative paths.
    pub(super) fn read(&self) -> Result<Parsed, Failure> {
        let Some(pid) = self.pid else {
            let variables = std::env::vars_os()
                .map(|(name, value)| format!("{}={}", name.display(), value.display()));
            return Ok(parse(&self.flags, &Vec::from_iter(variables)));
        };

        let process = PathBuf::from(format!("/proc/{pid}"));
        let words = |name: &str| -> Result<Vec<String>, Failure> {
            let path = process.join(name);
            let bytes = fs::read(&path).map_err(|error| failed("read", &path, &error))?;
            Ok(String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect())
        };
        let command = words("cmdline")?;
        let variables = words("environ")?;
        let directory = process.join("cwd");
        std::env::set_current_dir(&directory)
            .map_err(|error| failed("enter", &directory, &error))?;
        Ok(parse(command.get(1..).unwrap_or_default(), &variables))
    }
}

/// `variables` have the form `NAME=VALUE`.
fn parse(args: &[String], variables: &[String]) -> Parsed {
    let variables = variables
        .iter()
        .filter_map(|variable| variable.split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let (request, refusals) = Config::parse_all(args.iter().cloned(), variables);

    let mut refusals: Vec<String> = refusals.iter().map(ToString::to_string).collect();
    let last = match request {
        Ok(Request::Run(config, warnings)) => {
            return Parsed { config: Some(config), refusals, warnings };
        }
        Ok(Request::Help | Request::Version) => "these flags start no server".to_owned(),
        Err(error) => error.to_string(),
    };
    refusals.push(last);
    Parsed { refusals, ..Parsed::default() }
}
