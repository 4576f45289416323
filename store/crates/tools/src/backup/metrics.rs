//! The metrics of the continuous backup. A member without one has none of them.

use store_server::metrics::{Collector, Page};

use super::{Monitor, Status};

impl Collector for Monitor {
    fn collect(&self, page: &mut Page) {
        if let Some(status) = self.status_if_on() {
            render(page, &status);
        }
    }
}

fn render(page: &mut Page, status: &Status) {
    let name = "store_backup_is_writer";
    page.gauge(name, "1 on the member that writes the backup.", u8::from(status.is_writer));
    let name = "store_backup_lag_seconds";
    let help = "Age of the oldest change that cannot be restored yet. Followers give 0 until the \
                backup fails or is 10 s late.";
    page.gauge(name, help, status.lag.as_secs_f64());
    let help = "1 while the leader's backup fails, or this member could not write it.";
    page.gauge("store_backup_failing", help, u8::from(status.error.is_some()));
    if let Some(saved) = status.saved {
        let name = "store_backup_saved_revision";
        page.gauge(
            name,
            "The newest revision that can be restored; on the leader only.",
            saved.revision,
        );
        let name = "store_backup_saved_timestamp_seconds";
        page.gauge(
            name,
            "The time of the newest change that is saved; on the leader only.",
            saved.time.as_second(),
        );
    }
    let name = "store_backup_failures_total";
    page.counter(name, "Failed attempts to read or write the backup.", status.failures);
    let name = "store_backup_gaps_total";
    page.counter(name, "Times that the backup had to start again from a snapshot.", status.gaps);
    page.counter(
        "store_backup_snapshots_total",
        "Snapshots that this member has saved.",
        status.snapshots,
    );
    let name = "store_backup_written_bytes_total";
    page.counter(name, "Bytes that this member has written to the backup.", status.written_bytes);
}
