//! `orchestrator certificate`: kubectl's sub-commands, which are clients of the API, beside the
//! rotations, which run on a master.

use std::process::ExitCode;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    #[command(flatten)]
    Approval(Box<ctl::Approval>),
    #[command(flatten)]
    Rotation(admin::members::certificate::Command),
}

impl Command {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Approval(approval) => Ok(approval.run()),
            Self::Rotation(rotation) => {
                admin::members::certificate::run(&rotation).map(|()| ExitCode::SUCCESS)
            }
        }
    }
}
