//! The upkeep of a large database: a snapshot to a new member, a compaction, a defragmentation.
//!
//! Each run starts one empty member and writes every key twice. A step gives two rows: the step as
//! one request, and the puts that one client makes meanwhile.

use std::cell::Cell;
use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use tokio::time::{sleep, timeout};

use super::Contest;
use super::contest::rest;
use super::disturb::{Disturbance, ask};
use super::drive::{Shape, Tally, drive};
use super::failure::Failure;
use super::job::{FILLERS, Setting, Stopwatch, block_on, fill};
use super::members::{self, channel};
use super::meter::{Reading, Subject};
use super::table::{Figures, Table};
use super::work::{FILLED, Keys, KvRequest};
use crate::server::{Program, Server, free_port};

/// The pause between two puts during a step.
const PUT_INTERVAL: Duration = Duration::from_millis(10);

/// How long a step may take.
const PATIENCE: Duration = Duration::from_secs(900);

/// More log entries than etcd keeps for a member that lags, so that it must send a snapshot.
const ENTRIES: u64 = 5_500;

/// What ours logs when it has installed a snapshot.
const INSTALLED: &str = "installed the snapshot";

/// What etcd logs then. It may serve only seconds later, when its request to publish itself has
/// timed out; that wait is not counted.
const ETCD_INSTALLED: &str = "\"applied snapshot\"";

/// Runs the steps on each store in turns.
///
/// # Panics
/// When a server does not start.
pub fn compare(contest: Contest<'_>) -> Table {
    let mut table = Table::default();
    for _ in 0..contest.rounds {
        for side in contest.servers.sides(contest.baseline) {
            let Some(program) = &side.program else { continue };
            let mut report = |row: &str, figures| table.report(row, side.name, Ok(figures));
            if let Err(failure) = block_on(run(program, contest, &mut report)) {
                table.report("a run has failed", side.name, Err(failure.to_string()));
            }
        }
    }
    table
}

async fn run(
    program: &Program,
    contest: Contest<'_>,
    report: &mut impl FnMut(&str, Figures),
) -> Result<(), Failure> {
    let (dir, flags) = (tempfile::tempdir_in(contest.dir)?, contest.servers.store_flags());
    let servers = Server::start_cluster(program, dir.path(), 1, &flags);
    let (server, endpoint) = (&servers[0], members::endpoint(&servers)?);
    let subject = Subject { pids: vec![server.process.pid()], dir: Some(dir.path().into()) };
    let memory_at_rest = || {
        rest(&subject);
        let Figures { resident, peak, .. } = Stopwatch::new(&subject).stop(&Tally::new());
        Figures { resident, peak, ..Figures::default() }
    };
    report("an empty member", memory_at_rest());

    let Setting { keys, value_size, .. } = contest.setting;
    let shape = Shape { clients: 64, connections: 1, count: ENTRIES, ..FILLERS };
    drive(&endpoint, shape, |nth| Keys::new(KvRequest::Put, keys, 1, nth, 1)).await?;
    for _ in 0..2 {
        fill(&endpoint, FILLED, keys, value_size, FILLERS).await?;
    }
    report("a full member", memory_at_rest());

    let mut report_step = |name: &str, [step, puts]: [Figures; 2]| {
        report(name, step);
        report(&format!("{name}: puts meanwhile"), puts);
    };
    report_step("snapshot to a new member", join(server, &subject, &flags).await?);
    for step in [Disturbance::Compaction, Disturbance::Defragment] {
        rest(&subject);
        let request = ask(channel(server).await?, step);
        report_step(step.name(), measure(server, Stopwatch::new(&subject), request).await?);
    }
    Ok(())
}

/// Times a learner from its start until it has the data, with the CPU and memory of both members.
async fn join(server: &Server, subject: &Subject, flags: &[&str]) -> Result<[Figures; 2], Failure> {
    let (mut cluster, port) = (ClusterClient::new(channel(server).await?), free_port());
    let urls = vec![format!("http://127.0.0.1:{port}")];
    let (wanted, before) = (revision(server).await?, Reading::now(subject));
    let added = cluster.member_add(pb::MemberAddRequest { peer_ur_ls: urls, is_learner: true });
    let id = added.await?.into_inner().member.unwrap_or_default().id;
    let mut learner = server.start_second(port, flags);
    let mut subject = subject.clone();
    subject.pids.push(learner.process.pid());
    let caught_up = async {
        while learner.process.ended().is_none() {
            let answer = timeout(Duration::from_millis(200), revision(&learner)).await;
            if matches!(answer, Ok(Ok(reached)) if reached >= wanted)
                || learner.process.output().contains(ETCD_INSTALLED)
            {
                return Ok(());
            }
            sleep(Duration::from_millis(50)).await;
        }
        Err(Failure::Refused(format!("the new member has ended: {}", learner.process.output())))
    };
    let [mut step, puts] = measure(server, Stopwatch { subject, before }, caught_up).await?;
    cluster.member_remove(pb::MemberRemoveRequest { id }).await?;
    if ![INSTALLED, ETCD_INSTALLED].iter().any(|line| learner.process.output().contains(line)) {
        step.note.push_str("no snapshot: the log still had everything");
    }
    Ok([step, puts])
}

/// The revision of the member's own state.
async fn revision(server: &Server) -> Result<i64, Failure> {
    let get = pb::RangeRequest { key: "probe".into(), serializable: true, ..Default::default() };
    let answer = KvClient::new(channel(server).await?).range(get).await?;
    Ok(answer.into_inner().header.unwrap_or_default().revision)
}

/// The figures of a step, and of the puts that begin during it.
async fn measure(
    server: &Server,
    watch: Stopwatch,
    step: impl Future<Output = Result<(), Failure>>,
) -> Result<[Figures; 2], Failure> {
    let (begin, ended) = (Instant::now(), Cell::new(false));
    let mut kv = KvClient::new(channel(server).await?);
    let puts = async {
        let put = pb::PutRequest { key: "probe".into(), ..Default::default() };
        let (mut tally, mut failed) = (Tally::new(), 0);
        while !ended.get() {
            let sent = Instant::now();
            // etcd gives up on a put that a defragmentation holds for seven seconds.
            while kv.put(put.clone()).await.is_err() {
                failed += 1;
                sleep(PUT_INTERVAL).await;
            }
            tally.record(sent.elapsed());
            sleep(PUT_INTERVAL).await;
        }
        let note = format!("{} puts, {failed} retries", tally.answered);
        Ok::<_, Failure>(Figures { rate: 0.0, note, ..Figures::of(&tally) })
    };
    let step = async {
        step.await?;
        ended.set(true);
        let took = begin.elapsed().as_secs_f64() * 1000.0;
        Ok(Figures { rate: 0.0, p50: took, longest: took, ..watch.stop(&Tally::new()) })
    };
    match timeout(PATIENCE, Box::pin(async { tokio::try_join!(step, puts) })).await {
        Ok(both) => both.map(Into::into),
        Err(_) => Err(Failure::Late("a step does not end".to_owned())),
    }
}
