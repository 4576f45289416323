//! Flags as kubectl spells them, for the commands that write.

use std::time::Duration;

use clap::ArgAction;

/// What a wait without a timeout stands for, as in kubectl.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// The value of `--dry-run`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum DryRun {
    #[default]
    #[value(alias = "false")]
    None,
    #[value(alias = "true")]
    Client,
    Server,
}

impl DryRun {
    /// The value of the query's `dryRun`.
    pub(crate) fn parameter(self) -> &'static str {
        if self == Self::Server { "All" } else { "" }
    }

    /// What ends the line that reports a write.
    pub(crate) fn suffix(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Client => " (dry run)",
            Self::Server => " (server dry run)",
        }
    }
}

/// `--validate`.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct ValidateFlag {
    /// What the server does about unknown fields
    #[arg(long, value_name = "HOW", default_value = "strict", optional_value("strict"))]
    validate: Validation,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Validation {
    #[value(alias = "true")]
    Strict,
    Warn,
    #[value(alias = "false")]
    Ignore,
}

impl ValidateFlag {
    /// The value of the query's `fieldValidation`.
    pub(crate) fn parameter(self) -> &'static str {
        match self.validate {
            Validation::Strict => "Strict",
            Validation::Warn => "Warn",
            Validation::Ignore => "Ignore",
        }
    }
}

/// For `#[arg(..)]`.
pub(crate) trait GoFlag {
    /// `--flag=VALUE`, and `--flag` for the value `bare`.
    fn optional_value(self, bare: &'static str) -> Self;

    /// `--flag`, `--flag=true` or `--flag=false`.
    fn switch(self) -> Self;
}

impl GoFlag for clap::Arg {
    fn optional_value(self, bare: &'static str) -> Self {
        self.action(ArgAction::Set).num_args(0..=1).require_equals(true).default_missing_value(bare)
    }

    fn switch(self) -> Self {
        let flag = self.optional_value("true").value_name("BOOL").default_value("false");
        flag.hide_default_value(true).hide_possible_values(true)
    }
}

/// For `mut_args` of a command with sub-commands: its flags may stand before or after those.
pub(crate) fn inherited(arg: clap::Arg) -> clap::Arg {
    arg.global(true)
}

/// The value of a timeout flag.
pub(crate) fn duration(text: &str) -> Result<Duration, &'static str> {
    base::duration::parse_or_seconds(text).ok_or("write it as 30s, 5m or 1h30m")
}
