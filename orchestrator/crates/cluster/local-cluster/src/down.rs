//! `down` for a local cluster: stops the pods of every machine, switches the machines off, and
//! removes their network from the host.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use nix::sys::signal::Signal;

use crate::layout::Layout;
use crate::machine::{self, Ending, Machine, POLL};
use crate::network;
use crate::rotated;
use crate::started::STOP_TIMEOUT;
use host::data_dir::DataDir;
use host::progress::Progress;
use host::record::{Record, forget};
use kubelet::RunningPods;

/// Runs `down`. Every step is tried; the failures are joined into one error.
pub fn run(args: &flags::Down) -> anyhow::Result<()> {
    let layout = Layout::read(&args.data.data_dir)?;
    let path = layout.data_dir.clone();
    let mut progress = Progress::new();
    let limit = args.grace_limit();
    let runtime = host::runtime()?;
    if limit.is_none() {
        runtime.block_on(interrupt_up(&layout, &mut progress))?;
    }

    let data = DataDir::take_over(&path, |up| progress.begin(&format!("stopping process {up}")))?;
    let machines = Layout::read(&path)?.machines();
    let ending = if args.purge { Ending::Purge } else { Ending::Down };
    let failures = runtime.block_on(async {
        if limit != Some(Duration::ZERO) {
            stop_pods(&machines, limit, &mut progress).await;
        }
        let mut outcomes = join_all(machines.iter().map(|machine| machine.kill_all(ending))).await;
        if outcomes.iter().all(Result::is_ok) {
            progress.done("machines", &format!("{} switched off, with their pods", machines.len()));
        }
        outcomes.push(network::remove(&path).await.map(|()| progress.done("network", "removed")));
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

/// Has the cluster's `up` stop the pods, and waits until it has ended or their time is over.
async fn interrupt_up(layout: &Layout, progress: &mut Progress) -> anyhow::Result<()> {
    let mut grace_period = Duration::ZERO;
    for machine in layout.machines() {
        let pods = RunningPods::find(&machine.data_dir()).await;
        grace_period = grace_period.max(pods.grace_period());
    }

    let lock = layout.data_dir.join("lock");
    let Some(up) = machine::owner(&lock) else { return Ok(()) };
    progress.begin(&format!("stopping process {up}, and with it the pods"));
    host::signals::send_and_resume(up, Signal::SIGINT)?;

    // Nodes stop before masters, and on each ordinary pods before critical ones.
    let limit = (grace_period * 2 + STOP_TIMEOUT) * 2;
    let began = Instant::now();
    while machine::owner(&lock) == Some(up) && began.elapsed() < limit {
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// Runs `down` on the machines that are on: on nodes first, whose pods may need the API to stop.
async fn stop_pods(machines: &[Machine], limit: Option<Duration>, progress: &mut Progress) {
    let limit = limit.map(|limit| format!("--grace-period={}ms", limit.as_millis()));
    let down = Vec::from_iter(std::iter::once("down").chain(limit.as_deref()));
    let (masters, nodes): (Vec<_>, Vec<_>) =
        machines.iter().filter(|machine| machine.is_on()).partition(|machine| machine.is_master());
    let mut have_stopped = true;
    for group in [nodes, masters] {
        // A frozen `up` would not let go of its data directory.
        group.iter().for_each(|machine| _ = machine.signal(Signal::SIGCONT));
        for outcome in join_all(group.iter().map(|machine| machine.run(&down))).await {
            if let Err(error) = outcome {
                progress.warn(&format!("{error:#}; its pods are killed"));
                have_stopped = false;
            }
        }
    }
    if have_stopped {
        progress.done("pods", "stopped");
    }
}
