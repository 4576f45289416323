//! One simulation: start the machines and the workloads, let clients and faults loose, and judge.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, POLL};
use crate::nemesis::Nemesis;
use crate::plan::{NODES, Plan, Scenario};
use crate::seeded::Bug;
use crate::{child, node, spec, volumes, workloads};
use tests::jepsen::orchestrator::api::{self, LISTS, PODS};
use tests::jepsen::orchestrator::history::{History, Record, Setup};
use tests::jepsen::orchestrator::watch::{EXPIRED, Watcher};
use tests::jepsen::orchestrator::{check, work};

const HISTORY: &str = "history.jsonl";
/// For how long clients change things, at most.
const LOAD: Duration = Duration::from_secs(13);
/// Time for the workloads to start.
const START: Duration = Duration::from_secs(3);
/// For how long the state must stay. One seed in [`LONG_STAY_EVERY`] outwaits the slow timers.
const STAY: Duration = Duration::from_secs(10);
const LONG_STAY: Duration = Duration::from_secs(330);
const LONG_STAY_EVERY: u64 = 47;
/// A run that takes longer waits for something that never comes.
const RUN_MAX: Duration = Duration::from_secs(1000);

/// Runs it and says what was wrong, a line for each thing.
pub(crate) fn simulate(plan: &Plan) -> Vec<String> {
    let ((), schedule) = child::on_scheduler(plan.seed, plan.machines(), async || {
        let cluster = Cluster::start(*plan, Path::new(HISTORY));
        timeout(RUN_MAX, Box::pin(run(&cluster))).await.expect("the run comes to its end");
        cluster.containers.stop_all();
        for failure in cluster.injector.failures().unwrap() {
            cluster.log.write(&Record::Failure(failure));
        }
    });
    std::fs::write("schedule", format!("{schedule:016x}\n")).unwrap();
    let mut history = History::read(Path::new(HISTORY)).unwrap();
    if plan.scenario == Scenario::Storm {
        // The tap says that history is compacted. It is not, so these watchers still owe all of it.
        history.failures.retain(|failure| !failure.what.starts_with(EXPIRED));
    }
    std::fs::write("summary", summary(plan, &history)).unwrap();
    // A cluster may be down for most of so short a time, so no history counts as inconclusive.
    let violations = check::all(&history).violations.into_iter().map(|one| {
        format!("{:.3?}: {}: {}", Duration::from_nanos(one.at), one.guarantee, one.what)
    });
    violations.collect()
}

fn summary(plan: &Plan, history: &History) -> String {
    let Plan { scenario, masters, .. } = plan;
    let History { faults, appends, events, processes, .. } = history;
    let [faults, appends, events, containers] =
        [faults.len(), appends.len(), events.len(), processes.len()];
    format!(
        "{scenario:?}, {masters} masters, {faults} faults, {appends} appends, {events} events, \
         {containers} containers"
    )
}

async fn run(cluster: &Cluster) {
    let mut setup = Setup {
        seed: cluster.plan.seed,
        replicas: work::REPLICAS.map(|(app, count)| (app.to_owned(), count)).into(),
        min_available: work::MIN_AVAILABLE,
        ..Setup::default()
    };
    for master in 1..=cluster.plan.masters {
        let mut client = cluster.client_of(master);
        while client.get("/api/v1/namespaces/default/serviceaccounts/default").await.is_none() {
            sleep(POLL).await;
        }
    }
    for nth in 1..=NODES {
        setup.machines.push(node::start(cluster, nth).await);
    }
    let revision = api::revision(&cluster.client().get(PODS).await.unwrap());
    tokio::select! {
        () = Box::pin(watch(cluster, revision)) => {}
        () = Box::pin(phases(cluster, setup)) => {}
    }
}

async fn phases(cluster: &Cluster, setup: Setup) {
    let Plan { seed, scenario, bug, .. } = cluster.plan;
    workloads::create(cluster).await;
    // Otherwise the faults meet the first pods and volumes.
    if !matches!(scenario, Scenario::Storm | Scenario::Crashes) || rand::random() {
        sleep(START).await;
    }
    if let Some(bug) = bug {
        bug.inflict(cluster).await;
    }
    let nemesis = Nemesis(cluster);
    let faults = async {
        match scenario {
            Scenario::Storm => Box::pin(nemesis.storm()).await,
            Scenario::Crashes => Box::pin(nemesis.crashes()).await,
            Scenario::HalfFailure => Box::pin(nemesis.half_failure()).await,
            Scenario::Absence => Box::pin(nemesis.absence()).await,
            Scenario::Calm => {}
        }
    };
    let _ = tokio::join!(faults, timeout(LOAD, Box::pin(workloads::load(cluster))));
    tracing::info!("the faults have stopped");
    let stay = if (seed + 1) % LONG_STAY_EVERY == 0 { LONG_STAY } else { STAY };
    Box::pin(spec::check(cluster, setup, stay)).await;
    let Some(claims) = cluster.client().get(workloads::CLAIMS).await else {
        return cluster.broken(spec::STAYS, "the claims cannot be listed");
    };
    for loss in cluster.containers.volumes.losses(api::items(&claims)) {
        cluster.broken(volumes::KEPT, &loss);
    }
}

/// Watchers that go from master to master. No compaction passes the slowest.
async fn watch(cluster: &Cluster, revision: u64) {
    let paths = [LISTS, PODS, PODS];
    let reached = paths.map(|_| Cell::new(revision));
    let watch = async |(id, path): (usize, &'static str)| {
        let (client, log) = (cluster.client(), &*cluster.log);
        let mut watcher = Watcher { id, client, path, revision, skips: false, log };
        loop {
            watcher.watch_once().await;
            let is_idle = reached[id].replace(watcher.revision) == watcher.revision;
            let slowest = reached.iter().map(Cell::get).min().unwrap();
            cluster.injector.allow_compaction(slowest.cast_signed());
            watcher.revision -= u64::from(cluster.plan.bug == Some(Bug::ResumeEarly) && !is_idle);
            if cluster.plan.masters > 1 && !is_idle {
                watcher.client.hang_up();
            } else {
                // Handshakes are costly. This hangs up only on a master that does not serve.
                watcher.client.get("/api/v1/namespaces/default").await;
            }
            sleep(if is_idle { POLL * 6 } else { POLL }).await;
        }
    };
    join_all(paths.into_iter().enumerate().map(watch)).await;
}
