//! `up --join`: the first start of a machine that joins a cluster, and what the flags mean later.
//!
//! | the data directory | the flags |
//! |---|---|
//! | holds no cluster | join it |
//! | holds another cluster | are refused, and nothing is changed |
//! | holds this cluster | name one more master to try; a node that was deleted joins again |

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tokio::time::timeout;

use super::config::{Config, StoreConfig};
use super::maintenance::STORE;
use super::node_name;
use super::progress::Progress;
use backup::s3::Sensitive;
use join::{Credentials, Membership, Role, Token};

const DEFAULT_PORT: u16 = 6443;
/// How long a machine that has joined waits for a master to judge its flags; it starts without one.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);

/// The flags by which a machine joins, and those by which a master admits it.
#[derive(Debug, Clone, clap::Args)]
#[non_exhaustive]
pub struct JoinOptions {
    /// Join the cluster of this master, e.g. https://192.0.2.1:6443; later starts need neither this
    /// flag nor the token
    #[arg(long, value_name = "URL", value_parser = server)]
    pub join: Option<String>,
    /// What `orchestrator token create` has printed on a master; other users can read a command
    /// line, so prefer --token-file or the variable
    #[arg(long, value_name = "TOKEN", env = "ORCHESTRATOR_TOKEN", hide_env_values = true)]
    token: Option<Sensitive>,
    /// File that holds the token
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Life of the certificates that a master issues to nodes, which renew them by themselves, and
    /// the longest life for a CertificateSigningRequest
    #[arg(long, value_name = "DURATION", default_value = "8760h", value_parser = life)]
    pub cluster_signing_duration: Duration,
}

impl Default for JoinOptions {
    fn default() -> Self {
        let cluster_signing_duration = pki::Signer::DEFAULT_DURATION;
        Self { join: None, token: None, token_file: None, cluster_signing_duration }
    }
}

impl JoinOptions {
    /// The token of the flags. A machine that `has_joined` may have deleted the file.
    fn token(&self, has_joined: bool) -> anyhow::Result<Option<Token>> {
        let (flag, text) = match (&self.token, &self.token_file) {
            (Some(token), _) => ("--token".to_owned(), token.0.clone()),
            (None, Some(path)) if !has_joined || path.exists() => {
                let flag = format!("--token-file {}", path.display());
                let text = std::fs::read_to_string(path).with_context(|| flag.clone())?;
                (flag, text)
            }
            (None, _) => return Ok(None),
        };
        text.parse().map(Some).map_err(anyhow::Error::msg).context(flag)
    }

    /// What a master's API server admits machines with.
    pub(super) fn registrar(&self, pki: &pki::Pki) -> anyhow::Result<join::Registrar> {
        Ok(join::Registrar::new(pki, self.cluster_signing_duration)?)
    }

    /// What a master's controllers sign requests with.
    pub(super) fn signer(&self, pki: &pki::Pki) -> Option<pki::Signer> {
        pki.signer().map(|signer| signer.with_duration(self.cluster_signing_duration))
    }
}

/// Joins if the flags say so and the directory has not yet. Returns `None` for a first master
/// before it has written its membership.
pub(super) async fn ensure(
    options: &JoinOptions,
    config: &Config,
    progress: &mut Progress,
) -> anyhow::Result<Option<Membership>> {
    let dir = &config.data_dir;
    let unusable = || format!("cannot use data directory {}", dir.display());
    join::finish_join(dir).with_context(unusable)?;
    let mut membership = Membership::read(dir).with_context(unusable)?;
    let has_cluster = membership.is_some() || dir.join(STORE).exists();
    let token = options.token(has_cluster)?;
    if let Some(token) = &token {
        let own = join::authority(dir).with_context(unusable)?;
        ensure!(
            own.map_or(!has_cluster, |own| own == token.pin),
            "data directory {} holds another cluster than the token's; choose another with \
             --data-dir, or remove that cluster with `orchestrator down --purge`",
            dir.display()
        );
    }
    if let (Some(membership), Some(server)) = (&mut membership, &options.join) {
        remember(dir, membership, server, progress).await?;
    }
    match (membership, &options.join, token) {
        (Some(own), _, token) if own.role == Role::Node => {
            resume_node(config, own, token, progress).await.map(Some)
        }
        (own, ..) if has_cluster => Ok(own),
        (_, None, None) => Ok(None),
        (_, Some(server), Some(token)) => join_as(config, server, &token, progress).await.map(Some),
        (_, Some(_), None) => {
            bail!("--join needs --token; `orchestrator token create` on a master prints one")
        }
        (_, None, Some(_)) => bail!(
            "--token needs --join with the address of a master; the first master needs neither"
        ),
    }
}

