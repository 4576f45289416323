//! `orchestrator federation token`.

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use base::duration::parse_ttl;
use jiff::Timestamp;

use super::{Target, print};
use crate::Api;
use crate::membership::certificate;
use crate::membership::token::Token;
use crate::names::SECRET;
use join::{BootstrapToken, TOKEN_NAMESPACE, TokenInfo};
use pki::machine::Fingerprint;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// How long clusters can join with it; 0 for ever
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_ttl)]
    ttl: Duration,
    /// Revoke this token, or the one with this id, instead; clusters that have joined stay
    #[arg(long, value_name = "TOKEN", conflicts_with = "ttl")]
    revoke: Option<String>,
    #[command(flatten)]
    target: Target,
}

impl Args {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let hub = self.target.hub().await?;
        if let Some(token) = &self.revoke {
            return revoke(&hub, token).await;
        }
        let pin = Fingerprint::of_pem(&certificate::ca(&hub).await?);
        let pin = pin.context("the hub's CA certificate cannot be read")?;
        let token = Token { pin, bootstrap: BootstrapToken::generate() };
        // Expiry is stored in whole seconds.
        let expires = Timestamp::now() + self.ttl + Duration::from_millis(999);
        let secret = token.to_secret((!self.ttl.is_zero()).then_some(expires));
        hub.create(&SECRET.list_path(Some(TOKEN_NAMESPACE)), &secret).await?;
        writeln!(std::io::stdout(), "{token}")?;
        let server = address(&hub).await.unwrap_or_else(|| "HOST:PORT".to_owned());
        let command = advice::elsewhere!("federation join https://{} --token {}", server, token);
        writeln!(std::io::stderr(), "To add a cluster, run this there:\n  {command} --name NAME")?;
        Ok(())
    }
}

/// The address that the hub advertises.
async fn address(hub: &Api) -> Option<String> {
    let path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
    let slice = hub.get(path).await.ok()??.into_value();
    let host = slice["endpoints"][0]["addresses"][0].as_str()?;
    Some(api::ip::join_host_port(host, &slice["ports"][0]["port"]))
}

async fn revoke(hub: &Api, token: &str) -> anyhow::Result<()> {
    let id = TokenInfo::id_in(token).context("--revoke: this is neither a token nor an id")?;
    let path = SECRET.path(&join::secret_key(id));
    ensure!(hub.get(&path).await?.is_some(), "no such token: {id}");
    hub.delete(&path, None).await?;
    print(&format!("token {id} revoked"));
    Ok(())
}
