//! Certificates by ACME (RFC 8555) with the challenge HTTP-01, for the Secrets that Ingresses and
//! Gateways name.
//!
//! ```text
//! sources, Secrets, ledger ── plan ──▶ issuer ──▶ the Secret with the certificate
//!                     │                  │ GET /.well-known/acme-challenge/TOKEN
//!                     └── challenges ──▶ the proxy of any master
//! ```
//!
//! One elected master runs the `controller`, whose key is a namespace. All that must outlast an
//! election is in Secrets of `kube-system`: the `account`, and for each namespace a `ledger` with
//! its recent orders, its failures and the one order under way. Each run advances that order by one
//! request or a few, so a new leader continues it as the old one would have.

mod account;
mod certificate;
mod challenges;
mod controller;
mod gauges;
mod issuer;
mod ledger;
mod order;
mod plan;
mod secrets;
mod source;
mod sources;
mod status;
mod transport;

use master_runtime::Context;
use sha2::{Digest as _, Sha256};

pub(crate) use self::challenges::follow_challenges;
pub(crate) use self::status::{withdraw, withdraw_with_retries};
use crate::host_owners::Owners;

/// The name of the component in elections and events.
const COMPONENT: &str = "acme-controller";

/// The issuer, and how much of it a namespace may use.
#[derive(Debug, Clone)]
pub struct Config {
    /// The contact of the account.
    pub email: String,
    /// The URL of the issuer's directory.
    pub directory: String,
    /// The CAs of that URL in PEM. If empty, those of the system.
    pub ca: String,
    /// The new certificates that a namespace gets in a week.
    pub namespace_limit: u16,
}

/// Orders and renews certificates while this master is elected, until the context stops.
#[tasks::boxed]
pub(crate) async fn run(context: Context, config: Config, owners: Owners) -> Result<(), !> {
    let lead = |term| {
        let run = Box::pin(controller::run(&context, &config, &owners, term));
        async {
            run.await;
            Ok(())
        }
    };
    context.lead(COMPONENT, lead).await
}

/// 128 bits of SHA-256, in hexadecimal.
fn digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..16])
}

/// Seconds since 1970, as the API writes a time.
fn time_text(seconds: i64) -> String {
    api::time::seconds(jiff::Timestamp::from_second(seconds).unwrap_or_default())
}
