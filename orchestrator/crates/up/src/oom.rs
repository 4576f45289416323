//! Keeping this process from the kernel's OOM killer.

/// The kubelet's own value: below that of any container.
const SCORE_ADJ: &str = "-999";

/// Makes the kernel kill any pod before this process. Best effort: it takes `CAP_SYS_RESOURCE`.
pub(crate) fn protect() {
    let _ = std::fs::write("/proc/self/oom_score_adj", SCORE_ADJ);
}
