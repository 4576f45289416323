//! Measures the process while there is traffic, and acts on the alarms of the [`Backstop`].

use std::fs::{read_dir, read_to_string};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::backstop::{Backstop, Faults};
use super::limits::proc_bytes;
use super::{Capacity, THREAD_NAME};

const PERIOD_MS: u64 = 20;
/// For how long the budget stays cut: until the allocator has given freed memory back.
const CUT: Duration = Duration::from_secs(10);
/// For how long after an alarm unexplained input is charged.
const SURCHARGE: Duration = Duration::from_mins(1);

pub(super) struct Measuring {
    start: Instant,
    /// The time of the next measurement, from `start`.
    due_ms: AtomicU64,
    /// The backstop, and the time of its last alarm.
    backstop: Mutex<(Backstop, Instant)>,
}

impl Default for Measuring {
    fn default() -> Self {
        let start = Instant::now();
        let backstop = Mutex::new((Backstop::default(), start));
        Self { start, due_ms: AtomicU64::new(0), backstop }
    }
}

impl Capacity {
    /// Traffic calls this itself, since a timer's task would wait in line behind a flood.
    pub(super) fn measure_if_due(&self, now: Instant) {
        let Measuring { start, due_ms, .. } = &self.measuring;
        let now_ms = now.saturating_duration_since(*start).as_millis().try_into().unwrap_or(0);
        if now_ms >= due_ms.load(Relaxed) {
            due_ms.store(now_ms + PERIOD_MS, Relaxed);
            self.measure(now);
        }
    }

    #[cold]
    fn measure(&self, now: Instant) {
        let (backstop, last_alarm) = &mut *self.measuring.backstop.lock();
        if now > *last_alarm + CUT {
            self.withheld_bytes.store(0, Relaxed);
        }
        if now > *last_alarm + SURCHARGE {
            self.set_surcharging(false, now);
        }

        let Some(resident) = proc_bytes("/proc/self/status", "RssAnon:") else { return };
        let estimate = self.used().bytes;
        let limit = self.resident_limit(resident, proc_bytes("/proc/meminfo", "MemAvailable:"));
        if !backstop.is_alarmed(resident, estimate, limit, count_faults) {
            return;
        }

        self.relieve(now);
        *last_alarm = now;
        logging::warn!(resident, estimate, "memory is short, so the ingress proxy closes clients");
    }

    /// Frees memory, and keeps the next clients from taking it again. The surcharge falls on those
    /// that cause the shortage. A smaller budget harms all, so it follows only if that has not helped.
    fn relieve(&self, now: Instant) {
        let was_surcharging = self.set_surcharging(true, now);
        self.shed_half();
        if was_surcharging {
            self.cut_budget();
        }
    }

    /// How large the process can become. Pods may leave it less of the machine than its limit.
    fn resident_limit(&self, resident: usize, available: Option<usize>) -> usize {
        let reachable = available.map_or(usize::MAX, |available| resident + available);
        self.limits.resident_bytes.min(reachable)
    }

    /// Halves the budget, but leaves room for newcomers beside the pools, which cannot be shed.
    fn cut_budget(&self) {
        let whole = self.limits.budget.bytes;
        let floor = self.pooled.get().bytes + whole / 16;
        let budget = (self.budget().bytes / 2).max(self.used.get().bytes).max(floor);
        self.withheld_bytes.store(whole.saturating_sub(budget), Relaxed);
    }
}

fn count_faults() -> Faults {
    let name = format!("({THREAD_NAME})");
    let threads = read_dir("/proc/self/task").into_iter().flatten().flatten();
    let stats = threads.filter_map(|thread| read_to_string(thread.path().join("stat")).ok());
    let of_proxy = stats.filter(|stat| stat.contains(&name)).map(|stat| minor_faults(&stat)).sum();
    let of_process = minor_faults(&read_to_string("/proc/self/stat").unwrap_or_default());
    Faults { of_process, of_proxy }
}

/// The field `minflt` of proc_pid_stat(5), which is the eighth after the name.
fn minor_faults(stat: &str) -> usize {
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    after_name.split_whitespace().nth(7).and_then(|count| count.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Instant;

    use crate::capacity::{Capacity, Cost, Limits};

    #[test]
    fn a_full_machine_lowers_the_limit() {
        let capacity = Capacity::new(Limits { resident_bytes: 1000, ..Limits::default() });
        let limits = [Some(100), Some(5000), None].map(|free| capacity.resident_limit(300, free));
        assert_eq!(limits, [400, 1000, 1000]);
    }

    #[tokio::test]
    async fn the_first_alarm_charges_unexplained_input_and_only_the_second_cuts_the_budget() {
        let budget = Cost::bytes(1 << 20);
        let capacity = Arc::new(Capacity::new(Limits { budget, ..Limits::default() }));
        let mut admissions = Vec::new();
        let [visitor, early, late] = [1, 2, 3].map(|last| {
            capacity.admit([192, 0, 2, last].into(), Cost::bytes(1000), |admission| {
                admissions.push(admission);
                tokio::spawn(async {}).abort_handle()
            })
        });

        early.note_input(budget.bytes);
        assert_eq!(capacity.used().bytes, 3000);
        capacity.relieve(Instant::now());
        late.note_input(budget.bytes);
        assert!(early.is_shed() && late.is_shed() && !visitor.is_shed());
        assert_eq!(capacity.budget(), budget);

        capacity.relieve(Instant::now());
        assert_eq!(capacity.budget(), budget / 2);
        drop((visitor, early, late, admissions));
        assert_eq!(capacity.used(), Cost::NONE);
    }

    #[test]
    fn repeated_cuts_leave_room_beside_the_pools() {
        let limits = Limits { budget: Cost::bytes(1600), ..Limits::default() };
        let capacity = Arc::new(Capacity::new(limits));
        let _pooled = capacity.pool(Cost::bytes(200));
        for budget in [800, 400, 300, 300] {
            capacity.cut_budget();
            assert_eq!(capacity.budget().bytes, budget);
        }
    }
}
