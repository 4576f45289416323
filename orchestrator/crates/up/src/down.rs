//! `orchestrator down`: takes away what `up` made on this machine.
//!
//! It works from the machine's state, not from flags: pods are found by their directories and
//! cgroups, the network by names that belong to the data directory. So it can be run after any
//! crash, and run again when it was interrupted; other clusters are not touched.

use std::path::Path;

use anyhow::Context as _;

use super::config::absolute;
use super::data_dir::DataDir;
use super::footprint::Footprint;
use super::progress::Progress;
use super::record::{NodeTrace, Record};
use super::{claim, cluster};
use crate::{args, root};
use kubeconfig::{Caller, Target};

/// Runs `down`.
pub fn run(args: &args::Down) -> anyhow::Result<()> {
    let path = absolute(&args.data.data_dir)?;
    let at = || format!("cannot read data directory {}", path.display());
    let record = Record::read(&path).with_context(at)?;
    let had_node = record.as_ref().is_none_or(|record| record.node.is_some());
    if had_node {
        root::require("taking pods and their network down")?;
    }
    let mut progress = Progress::new();
    let data = DataDir::take_over(&path, |holder| {
        progress.begin(&format!("stopping process {holder}"));
    })?;
    if had_node {
        let trace = record.as_ref().and_then(|record| record.node.as_ref());
        let runtime = super::runtime()?;
        let footprint = runtime.block_on(claim::footprint(&path, trace));
        runtime.block_on(take_down(&path, &footprint, &mut progress))?;
        forget_names(&path, record.as_ref())?;
    }
    if args.purge {
        if let Some(record) = &record {
            forget(args, record, &path, &mut progress)?;
        }
        if let Some(data) = data {
            data.purge()?;
            progress.done("data", &format!("removed {}", path.display()));
        }
    }
    progress.print("Down.");
    Ok(())
}

/// Removes pods, network and table. Every step is tried; the failures are joined into one error.
async fn take_down(
    data_dir: &Path,
    footprint: &Footprint,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    let mut failures =
        kubelet::teardown(&cluster::teardown_config(data_dir.to_owned(), footprint)).await;
    progress.done("pods", "removed, with their mounts, cgroups, logs and network");
    // A shared bridge that is still there serves other pods, and so do the table and routes beside it.
    let routes = kubelet::network::list_routes().await.unwrap_or_default();
    if !footprint.is_shared() || routes.iter().all(|route| !footprint.is_on_bridge(route)) {
        match proxy::teardown(&footprint.table) {
            Ok(()) => progress.done("services", "removed from the packet filter"),
            Err(error) => failures.push(format!("{:#}", anyhow::Error::from(error))),
        }
        let routes = kubelet::network::remove_routes(|route| footprint.owns(route)).await;
        failures.extend(routes.err().map(|error| error.to_string()));
    }
    anyhow::ensure!(
        failures.is_empty(),
        "not everything could be removed: {}",
        failures.join("; ")
    );
    Ok(())
}

/// A node that an earlier version set up, under names that every cluster shared, gets its own from now on.
fn forget_names(data_dir: &Path, record: Option<&Record>) -> anyhow::Result<()> {
    let Some(record) = record.filter(|record| record.node.is_some()) else { return Ok(()) };
    let ranges = record.ranges();
    let node = Some(NodeTrace::of(ranges, &Footprint::of(data_dir, None)));
    let record = Record { ranges: Some(ranges), node, ..record.clone() };
    record
        .write(data_dir)
        .with_context(|| format!("cannot write to data directory {}", data_dir.display()))
}

/// Takes the cluster out of the kubeconfig.
fn forget(
    args: &args::Down,
    record: &Record,
    data_dir: &Path,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    let Some(entry) = &record.kubeconfig else { return Ok(()) };
    let ca_path = data_dir.join("pki").join("ca.crt");
    // Without its authority the entry cannot be told from somebody else's of the same name.
    let Ok(ca_pem) = std::fs::read_to_string(&ca_path) else { return Ok(()) };
    let target = match &args.kubeconfig {
        Some(path) => kubeconfig::locate(Some(path), &Caller::from_env())?,
        None => Target { path: entry.path.clone(), owner: None },
    };
    if kubeconfig::remove(&target, &entry.context, &ca_pem)? {
        progress.done("kubeconfig", &format!("context {:?} removed", entry.context));
    }
    Ok(())
}
