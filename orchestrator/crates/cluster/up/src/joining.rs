//! `up --join`: the first start of a machine that joins a cluster, and what the flags mean later.
//!
//! | the data directory | the flags |
//! |---|---|
//! | holds no cluster | join it |
//! | holds another cluster | are refused, and nothing is changed |
//! | holds this cluster | name one more master to try; a node that was deleted joins again |

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tokio::time::timeout;

use crate::reach::MasterAddresses;
use flags::config::Config;
use host::data_dir::STORE;
use host::progress::Progress;
use host::ranges::Ranges;
use host::{addresses, node_name};
use join::{Credentials, Membership, Role, Token, Transport};

/// How long a machine that has joined waits for a master to judge its flags; it starts without one.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);
const TRIED_AGAIN: &str = "this address is tried again whenever no known master answers";

/// Joins if the flags say so and the directory has not yet. Returns `None` for a first master
/// before it has written its membership.
pub(crate) async fn ensure(
    config: &Config,
    progress: &mut Progress,
) -> anyhow::Result<Option<Membership>> {
    let flags = &config.flags.join;
    let dir = &config.data_dir;
    let unusable = || format!("cannot use data directory {}", dir.display());
    join::finish_join(dir).with_context(unusable)?;
    let mut membership = Membership::read(dir).with_context(unusable)?;
    let has_cluster =
        membership.is_some() || dir.join(STORE).try_exists().with_context(unusable)?;
    let token = flags.token(has_cluster)?;
    if let Some(token) = &token {
        let own = join::authority(dir).with_context(unusable)?;
        ensure!(
            own.map_or(!has_cluster, |own| own == token.pin
                || join::was_authority(dir, &token.pin)),
            "data directory {} holds another cluster than the token's; choose another with \
             --data-dir, or run `{}` and move this one aside",
            dir.display(),
            advice::command!("down")
        );
    }
    if let (Some(membership), Some(server)) = (&mut membership, &flags.join) {
        remember(dir, membership, server, progress).await?;
    }
    match (membership, &flags.join, token) {
        (Some(own), _, token) if own.role == Role::Node => {
            resume_node(config, own, token, progress).await.map(Some)
        }
        (own, ..) if has_cluster => Ok(own),
        (_, None, None) => Ok(None),
        (_, Some(server), Some(token)) => join_as(config, server, &token, progress).await.map(Some),
        (_, Some(_), None) => {
            bail!(
                "--join needs --token; `{}` on a master prints one",
                advice::on_master!("token create")
            )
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
    let dir = &config.data_dir;
    let name = &config.node_name;
    if let (Some(token), Some(server)) = (token, &membership.joined_at) {
        ensure!(
            token.role == Role::Node,
            "this machine has joined as a node; to make it a master, first retire it with `{}` on \
             a master, then join with an empty data directory",
            advice::on_master!("node remove {}", name)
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
            "this machine has joined as the node {joined}. If it is a clone of that machine, run \
             `{}` here and move its data directory aside; to rename {joined} itself to {name}, run \
             `{}`. Then join again with --join and --token",
            advice::command!("down"),
            advice::command!("delete node {}", joined)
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
    let dir = &config.data_dir;
    let name = &config.node_name;
    if token.role == Role::Node {
        let remedy = format!(
            "is for masters, and the token is for nodes; `{}` makes one for masters",
            advice::on_master!("token create --master")
        );
        ensure!(config.has_node(), "--no-node {remedy}");
        ensure!(config.has_embedded_store(), "--store-endpoints {remedy}");
    }
    let membership = join::join(dir, name, server, token).await.context("cannot join")?;
    node_name::record(dir, name).with_context(|| format!("cannot write to {}", dir.display()))?;
    progress.done("joined", &format!("{server}, as the {} {name}", token.role));

    let ranges = Ranges::of(&membership.settings);
    let family = ranges.primary_family();
    let has_wireguard = matches!(membership.settings.transport, Transport::Wireguard { .. });
    // WireGuard connects a node by an address of either family.
    let is_any_enough =
        has_wireguard && token.role == Role::Node && ranges.cluster.secondary().is_some();
    if config.has_node()
        && !is_any_enough
        && addresses::of_family(family, ranges, None, None).is_ok_and(|own| own.is_none())
    {
        progress.warn(&format!(
            "this machine has no {family} address, and the cluster's nodes reach each other by \
             {family}; until it has one, its pods reach no others"
        ));
    }
    if !has_wireguard {
        MasterAddresses::new(&membership.masters, &membership).await.warn_of_other_link(progress);
    }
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
        Ok(Err(error)) => progress.warn(&format!("--join: {error}; {TRIED_AGAIN}")),
        Err(_) => progress.warn(&format!("--join: {server} does not answer; {TRIED_AGAIN}")),
    }
    membership.write(dir).with_context(|| format!("cannot write to {}", dir.display()))
}
