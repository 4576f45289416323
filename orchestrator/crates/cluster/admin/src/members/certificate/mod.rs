//! `orchestrator certificate`: replaces the cluster's keys while it runs.
//!
//! The command leads the machines through the phases of [`pki::rotation`]. It keeps no state of its
//! own, so any master can go on after it has been interrupted.
//!
//! | file | job |
//! |---|---|
//! | `driver` | the order of the steps, and the waiting |
//! | `steps` | each step; all can be repeated |
//! | `waiting` | why a machine holds up a step |
//! | `followers` | whether pods and extension API servers have the new keys |

mod driver;
mod steps;
mod waiting;
mod followers;

use std::time::Duration;

use flags::duration::below_a_day;
use pki::rotation::Scope;

use crate::datastore::maintenance::Target;

/// What can be rotated.
#[derive(Debug, Clone, clap::Subcommand)]
#[non_exhaustive]
pub enum Command {
    /// Replace all CAs, the administrator's credentials and the token key: after a master was
    /// removed
    ///
    /// Run it on a master while all machines run. They first trust both the old and the new keys,
    /// then use the new ones, and at last refuse the old ones. Nothing restarts. If it is
    /// interrupted, the cluster keeps working; run it again, on any master.
    ///
    /// Pods, nodes and the kubeconfig that `up` has written follow by themselves. Copies of that
    /// kubeconfig, users' certificates, join tokens and tokens kept outside the cluster stop working.
    RotateCa(Flags),
    /// Replace the administrator's certificates and token: after a kubeconfig has leaked
    ///
    /// The kubeconfig that `up` has written on each master follows. Its copies and all join tokens
    /// stop working; other users are not affected. If the leaked one may have been used to make
    /// further certificates or tokens, run `rotate-ca`.
    #[command(alias = "rotate")]
    RotateAdmin(Flags),
    /// Replace the key that signs service-account tokens: after a token has leaked
    ///
    /// Pods and token Secrets get new tokens. Tokens kept outside the cluster stop working.
    RotateTokenKey(Flags),
    /// Stop serving clients that know only the former CA, if `rotate-ca` has asked for it
    ///
    /// The CA of a cluster that an earlier release has made cannot sign its successor. So after
    /// `rotate-ca` it admits nobody, but still signs the certificate that pods and kubectl see.
    /// First restart the pods from before that rotation that use the API, and hand out kubeconfigs
    /// with the new CA.
    RetireCa(Flags),
}

/// The flags of a rotation.
#[derive(Debug, Clone, clap::Args)]
pub struct Flags {
    #[command(flatten)]
    target: Target,
    /// How long old and new credentials both work, so that programs can read the new ones
    /// [default: 1m if pods get new tokens, else 5s]
    #[arg(long, value_name = "DURATION", value_parser = below_a_day)]
    grace_period: Option<Duration>,
    /// How long the machines may take for each step
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = below_a_day)]
    timeout: Duration,
    /// Do not wait for these nodes or members of a federation. A node catches up when it runs this
    /// release and reaches a master; a member must join again. Nodes that `up` does not run, such
    /// as those with Kubernetes' kubelet, must be named here
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    skip: Vec<String>,
}

/// Runs one command.
pub fn run(command: &Command) -> anyhow::Result<()> {
    let (scope, flags) = match command {
        Command::RotateCa(flags) => (Scope::Ca, flags),
        Command::RotateAdmin(flags) => (Scope::Admin, flags),
        Command::RotateTokenKey(flags) => (Scope::TokenKey, flags),
        Command::RetireCa(flags) => (Scope::FormerCa, flags),
    };
    host::runtime()?.block_on(Box::pin(driver::run(scope, flags)))
}
