//! Whether this server's store has a quorum, and what becomes of requests when it has none.
//!
//! While the lease of this process is renewed there is a quorum, so an election of the store's
//! leader, which takes a second or two, only delays requests. Once the lease has lapsed, the store
//! is asked. Without a leader there, this server sends its clients to the other masters: it answers
//! 503, ends watches and closes connections. Silence counts as no leader only if the store is
//! elsewhere: a member in this process is silent when the machine is slow or was suspended.

use std::time::Duration;

use http::Method;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::access::is_diagnostic;
use super::route::is_read;
use api::Status;
use store_client::Store;

pub(crate) const NO_QUORUM: &str = "this master cannot reach a majority of the store's members";
const PROBE_EVERY: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a connection stays open without a quorum: enough for a request and its refusal.
const LINGER: Duration = Duration::from_secs(1);

/// The state of the quorum, as last seen.
#[derive(Debug, Default)]
pub(crate) struct Quorum {
    is_lost: watch::Sender<bool>,
}

impl Quorum {
    /// Keeps the state up to date; never returns.
    pub(crate) async fn monitor(&self, store: &Store, is_embedded: bool) {
        let session = store.session();
        loop {
            let lease = tokio::select! {
                biased;
                lease = session.lease() => lease,
                never = self.probe(store, is_embedded) => never,
            };
            self.set(false);
            lease.lapsed().await;
        }
    }

    async fn probe<T>(&self, store: &Store, is_embedded: bool) -> T {
        loop {
            match timeout(PROBE_TIMEOUT, store.status()).await {
                Ok(Ok(status)) => self.set(status.leader == 0),
                _ if is_embedded => {}
                _ => self.set(true),
            }
            sleep(PROBE_EVERY).await;
        }
    }

    fn set(&self, is_lost: bool) {
        let changed = |state: &mut bool| std::mem::replace(state, is_lost) != is_lost;
        match self.is_lost.send_if_modified(changed) {
            true if is_lost => logging::warn!("{NO_QUORUM}; requests are refused"),
            true => logging::info!("the store has a quorum again"),
            false => {}
        }
    }

    pub(crate) fn is_lost(&self) -> bool {
        *self.is_lost.borrow()
    }

    /// Resolves once there is no quorum.
    pub(crate) fn lost(&self) -> impl Future<Output = ()> + use<> {
        let mut is_lost = self.is_lost.subscribe();
        async move { drop(is_lost.wait_for(|is_lost| *is_lost).await) }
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
        if self.is_lost() {
            return Err(Status::unavailable(NO_QUORUM));
        }
        tokio::select! {
            biased;
            outcome = handling => outcome,
            // A client takes 503 to mean that nothing was done, and may send the write again.
            () = self.lost() => Err(match is_read(method) {
                true => Status::unavailable(NO_QUORUM),
                false => Status::timeout(format!(
                    "the request may or may not have been carried out: {NO_QUORUM}"
                )),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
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
        assert_eq!((embedded.is_lost(), remote.is_lost()), (false, true));
    }
}
