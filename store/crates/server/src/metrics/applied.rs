//! What is counted of every command as it is applied, on each member alike.
//!
//! Commands are applied in batches, a batch being one entry of the log. It is timed as a whole, and
//! each of its commands is given its share: what a put costs beside five hundred others is what it
//! costs. The counts of a batch are gathered first and added once, for the apply thread is the one
//! that nothing may slow.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use store_engine::command::{
    AuthOp, Command, Op, OpResult, Outcome, Put, Response, Txn, TxnResult,
};
use store_engine::histogram::{Histogram, nanos};

use super::page::{Kind, Page, SECONDS_PER_NANO};

/// The names of commands, as etcd has them where it has the command.
const OPS: [&str; 21] = [
    "Put",
    "DeleteRange",
    "Txn",
    "Compaction",
    "LeaseGrant",
    "LeaseRevoke",
    "LeaseCheckpoint",
    "Alarm",
    "ClusterMemberAttrSet",
    "QuotaSet",
    "AuthEnable",
    "AuthDisable",
    "AuthUserAdd",
    "AuthUserDelete",
    "AuthUserChangePassword",
    "AuthUserGrantRole",
    "AuthUserRevokeRole",
    "AuthRoleAdd",
    "AuthRoleDelete",
    "AuthRoleGrantPermission",
    "AuthRoleRevokePermission",
];

/// The index of a command's name in [`OPS`].
fn op(command: &Command) -> usize {
    match command {
        Command::Put(_) => 0,
        Command::Delete(_) => 1,
        Command::Txn(_) => 2,
        Command::Compact(_) => 3,
        Command::LeaseGrant { .. } => 4,
        Command::LeaseRevoke(_) => 5,
        Command::LeaseCheckpoint(_) => 6,
        Command::RaiseAlarm(_) | Command::ClearAlarm(_) => 7,
        Command::MemberAttributes(_) => 8,
        Command::Quota { .. } => 9,
        Command::Auth(change) => match change {
            AuthOp::Enable => 10,
            AuthOp::Disable => 11,
            AuthOp::UserAdd { .. } => 12,
            AuthOp::UserDelete { .. } => 13,
            AuthOp::UserChangePassword { .. } => 14,
            AuthOp::UserGrantRole { .. } => 15,
            AuthOp::UserRevokeRole { .. } => 16,
            AuthOp::RoleAdd { .. } => 17,
            AuthOp::RoleDelete { .. } => 18,
            AuthOp::RoleGrantPermission { .. } => 19,
            AuthOp::RoleRevokePermission { .. } => 20,
        },
        Command::Sent { command, .. } => op(command),
    }
}

/// A command without its sender.
fn unsigned(command: &Command) -> &Command {
    match command {
        Command::Sent { command, .. } => command,
        command => command,
    }
}

/// Steps of one batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Steps {
    ranges: u64,
    puts: u64,
    deletes: u64,
    /// Transactions of more than one step.
    txns: u64,
    /// Keys and values put, as they were sent.
    put_bytes: u64,
}

impl Steps {
    fn count(&mut self, command: &Command, outcome: &Outcome) {
        match (command, &outcome.result) {
            (Command::Put(put), Ok(_)) => self.count_put(put),
            (Command::Delete(_), Ok(_)) => self.deletes += 1,
            (Command::Txn(txn), Ok(Response::Txn(answer))) => {
                let before = self.all();
                self.count_txn(txn, answer);
                self.txns += u64::from(self.all() - before > 1);
            }
            _ => {}
        }
    }

    /// Transactions nest no deeper than the machine lets them. Each step that was carried out has
    /// its response, in order.
    fn count_txn(&mut self, txn: &Txn, answer: &TxnResult) {
        let taken = if answer.succeeded { &txn.success } else { &txn.failure };
        for (op, answer) in taken.iter().zip(&answer.answers) {
            match (op, answer) {
                (Op::Range(_), _) => self.ranges += 1,
                (Op::Put(put), _) => self.count_put(put),
                (Op::Delete(_), _) => self.deletes += 1,
                (Op::Txn(nested), OpResult::Txn(answer)) => self.count_txn(nested, answer),
                // There is none: a transaction is answered as one.
                (Op::Txn(_), _) => {}
            }
        }
    }

    fn count_put(&mut self, put: &Put) {
        self.puts += 1;
        self.put_bytes += (put.key.len() + put.value.len()) as u64;
    }

    fn all(&self) -> u64 {
        self.ranges + self.puts + self.deletes
    }
}

/// Counts of all that was applied since the start.
#[derive(Debug)]
pub(super) struct AppliedCounts {
    /// By command, and by whether it was carried out.
    times: [[Histogram; 2]; OPS.len()],
    ranges: AtomicU64,
    puts: AtomicU64,
    deletes: AtomicU64,
    txns: AtomicU64,
    put_bytes: AtomicU64,
    slow: AtomicU64,
    granted: AtomicU64,
    revoked: AtomicU64,
    /// Seconds to live, as granted.
    ttls: Histogram,
}

impl AppliedCounts {
    pub(super) fn new() -> Self {
        let count = || AtomicU64::new(0);
        Self {
            times: std::array::from_fn(|_| [Histogram::of_memory(), Histogram::of_memory()]),
            ranges: count(),
            puts: count(),
            deletes: count(),
            txns: count(),
            put_bytes: count(),
            slow: count(),
            granted: count(),
            revoked: count(),
            ttls: Histogram::doubling(1, 24),
        }
    }

