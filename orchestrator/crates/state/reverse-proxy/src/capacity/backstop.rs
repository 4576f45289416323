//! Decides from measurements that the proxy takes too much memory, whatever its estimate says. Pure.
//!
//! The allocator serves the whole process, but the kernel counts page faults by thread. So each
//! growth is attributed to the proxy by its threads' share of the faults. A control plane that is
//! large, or grows, costs no client its connection.

/// The page faults since the start.
#[derive(Clone, Copy, Default)]
pub(super) struct Faults {
    pub(super) of_process: usize,
    pub(super) of_proxy: usize,
}

/// All sizes are in bytes.
#[derive(Default)]
pub(super) struct Backstop {
    resident: usize,
    faults: Faults,
    /// The proxy's part of `resident`. Whatever the process gives back is taken off it.
    attributed: usize,
    /// The growth of `attributed` since it was last judged. Freed memory stays resident for a while,
    /// so only new growth shows that shedding was not enough.
    growth: usize,
}

impl Backstop {
    /// Takes a measurement, and returns whether clients must be shed.
    pub(super) fn is_alarmed(
        &mut self,
        resident: usize,
        estimate: usize,
        limit: usize,
        count_faults: impl FnOnce() -> Faults,
    ) -> bool {
        let change = resident.abs_diff(self.resident);
        if change < limit / 256 {
            return false;
        }
        let before = std::mem::replace(&mut self.faults, count_faults());
        if resident < std::mem::replace(&mut self.resident, resident) {
            self.attributed = self.attributed.saturating_sub(change);
            self.growth = self.growth.saturating_sub(change);
            return false;
        }

        let all = self.faults.of_process.saturating_sub(before.of_process).max(1);
        let own = self.faults.of_proxy.saturating_sub(before.of_proxy).min(all);
        let own_change = change.saturating_mul(own) / all;
        self.attributed += own_change;
        self.growth += own_change;
        if self.growth < limit / 64 {
            return false;
        }

        self.growth = 0;
        let is_underestimated = self.attributed > estimate + limit / 8;
        resident > limit / 8 * if is_underestimated { 5 } else { 7 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size at the first alarm, as a process with a limit of 1,024 grows from `start`.
    fn first_alarm(start: usize, is_by_proxy: bool, is_estimated: bool) -> Option<usize> {
        let mut backstop = Backstop::default();
        (start..1024).step_by(16).find(|&resident| {
            let of_proxy = if is_by_proxy { resident - start } else { 0 };
            let estimate = if is_estimated { of_proxy } else { 0 };
            let faults = || Faults { of_process: resident, of_proxy };
            let is_alarmed = backstop.is_alarmed(resident, estimate, 1024, faults);
            assert!(!backstop.is_alarmed(resident, 0, 1024, faults), "nothing has grown");
            is_alarmed
        })
    }

    #[test]
    fn only_the_growth_of_the_proxy_raises_an_alarm_and_sooner_if_it_is_not_estimated() {
        assert_eq!(first_alarm(64, true, false), Some(656));
        assert_eq!(first_alarm(704, true, true), Some(912));
        assert_eq!(first_alarm(64, false, false), None);
    }
}
