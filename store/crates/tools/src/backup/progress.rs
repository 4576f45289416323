//! Tells every member how far the backup goes: the leader replicates a [`Report`], and each member
//! compares it with the changes that it has applied, and logs a backup that is behind.
//!
//! A report is sent only if it has changed, and is no change that must be saved. So an idle cluster
//! stays idle.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::Member;
use super::records::{Record as _, Report, Token, Witness};
use store_engine::logging;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The least time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const ERROR_CHARS_MAX: usize = 1000;

/// Reports and watches until `work` ends.
pub(super) async fn during(member: &Member, work: BoxFuture<'_, ()>) {
    tokio::select! {
        () = work => {}
        never = send_reports(member) => match never {},
        never = watch(member) => match never {},
        never = bear_witness(member) => match never {},
    }
}

/// Spreads the knowledge that the cluster is no clone, so that a member which leads soon after its
/// start need not wait for the silence of the last writer.
async fn bear_witness(member: &Member) -> ! {
    if !member.is_witness() && !member.tokens().is_empty() && !member.raft.is_sole_voter() {
        while member.raft.propose(Witness::Wanted.command()).await.is_err() {
            sleep(CHECK_INTERVAL).await;
        }
    }
    loop {
        member.monitor.witness_wanted.notified().await;
        while member.is_witness() && member.raft.propose(Witness::Present.command()).await.is_err()
        {
            sleep(CHECK_INTERVAL).await;
        }
    }
}

async fn send_reports(member: &Member) -> ! {
    let mut pause = CHECK_INTERVAL;
    loop {
        sleep(std::mem::replace(&mut pause, CHECK_INTERVAL)).await;
        let raft = member.raft.status();
        if !raft.is_leader {
            continue;
        }

        let last = Report::read(&member.reader).unwrap_or_default();
        let (saved, url) = match member.monitor.status().saved {
            Some(saved) => (saved.entry, member.monitor.url()),
            None => (last.saved, last.url),
        };
        let error = member.monitor.own_error().map(|it| it.chars().take(ERROR_CHARS_MAX).collect());
        let unsaved_since = member.monitor.overdue_since();
        let has_fallen_behind = unsaved_since.is_some() && last.unsaved_since.is_none();
        if saved != last.saved || error != last.error || has_fallen_behind {
            let entry = member.monitor.buffer().next();
            let writer = member.monitor.token().map(|id| Token { id, entry });
            let report = Report { saved, url, error, writer, unsaved_since };
            member.raft.propose_as_leader(raft.term, report.command(), false).await;
            pause = REPORT_INTERVAL;
        }
    }
}

async fn watch(member: &Member) -> ! {
    let monitor = &member.monitor;
    let mut warned: Option<Instant> = None;
    let mut is_settled = false;
    loop {
        if let Some(report) = Report::read(&member.reader) {
            monitor.reported(report);
        }

        if !is_settled && member.is_witness() {
            logging::info!(
                "the backup's writer is at work in this cluster, so this cluster is no copy"
            );
            member.settle().await;
            is_settled = true;
        }

        let status = monitor.status();
        let saved = status.saved.map(|saved| saved.revision);
        if status.error.is_none() && !monitor.is_late() {
            if warned.take().is_some() {
                logging::info!("saved-revision" = saved, "the backup has caught up");
            }
        } else if warned.is_none_or(|warned| warned.elapsed() >= WARNING_INTERVAL) {
            warned = Some(Instant::now());
            let is_only_local = !member.raft.status().is_leader
                && status.lag.is_zero()
                && monitor.own_error().is_some();
            let problem = if is_only_local { "is at risk" } else { "is behind" };
            logging::warn!(
                error = status.error,
                lag = ?status.lag,
                "saved-revision" = saved,
                "the backup {problem}"
            );
        }
        sleep(CHECK_INTERVAL).await;
    }
}
