//! Levels the members of a cluster that is being taken over from etcd.
//!
//! Members that stop under load end at different entries. No log is taken over, so Raft could bring
//! a member up to date only with a snapshot of all data, and writes would wait for that. Instead
//! etcd's last leader starts first, and the others fetch the tail of its etcd database before they
//! finish their own conversion. This only saves time: [`super::takeover`] keeps it safe.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use http::{HeaderMap, Response, StatusCode};
use http_body_util::Full;
use tokio::time::{sleep, timeout};
use tonic::body::Body;

use super::{Dialer, number, set_number};
use crate::command::Revision;
use crate::config::Url;
use crate::image::{NewCluster, SmallBuckets, cut_tail};
use crate::limits::{TAKEOVER_TAIL_BYTES_MAX, TAKEOVER_TAIL_TIMEOUT};
use crate::rpc::Member;

/// The route on the peer port.
pub(crate) const TAIL_PATH: &str = "/takeover/tail";
const CLUSTER: &str = "store-tail-cluster";
const FROM: &str = "store-tail-from";
const TERM: &str = "store-tail-term";

/// Between two calls to a peer that has not started. Clients are waiting, so it does not grow.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A refusal shows that etcd's leader has probably started. The other peers may be waiting for a
/// tail themselves, so they get only this much more time.
const TIMEOUT_AFTER_REFUSAL: Duration = Duration::from_secs(3);

/// What a member asks its peers for.
pub(crate) struct TailRequest {
    pub(crate) urls: Vec<Url>,
    pub(crate) cluster: u64,
    pub(crate) from: Revision,
}

/// The tail of a peer's etcd database.
pub(crate) struct Tail {
    pub(crate) file: Bytes,
    /// The term of the last entry in the file.
    pub(crate) term: u64,
}

impl Member {
    /// Responds to a [`TailRequest`], but only until the cluster has had its first leader.
    pub(crate) async fn serve_tail(&self, headers: &HeaderMap) -> Option<Response<Body>> {
        let entry = self.as_taken_over()?;
        let from = Revision(i64::try_from(number(headers, FROM)?).ok()?);
        if number(headers, CLUSTER)? != self.ids.cluster {
            return None;
        }

        let turn = Arc::clone(&self.snapshots).acquire_owned().await.ok()?;
        let path = self.etcd_database.clone();
        let reader = self.reader.clone();
        let cut = tokio::task::spawn_blocking(move || -> io::Result<Option<Tail>> {
            // This thread goes on when the caller hangs up.
            let _turn = turn;
            let database = File::open(path)?;
            let small = SmallBuckets::read_live(&database).map_err(io::Error::other)?;
            let snapshot = reader.consistent_snapshot();
            // A member that has added a tail itself is ahead of its etcd database.
            if small.consistent_index != entry || snapshot.applied != Some(entry) {
                return Ok(None);
            }
            let state = crate::raft::describe(snapshot.raft.clone()).map_err(io::Error::other)?;
            // Restored members have equal data, and never ask.
            if state.term == NewCluster::RESTORED.term {
                return Ok(None);
            }
            Ok(Some(Tail { file: cut_tail(&database, from)?.into(), term: state.term }))
        });
        let tail = cut.await.ok()?.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot send etcd's last writes to another member");
            None
        })?;

        tracing::info!(from = from.0, bytes = tail.file.len(), "sending etcd's last writes");
        let mut response = Response::new(Body::new(Full::new(tail.file)));
        set_number(response.headers_mut(), TERM, tail.term);
        Some(response)
    }
}

impl Dialer {
    /// Waits for the first tail that a peer sends. `None` if all refuse, or time is up.
    pub(crate) async fn fetch_tail(&self, request: &TailRequest) -> Option<Tail> {
        let mut calls = FuturesUnordered::new();
        for url in &request.urls {
            // The sender supplies keys and users, so it must prove as much as on the peer port.
            if url.tls() || !self.listens_only_with_tls {
                calls.push(self.tail_at(url, request));
            }
        }

        let mut time_limit = TAKEOVER_TAIL_TIMEOUT;
        loop {
            match timeout(time_limit, calls.next()).await.ok()?? {
                Some(tail) => return Some(tail),
                None => time_limit = TIMEOUT_AFTER_REFUSAL,
            }
        }
    }

    /// Calls a peer until it has started. A refusal has no term.
    async fn tail_at(&self, url: &Url, request: &TailRequest) -> Option<Tail> {
        let mut headers = HeaderMap::new();
        set_number(&mut headers, CLUSTER, request.cluster);
        set_number(&mut headers, FROM, request.from.0.cast_unsigned());

        loop {
            let call = self.get(url, TAIL_PATH, headers.clone(), TAKEOVER_TAIL_BYTES_MAX);
            if let Some(response) = Box::pin(call).await
                && response.status() != StatusCode::SERVICE_UNAVAILABLE
            {
                let term = number(response.headers(), TERM)?;
                return Some(Tail { file: response.into_body(), term });
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
