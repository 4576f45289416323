//! Whether this server can use a quorum of the store, and what becomes of requests when it cannot.
//!
//! While the lease of this process is renewed there is a quorum, so an election of the store's
//! leader, which takes a second or two, only delays requests. Once the lease has lapsed, the store
//! is asked. Without a leader there, this server sends its clients to the other masters: it answers
//! 503, ends watches and closes connections. Silence counts as no leader only if the store is
//! elsewhere: a member in this process is silent when the machine is slow or was suspended.
//!
//! A master that has stood down for its writes does the same. One that has stood down for a full
//! disk sends its clients away once, and serves those who come back, so that they can delete.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::Method;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::access::is_diagnostic;
use super::route::is_read;
use api::Status;
use store_client::{Store, Trouble};

const NO_QUORUM: &str = "this master cannot reach a majority of the store's members";
const PROBE_EVERY: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a connection stays open without a quorum: enough for a request and its refusal.
const LINGER: Duration = Duration::from_secs(1);

/// The state of the quorum, as last seen.
#[derive(Debug, Default)]
pub(crate) struct Quorum {
    refusal: Arc<Refusal>,
    trouble: watch::Sender<Option<Trouble>>,
}

/// Why requests are refused. Every request reads it, which takes no lock while there is a quorum.
#[derive(Debug, Default)]
struct Refusal {
    is_set: AtomicBool,
    why: Mutex<Option<String>>,
    changed: Notify,
}

impl Refusal {
    fn get(&self) -> Option<String> {
        if self.is_set.load(Ordering::SeqCst) { self.why.lock().clone() } else { None }
    }

    fn set(&self, new: Option<String>) {
        let mut why = self.why.lock();
        *why = new;
        self.is_set.store(why.is_some(), Ordering::SeqCst);
        drop(why);
        self.changed.notify_waiters();
    }

    /// Resolves with the reason once requests are refused.
    async fn wait(&self) -> String {
        loop {
            let changed = self.changed.notified();
            if let Some(why) = self.get() {
                return why;
            }
            changed.await;
        }
    }
}

impl Quorum {
    /// Keeps the state up to date; never returns.
    pub(crate) async fn monitor(&self, store: &Store, is_embedded: bool) {
        let session = store.session();
        let leases = async {
            loop {
                let lease = tokio::select! {
                    biased;
                    lease = session.lease() => lease,
                    never = self.probe(store, is_embedded) => never,
                };
                self.set(None);
                lease.lapsed().await;
            }
        };
        let troubles = async {
            let mut trouble = session.trouble();
            trouble.mark_changed();
            while trouble.changed().await.is_ok() {
                self.trouble.send_replace(*trouble.borrow_and_update());
            }
        };
        futures_util::future::join(troubles, leases).await;
    }

    async fn probe<T>(&self, store: &Store, is_embedded: bool) -> T {
        let mut lacks_leader = false;
        loop {
            match timeout(PROBE_TIMEOUT, store.status()).await {
                Ok(Ok(status)) => lacks_leader = status.leader == 0,
                _ if is_embedded => {}
                _ => lacks_leader = true,
            }
            self.set(match self.trouble() {
                _ if lacks_leader => Some(NO_QUORUM.to_owned()),
                Some(why @ (Trouble::Overtaken | Trouble::CutOff)) => Some(why.to_string()),
                Some(Trouble::Stalled | Trouble::DiskFull) | None => None,
            });
            sleep(PROBE_EVERY).await;
        }
    }

    fn set(&self, refusal: Option<String>) {
        if self.refusal() == refusal {
            return;
        }
        self.refusal.set(refusal.clone());
        match refusal {
            Some(why) => log_refusal(&why),
            None => logging::info!("the store has a quorum again"),
        }
    }

    pub(crate) fn refusal(&self) -> Option<String> {
        self.refusal.get()
    }

    /// Returns whether requests for this path are refused, and if so repeats the warning.
    pub(crate) fn log_if_refused(&self, path: &str) -> bool {
        !is_diagnostic(path) && self.refusal().inspect(|why| log_refusal(why)).is_some()
    }

    pub(crate) fn trouble(&self) -> Option<Trouble> {
        *self.trouble.borrow()
    }

    /// Resolves when a client that is here now is to go to another master.
    pub(crate) fn lost(&self) -> impl Future<Output = ()> + use<> {
        let refusal = Arc::clone(&self.refusal);
        let mut trouble = self.trouble.subscribe();
        let fills = async move {
            while trouble.changed().await.is_ok() && *trouble.borrow() != Some(Trouble::DiskFull) {}
        };
        async move {
            tokio::select! {
                _ = refusal.wait() => {}
                () = fills => {}
            }
        }
    }

    /// Resolves when a connection is to be closed, so that its client tries another master.
    pub(crate) async fn sheds(&self) {
        self.lost().await;
        sleep(LINGER).await;
    }

    /// Handles a request unless the quorum is lost, before or meanwhile.
    pub(crate) async fn guard<T>(
        &self,
        method: &Method,
        path: &str,
        handling: impl Future<Output = Result<T, Status>> + Unpin,
    ) -> Result<T, Status> {
        if is_diagnostic(path) {
            return handling.await;
        }
        if let Some(why) = self.refusal() {
            return Err(Status::unavailable(why));
        }
        tokio::select! {
            biased;
            outcome = handling => outcome,
            // A client takes 503 to mean that nothing was done, and may send the write again.
            why = self.refusal.wait() => Err(match is_read(method) {
                true => Status::unavailable(why),
                false => Status::timeout(format!(
                    "the request may or may not have been carried out: {why}"
                )),
            }),
        }
    }
}

/// Names no request, so that the log folds all refusals into one line with a count.
fn log_refusal(why: &str) {
    logging::warn!("{why}; requests are refused");
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn only_a_store_elsewhere_loses_its_quorum_by_not_answering() {
        let (store, embedded, remote) = (Store::absent(), Quorum::default(), Quorum::default());
        let lost = async {
            remote.lost().await;
            sleep(PROBE_EVERY).await;
        };
        tokio::select! {
            () = embedded.monitor(&store, true) => {}
            () = remote.monitor(&store, false) => {}
            () = lost => {}
        }
        assert_eq!((embedded.refusal(), remote.refusal()), (None, Some(NO_QUORUM.to_owned())));
    }

    #[test]
    fn only_refused_requests_share_the_warning() {
        let quorum = Quorum::default();
        assert!(!quorum.log_if_refused("/api"));
        quorum.set(Some(NO_QUORUM.to_owned()));
        assert!(quorum.log_if_refused("/api") && !quorum.log_if_refused("/readyz"));
    }

    #[test]
    fn a_full_disk_sends_away_only_the_present_clients() {
        let quorum = Quorum::default();
        let present = quorum.lost();
        quorum.trouble.send_replace(Some(Trouble::DiskFull));
        assert_eq!((present.now_or_never(), quorum.lost().now_or_never()), (Some(()), None));
    }
}
