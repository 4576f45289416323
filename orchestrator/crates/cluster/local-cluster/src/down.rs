//! `down` for a local cluster: stops the pods of every machine, switches the machines off, and
//! removes their network from the host.

use std::time::Duration;

use futures_util::future::join_all;
use nix::sys::signal::{Signal, kill};

use crate::layout::Layout;
use crate::machine::{self, Machine, POLL};
use crate::network;
use crate::rotated;
use host::data_dir::DataDir;
use host::progress::Progress;
use host::record::{Record, forget};

/// Runs `down`. Every step is tried; the failures are joined into one error.
pub fn run(args: &flags::Down) -> anyhow::Result<()> {
    let layout = Layout::read(&args.data.data_dir)?;
    let path = layout.data_dir.clone();
    let mut progress = Progress::new();
    let limit = args.grace_limit();
    let lock = path.join("lock");
    if let Some(up) = machine::owner(&lock).filter(|_| limit.is_none()) {
        progress.begin(&format!("stopping process {up}, and with it the pods"));
        kill(up, Signal::SIGINT)?;
        while machine::owner(&lock) == Some(up) {
            std::thread::sleep(POLL);
        }
    }
    let data = DataDir::take_over(&path, |up| progress.begin(&format!("stopping process {up}")))?;
    let machines = Layout::read(&path)?.machines();
    let failures = host::runtime()?.block_on(async {
        if limit != Some(Duration::ZERO) {
            stop_pods(&machines, limit, &mut progress).await;
        }
        let mut outcomes =
            join_all(machines.iter().map(|machine| machine.kill_all(args.purge))).await;
        progress.done("machines", &format!("{} switched off, with their pods", machines.len()));
        outcomes.push(network::remove(&path).await);
        progress.done("network", "removed");
        Vec::from_iter(
            outcomes.into_iter().filter_map(|outcome| Some(format!("{:#}", outcome.err()?))),
        )
    });
    anyhow::ensure!(
        failures.is_empty(),
        "not everything could be removed: {}",
        failures.join("; ")
    );
    if let Some(data) = data.filter(|_| args.purge) {
        let has_ca = |machine: &&Machine| machine.data_dir().join("pki/ca.crt").exists();
        let first = machines.iter().find(has_ca);
        let master =
            first.and_then(rotated::pin).and_then(|pin| rotated::latest(&machines, &pin)).or(first);
        if let (Some(record), Some(master)) = (Record::read(&path)?, master) {
            forget(args.kubeconfig.as_deref(), &record, &master.data_dir(), &mut progress)?;
        }
        data.purge()?;
        progress.done("data", &format!("removed {}", path.display()));
    }
    progress.print("Down.");
    Ok(())
}

/// Runs `down` on the machines that are on: on nodes first, whose pods may need the API to stop.
async fn stop_pods(machines: &[Machine], limit: Option<Duration>, progress: &mut Progress) {
    let limit = limit.map(|limit| format!("--grace-period={}ms", limit.as_millis()));
    let down = Vec::from_iter(std::iter::once("down").chain(limit.as_deref()));
    let (masters, nodes): (Vec<_>, Vec<_>) =
        machines.iter().filter(|machine| machine.is_on()).partition(|machine| machine.is_master());
    for group in [nodes, masters] {
        // A frozen `up` would not let go of its data directory.
        group.iter().for_each(|machine| _ = machine.signal(Signal::SIGCONT));
        for outcome in join_all(group.iter().map(|machine| machine.run(&down))).await {
            if let Err(error) = outcome {
                progress.warn(&format!("{error:#}; its pods are killed"));
            }
        }
    }
    progress.done("pods", "stopped");
}
