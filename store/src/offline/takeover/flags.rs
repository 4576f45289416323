//! The flags and variables of the etcd that is to be replaced, as the server would read them.

use std::{fs, path::PathBuf};

use clap::Args;

use crate::{
    config::{Config, ConfigError, Request},
    offline::{Failure, restore::failed},
};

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
    /// The configuration without the refused options, if the others make one.
    pub(super) config: Option<Box<Config>>,
    pub(super) refusals: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// One option.
enum Setting {
    /// A flag, and its value if that is a word of its own.
    Flag(Vec<String>),
    Variable(String, String),
}

impl EtcdFlags {
    /// With `--pid` this also changes to etcd's working directory, for the relative paths.
    pub(super) fn read(&self) -> Result<Parsed, Failure> {
        let Some(pid) = self.pid else {
            let variables = std::env::vars_os()
                .map(|(name, value)| format!("{}={}", name.display(), value.display()));
            return Ok(parse_all(settings(&self.flags, &Vec::from_iter(variables))));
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
        Ok(parse_all(settings(command.get(1..).unwrap_or_default(), &variables)))
    }
}

/// `variables` have the form `NAME=VALUE`.
fn settings(args: &[String], variables: &[String]) -> Vec<Setting> {
    let flags = args.chunk_by(|_, next| !next.starts_with('-') || next.parse::<i64>().is_ok());
    let flags = flags.map(|words| Setting::Flag(words.to_vec()));
    let variables = variables
        .iter()
        .filter_map(|variable| variable.split_once('='))
        .filter(|(name, _)| name.starts_with("ETCD_"))
        .map(|(name, value)| Setting::Variable(name.to_owned(), value.to_owned()));
    flags.chain(variables).collect()
}

/// The parser ends at its first error. To find the next, the option that causes the same error by
/// itself is left out.
fn parse_all(mut settings: Vec<Setting>) -> Parsed {
    let mut parsed = Parsed::default();
    loop {
        let refusal = match parse(&settings) {
            Ok(Request::Run(config, warnings)) => {
                return Parsed { config: Some(config), warnings, ..parsed };
            }
            Ok(Request::Help | Request::Version) => "these flags start no server".to_owned(),
            Err(error) => error.to_string(),
        };
        let cause = settings
            .chunks(1)
            .position(|alone| parse(alone).is_err_and(|error| error.to_string() == refusal));
        parsed.refusals.push(refusal);

        let Some(cause) = cause else { return parsed };
        let held_all_options = match settings.remove(cause) {
            Setting::Flag(words) => words[0].trim_start_matches('-').starts_with("config-file"),
            Setting::Variable(name, _) => name == "ETCD_CONFIG_FILE",
        };
        if held_all_options {
            return parsed;
        }
    }
}

fn parse(settings: &[Setting]) -> Result<Request, ConfigError> {
    let mut args = Vec::new();
    let mut variables = Vec::new();
    for setting in settings {
        match setting {
            Setting::Flag(words) => args.extend_from_slice(words),
            Setting::Variable(name, value) => variables.push((name.clone(), value.clone())),
        }
    }
    Config::parse(args.into_iter(), variables.into_iter())
}