/// The start of a node that has joined. If its Node was deleted, it joins again with the token.
async fn resume_node(
    config: &Config,
    membership: Membership,
    token: Option<Token>,
    progress: &mut Progress,
) -> anyhow::Result<Membership> {
    let (dir, name) = (&config.data_dir, &config.node_name);
    if let (Some(token), Some(server)) = (token, &membership.joined_at) {
        ensure!(
            token.role == Role::Node,
            "this machine has joined as a node; to make it a master, delete its Node and run \
             `orchestrator down --purge` first"
        );
        match timeout(ASK_TIMEOUT, join::renew(dir, name, &[])).await {
            Ok(Ok(renewed)) => return Ok(renewed),
            Ok(Err(join::Error::Revoked { .. })) => {
                match join_as(config, server, &token, progress).await {
                    Ok(joined) => return Ok(joined),
                    // It goes on as without a token, and so stops the pods that now run elsewhere.
                    Err(error) => progress.warn(&format!("{error:#}")),
                }
            }
            Ok(Err(_)) | Err(_) => {}
        }
    }
    match Credentials::read(dir)?.node_name() {
        Some(joined) if joined != *name => bail!(
            "this machine has joined as the node {joined}; to name it {name}, run `kubectl delete \
             node {joined}` and join again with --join and --token"
        ),
        _ => Ok(membership),
    }
}

async fn join_as(
    config: &Config,
    server: &str,
    token: &Token,
    progress: &mut Progress,
) -> anyhow::Result<Membership> {
    let (dir, name) = (&config.data_dir, &config.node_name);
    if token.role == Role::Node {
        let remedy = "is for masters, and the token is for nodes; `orchestrator token create \
                      --master` makes one for masters";
        ensure!(config.node.is_some(), "--no-node {remedy}");
        ensure!(matches!(config.store, StoreConfig::Embedded(_)), "--store-endpoints {remedy}");
    }
    let membership = join::join(dir, name, server, token).await.context("cannot join")?;
    node_name::record(dir, name).with_context(|| format!("cannot write to {}", dir.display()))?;
    progress.done("joined", &format!("{server}, as the {} {name}", token.role));
    Ok(membership)
}

/// Adds `server` to the masters that a machine tries, as after a restore at another address.
async fn remember(
    dir: &Path,
    membership: &mut Membership,
    server: &str,
    progress: &Progress,
) -> anyhow::Result<()> {
    if membership.joined_at.as_deref() == Some(server) {
        return Ok(());
    }
    match timeout(ASK_TIMEOUT, join::locate(dir, server)).await {
        Ok(Ok(address)) => match &mut membership.joined_at {
            Some(joined_at) => server.clone_into(joined_at),
            None if membership.masters.contains(&address) => {}
            None => membership.masters.push(address),
        },
        Ok(Err(error @ join::Error::OtherCluster { .. })) => return Err(error).context("--join"),
        Ok(Err(error)) => progress.warn(&format!("--join is left unused: {error}")),
        Err(_) => progress.warn(&format!("--join is left unused: {server} does not answer")),
    }
    membership.write(dir).with_context(|| format!("cannot write to {}", dir.display()))
}

/// `HOST:PORT` of a URL, which may lack scheme and port.
fn server(text: &str) -> Result<String, &'static str> {
    const EXPECTED: &str = "expected https://HOST:PORT, the address of a master's API server";
    let rest = text.strip_prefix("https://").unwrap_or(text);
    // With a scheme that has no default port, `:443` is kept.
    let url = url::Url::parse(&format!("api://{rest}")).map_err(|_| EXPECTED)?;
    let is_bare = ["", "/"].contains(&url.path()) && url.username().is_empty();
    let host = url.host_str().filter(|host| is_bare && !host.is_empty()).ok_or(EXPECTED)?;
    Ok(format!("{host}:{}", url.port().unwrap_or(DEFAULT_PORT)))
}

fn life(text: &str) -> Result<Duration, &'static str> {
    const TEN_YEARS: f64 = 87_600.0 * 3600.0;
    let seconds = api::time::duration_seconds(text).filter(|it| (5.0..=TEN_YEARS).contains(it));
    seconds.map(Duration::from_secs_f64).ok_or("expected a duration from 5s to 87600h")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_master_is_named_by_host_and_port() {
        for (text, expected) in [
            ("https://192.0.2.1:6444/", "192.0.2.1:6444"),
            ("https://k8s.example:443", "k8s.example:443"),
            ("k8s.example", "k8s.example:6443"),
            ("[2001:db8::1]:1", "[2001:db8::1]:1"),
        ] {
            assert_eq!(server(text).as_deref(), Ok(expected));
        }
        for text in ["", "http://a:6443", "https://a/api", "https://u@a", "a:port"] {
            assert!(server(text).is_err(), "{text}");
        }
        assert_eq!(life("8760h"), Ok(JoinOptions::default().cluster_signing_duration));
    }
}
