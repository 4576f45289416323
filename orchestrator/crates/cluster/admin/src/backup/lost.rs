//! Gives up all machines of a restored cluster, for `up --restore-from`.
//!
//! This happens in the staged store, before it is swapped in, so a crash cannot leave it half done.
//! The names and pod ranges of the lost machines become free, and their pods are deleted, so that
//! their controllers replace them at once.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::bail;

use api::kinds::{NODE, POD};
use api::{Key, Object};
use host::node_name;
use join::{MACHINE_FOLDER, Membership};
use registry::{Actor, DeleteOptions, ListOptions, Registry, Subresource, key};
use store_client::{Range, Store};

use crate::datastore::member_file::MemberFile;
use crate::members::Masters;

/// Makes the machine whose data directory is staged in `new` the only one. `named` is its
/// `--node-name`. Returns a note for the user.
pub(crate) async fn give_up_machines(
    store: &Store,
    new: &Path,
    named: Option<&str>,
) -> anyhow::Result<String> {
    let servers = store.range(&Range::prefix(key::API_SERVERS)).await?.entries;
    let servers = servers.iter().map(|server| String::from_utf8_lossy(&server.value).into_owned());
    let servers = Vec::from_iter(servers);
    ensure_no_master_serves(new, &servers).await?;

    // `admitted` skips the admission webhooks, none of which is running.
    let registry = Registry::new(store.clone(), registry::Config::default()).admitted();
    let mut lost = BTreeSet::from_iter(join::bindings(store).await?.into_keys());
    let mut nodes = registry.listing(&NODE, None, &ListOptions::default()).await?;
    while let Some(node) = nodes.next().await? {
        lost.insert(node.name().to_owned());
    }

    // Among several, the name of any lost machine may be another new machine's.
    let inherited = if lost.len() == 1 { lost.first().map(String::as_str) } else { None };
    let name = node_name::choose(named.or(inherited), &host::name()?)?;
    let former_master = if lost.len() > 1 { servers.first() } else { None };
    take_over(new, &name, former_master)?;

    let actor = Actor::system("system:apiserver");
    for machine in &lost {
        join::forget(&registry, machine).await?;
        if *machine != name {
            delete_node(&registry, &actor, machine).await?;
        }
    }

    lost.remove(&name);
    Ok(match lost.len() {
        0 => format!("This machine takes the place of {name}."),
        count => format!(
            "This machine is {name}, and the only one. The lost machines ({count}) are given up; \
             others join with `{}`, under any name.",
            advice::command!("token create")
        ),
    })
}

/// Fails if one of `servers` still serves the cluster. A machine that has lost only its own disk
/// starts with the same flags. Restored, it would split the cluster, and stop the other masters
/// once they reach it.
async fn ensure_no_master_serves(new: &Path, servers: &[String]) -> anyhow::Result<()> {
    // `Masters` takes its addresses from the member file, so they go there for the probe.
    let file = MemberFile::read(new)?;
    MemberFile { api_servers: servers.to_vec(), ..file.clone() }.write(new)?;
    if let Some(server) = Masters::of(new).any_ready().await {
        bail!(
            "the master at {server} still serves this cluster; join it with --join and --token, \
             or stop it first"
        );
    }
    file.write(new)
}

/// Replaces the identity of the master that saved the snapshot by this machine's. It keeps the pod
/// range, which tells whose manifests the restored folder has.
pub(crate) fn take_over(
    new: &Path,
    name: &str,
    former_master: Option<&String>,
) -> anyhow::Result<()> {
    node_name::record(new, name)?;
    if new.join(MACHINE_FOLDER).exists() {
        fs::remove_dir_all(new.join(MACHINE_FOLDER))?;
    }

    if let Some(saved) = Membership::read(new)? {
        // A master that has joined keeps the settings that the flags of others have made.
        let joined_at = saved.joined_at.or_else(|| former_master.cloned());
        Membership { joined_at, masters: Vec::new(), ..saved }.write(new)?;
    }
    Ok(())
}

/// Deletes a Node and its pods, without waiting for a kubelet or for the Node's finalizers.
async fn delete_node(registry: &Registry, actor: &Actor, name: &str) -> anyhow::Result<()> {
    let pods = Range { keys_only: true, ..Range::prefix(key::pods_by_node(name)) };
    let pods = registry.store().range(&pods).await?.entries;
    let at_once = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
    for (_, pod) in pods.iter().filter_map(|entry| key::parse_pod_by_node(&entry.key)) {
        registry.delete(actor, &POD, &pod, &at_once).await?;
    }

    let node = Key::cluster(name);
    if registry.find(&NODE, &node).await?.is_some_and(|node| node.finalizers().next().is_some()) {
        let release = |node: &mut Object| {
            node.remove("/metadata/finalizers");
            Ok(())
        };
        registry.modify(actor, &NODE, &node, Subresource::Main, release).await?;
    }

    match registry.delete(actor, &NODE, &node, &DeleteOptions::default()).await {
        Err(status) if !status.is_not_found() => Err(status.into()),
        _ => Ok(()),
    }
}
