//! Ends a job that writes with a checkpoint, and charges the job for it.
//!
//! Our store puts off the writing of its database for up to half a million versions; etcd commits
//! every 100 ms. So that each run is a whole number of checkpoint cycles, every member of ours is
//! made to checkpoint at its end. That errs against us: a short cycle rewrites nearly as many pages
//! as a full one, and all members write theirs at once.
//!
//! The request is a physical compaction, which a member answers once its database has everything
//! before it. It compacts only the oldest revision, so there is next to nothing to remove.

use std::cell::Cell;
use std::time::Instant;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::kv_client::KvClient;

use super::drive::Tally;
use super::endpoint::Endpoint;
use super::failure::Failure;
use super::job::Stopwatch;
use super::meter::Subject;
use super::table::Figures;

/// Checkpoints the `members`, and adds the time, CPU and bytes of that to the figures of a `tally`.
/// Latencies and resident memory stay those under the load.
pub(super) async fn charge(
    members: &[Endpoint],
    subject: &Subject,
    tally: &Tally,
    figures: Figures,
) -> Result<Figures, Failure> {
    if members.is_empty() {
        return Ok(figures);
    }
    let (begin, watch) = (Instant::now(), Stopwatch::new(subject));
    all(members).await?;
    let (took, cost) = (begin.elapsed().as_secs_f64(), watch.stop(tally));
    let note = format!("last checkpoint {took:.2} s, {:.1} µs each; {}", cost.cpu, figures.note);
    Ok(Figures {
        rate: tally.units as f64 / (tally.time.as_secs_f64() + took),
        cpu: figures.cpu + cost.cpu,
        written: figures.written + cost.written,
        switches: figures.switches + cost.switches,
        flushes: figures.flushes + cost.flushes,
        peak: cost.peak,
        note: note.trim_end_matches("; ").to_owned(),
        ..figures
    })
}

/// Returns when each of the members has all earlier writes in its database.
pub(super) async fn all(members: &[Endpoint]) -> Result<(), Failure> {
    let Some(first) = members.first() else { return Ok(()) };
    let compacted = Cell::new(compacted(first)?.max(0));
    let each = members.iter().map(|member| checkpoint(member, &compacted, members.len()));
    futures_util::future::try_join_all(each).await.map(drop)
}

fn compacted(member: &Endpoint) -> Result<i64, Failure> {
    const GAUGE: &str = "etcd_debugging_mvcc_compact_revision ";
    let (_, page) = crate::http::get(member.authority(), "/metrics");
    let found = page.lines().find_map(|line| line.strip_prefix(GAUGE)?.parse().ok());
    found.ok_or_else(|| Failure::Wrong(format!("{GAUGE}is not in /metrics")))
}

/// A compaction is refused if a later one overtakes it, which each other member's can do once.
async fn checkpoint(member: &Endpoint, compacted: &Cell<i64>, tries: usize) -> Result<(), Failure> {
    let mut kv = KvClient::new(member.channel().await?);
    for _ in 0..tries {
        // So that there is a revision to compact.
        kv.put(pb::PutRequest { key: "probe".into(), ..Default::default() }).await?;
        compacted.update(|revision| revision + 1);
        match kv.compact(pb::CompactionRequest { revision: compacted.get(), physical: true }).await
        {
            Err(status) if status.code() == tonic::Code::OutOfRange => {}
            answer => return Ok(answer.map(drop)?),
        }
    }
    Err(Failure::Refused("every compaction that asks for a checkpoint".to_owned()))
}