    /// Notes a batch; `slow` is whether it took longer than the operator wants.
    pub(super) fn note(
        &self,
        commands: &[Command],
        outcomes: &[Outcome],
        took: Duration,
        slow: bool,
    ) {
        let mut steps = Steps::default();
        let mut ops = [[0_u64; 2]; OPS.len()];
        for (command, outcome) in commands.iter().map(unsigned).zip(outcomes) {
            ops[op(command)][usize::from(outcome.result.is_err())] += 1;
            steps.count(command, outcome);
            match (command, &outcome.result) {
                (Command::LeaseGrant { .. }, Ok(Response::LeaseGrant { ttl, .. })) => {
                    self.granted.fetch_add(1, Ordering::Relaxed);
                    self.ttls.observe(u64::try_from(*ttl).unwrap_or(0));
                }
                (Command::LeaseRevoke(_), Ok(_)) => {
                    self.revoked.fetch_add(1, Ordering::Relaxed);
                }
                _ => {}
            }
        }
        let share = nanos(took) / commands.len().max(1) as u64;
        for (times, counts) in self.times.iter().zip(ops) {
            for (times, count) in times.iter().zip(counts).filter(|(_, count)| *count > 0) {
                times.observe_many(share, count);
            }
        }
        let sums = [
            (&self.ranges, steps.ranges),
            (&self.puts, steps.puts),
            (&self.deletes, steps.deletes),
            (&self.txns, steps.txns),
            (&self.put_bytes, steps.put_bytes),
            (&self.slow, u64::from(slow)),
        ];
        for (sum, more) in sums.into_iter().filter(|(_, more)| *more > 0) {
            sum.fetch_add(more, Ordering::Relaxed);
        }
    }

    /// `ranges` are those that were answered without the log.
    pub(super) fn render(&self, page: &mut Page, ranges: u64) {
        let name = "etcd_server_apply_duration_seconds";
        page.family(
            name,
            Kind::Histogram,
            "A command's share of the time its entry took to apply.",
        );
        for (op, times) in OPS.iter().zip(&self.times) {
            for (times, success) in times.iter().zip(["true", "false"]) {
                if times.count() > 0 {
                    let labels = [("op", *op), ("success", success), ("version", "v3")];
                    page.distribution(name, &labels, times, SECONDS_PER_NANO);
                }
            }
        }
        let of = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let ranges = of(&self.ranges) + ranges;
        page.counter("etcd_mvcc_range_total", "Ranges read.", ranges);
        page.counter("etcd_mvcc_put_total", "Keys put.", of(&self.puts));
        page.counter("etcd_mvcc_delete_total", "Ranges deleted.", of(&self.deletes));
        page.counter("etcd_mvcc_txn_total", "Transactions of several steps.", of(&self.txns));
        let name = "etcd_debugging_mvcc_total_put_size_in_bytes";
        page.gauge(name, "Bytes of keys and values put.", of(&self.put_bytes));
        let name = "etcd_debugging_lease_granted_total";
        page.counter(name, "Leases granted.", of(&self.granted));
        let name = "etcd_debugging_lease_revoked_total";
        page.counter(name, "Leases revoked.", of(&self.revoked));
        let name = "etcd_debugging_lease_ttl_total";
        page.histogram(name, "Seconds to live that leases were granted.", &self.ttls, 1.0);
        let name = "etcd_server_slow_apply_total";
        page.counter(
            name,
            "Entries that took longer to apply than --warning-apply-duration.",
            of(&self.slow),
        );
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use store_engine::command::{DeleteRange, KeyRange, PutResult, RangeQuery, Refusal, Revision};

    #[test]
    fn steps_of_taken_branches_are_counted_and_refused_commands_are_not() {
        let counts = AppliedCounts::new();
        let put = Put {
            key: Bytes::from_static(b"key"),
            value: Bytes::from_static(b"value"),
            ..Default::default()
        };
        let done = |result| Outcome { revision: Revision(2), result };
        let nested = TxnResult {
            succeeded: true,
            answers: vec![OpResult::Put(PutResult::default()), OpResult::Range(Default::default())],
        };
        let answer = TxnResult {
            succeeded: true,
            answers: vec![OpResult::Txn(nested), OpResult::Delete(Default::default())],
        };
        let range = || KeyRange::Key(put.key.clone());
        let taken = vec![Op::Put(put.clone()), Op::Range(RangeQuery::new(range()))];
        let deleting = DeleteRange { range: range(), prev_kv: false };
        let inner = Txn {
            success: taken,
            failure: vec![Op::Put(put.clone()), Op::Put(put.clone())],
            ..Default::default()
        };
        let txn = Txn { success: vec![Op::Txn(inner), Op::Delete(deleting)], ..Default::default() };
        counts.note(
            &[Command::Put(put.clone()), Command::Put(put.clone()), Command::Txn(txn)],
            &[
                done(Ok(Response::Put(PutResult::default()))),
                done(Err(Refusal::LeaseNotFound)),
                done(Ok(Response::Txn(answer))),
            ],
            Duration::from_millis(300),
            true,
        );
        let mut page = Page::new(0);
        counts.render(&mut page, 5);
        let text = page.into_text();
        for line in [
            "etcd_mvcc_put_total 2",
            "etcd_mvcc_range_total 6",
            "etcd_mvcc_delete_total 1",
            "etcd_mvcc_txn_total 1",
            "etcd_debugging_mvcc_total_put_size_in_bytes 16",
            "etcd_server_slow_apply_total 1",
            "etcd_server_apply_duration_seconds_sum{op=\"Put\",success=\"true\",version=\"v3\"} 0.1",
            "etcd_server_apply_duration_seconds_count{op=\"Put\",success=\"false\",version=\"v3\"} 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in\n{text}");
        }
    }
}
