//! `orchestrator::controllers` as it was released.

use crate::client::Context;
use controller_runtime::Error;
use pki::Signer;
use pki::jwt::SigningKeys;

pub use ::controllers::GracePeriods;

/// The former name of [`GracePeriods`].
#[deprecated(note = "renamed to `GracePeriods`")]
pub type Patience = GracePeriods;

/// The keys and certificates that the controllers need.
#[derive(Debug, Clone)]
pub struct Config {
    /// The cluster's CA certificate as PEM, for the ConfigMap `kube-root-ca.crt` of each namespace.
    pub root_ca: String,
    /// The keys that sign service account tokens.
    pub token_keys: SigningKeys,
    /// Signs certificates; `None` if this process does not have the CA's key.
    pub signer: Option<Signer>,
}

impl From<Config> for ::controllers::Config {
    fn from(Config { root_ca, token_keys, signer }: Config) -> Self {
        Self {
            root_ca,
            token_keys,
            signer,
            rotated: None,
            grace_periods: GracePeriods::default(),
            history_retention: std::time::Duration::ZERO,
            is_hub: false,
            provisions_volumes: true,
        }
    }
}

/// Runs all controllers until the context's token ends.
pub async fn run(context: Context, config: Config) -> Result<(), Error> {
    ::controllers::run(context.for_master(), config.into()).await
}

/// [`run`] with custom grace periods.
#[tasks::boxed]
pub async fn run_with(
    context: Context,
    config: Config,
    grace_periods: GracePeriods,
) -> Result<(), Error> {
    ::controllers::run(
        context.for_master(),
        ::controllers::Config { grace_periods, ..config.into() },
    )
    .await
}

/// Runs the controllers of a federation's hub, whose objects are templates.
#[tasks::boxed]
pub async fn run_for_hub(context: Context, config: Config) -> Result<(), Error> {
    ::controllers::run(
        context.for_master(),
        ::controllers::Config { is_hub: true, ..config.into() },
    )
    .await
}
