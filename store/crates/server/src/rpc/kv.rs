//! The KV service.
//!
//! Writes and compactions go through the log. Reads do not: a linearizable read first waits for
//! ReadIndex ([`Member::linearize`]), then reads one consistent view. A transaction that only reads
//! is a read.

use std::sync::Arc;

use futures_util::stream::BoxStream;
use prost::Message as _;
use proto::etcdserverpb as pb;
use store_engine::command::{
    Command, KeyRange, Op, RangeQuery, RangeResult, Response as Answer, Revision, SortOrder,
    SortTarget, Txn,
};
use store_engine::engine::View;
use store_engine::fault::Error;
use store_raft::Unavailable;
use tonic::{Request, Response, Status};

use super::rows::{GetsFrame, RangeFrame};
use super::unary::Framed;
use super::{Backlog, Caller, Member, convert, read_error, status};

/// Rows a read may ask for and still be served on the runtime that serves the client.
const CHEAP_READ_ROWS_MAX: i64 = 1000;
/// How far such a read may look back: it counts its range by what has changed since, at about
/// 0.1 µs a revision.
const CHEAP_READ_REVISIONS_MAX: i64 = 10_000;

pub(super) struct Kv {
    member: Arc<Member>,
    /// The backlog of the calling connection. Streams, locks and elections carry it as a request
    /// extension.
    backlog: Option<Backlog>,
}

#[tonic::async_trait]
impl pb::kv_server::Kv for Kv {
    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        // Only locks and elections come this way; clients get the frame.
        self.range_framed(request).await?.decode().map(Response::new)
    }

    type RangeStreamStream = BoxStream<'static, Result<pb::RangeStreamResponse, Status>>;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let caller = self.member.caller(&request);
        let backlog = self.backlog(&request);
        let query = convert::range(request.into_inner()).map_err(status::invalid)?;
        if !is_in_key_order(&query) && !sorted_by_default(&query) {
            return Err(status::stream_unsupported("custom sort orders"));
        }
        if query.has_filters() {
            return Err(status::stream_unsupported("revision filters"));
        }

        let caller = caller?;
        if !query.serializable {
            self.member.linearize().await.map_err(status::unavailable)?;
        }
        Ok(Response::new(stream::chunks(Arc::clone(&self.member), backlog, caller, query)))
    }

    async fn put(
        &self,
        request: Request<pb::PutRequest>,
    ) -> Result<Response<pb::PutResponse>, Status> {
        // `caller` is unwrapped only after validation: an invalid request is reported first.
        let caller = self.member.caller(&request);
        let request = request.into_inner();
        let bytes = request.encoded_len();
        let put = convert::put(request).map_err(status::invalid)?;

        match self.member.propose(caller?, Command::Put(put), bytes).await? {
            (revision, Answer::Put(response)) => {
                Ok(Response::new(convert::put_response(response, self.member.header(revision))))
            }
            (_, other) => unreachable!("a put was answered with {other:?}"),
        }
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let caller = self.member.caller(&request);
        let request = request.into_inner();
        let bytes = request.encoded_len();
        let delete = convert::delete(request).map_err(status::invalid)?;

        match self.member.propose(caller?, Command::Delete(delete), bytes).await? {
            (revision, Answer::Delete(response)) => {
                Ok(Response::new(convert::delete_response(response, self.member.header(revision))))
            }
            (_, other) => unreachable!("a delete was answered with {other:?}"),
        }
    }

    async fn txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        let caller = self.member.caller(&request);
        let backlog = self.backlog(&request);
        let request = request.into_inner();
        let bytes = request.encoded_len();
        let txn =
            convert::txn(request, self.member.requests.max_txn_ops).map_err(status::invalid)?;

        if txn.is_read_only() {
            return self.read_only(backlog.as_ref(), caller?, txn).await;
        }
        match self.member.propose(caller?, Command::Txn(txn), bytes).await? {
            (revision, Answer::Txn(response)) => {
                Ok(Response::new(convert::txn_response(response, self.member.header(revision))))
            }
            (_, other) => unreachable!("a transaction was answered with {other:?}"),
        }
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let caller = self.member.caller(&request)?;
        let request = request.into_inner();
        let bytes = request.encoded_len();
        let upto = Revision(request.revision);

        let (revision, _) = self.member.propose(caller, Command::Compact(upto), bytes).await?;
        if request.physical {
            self.await_removal(upto).await?;
        }
        Ok(Response::new(pb::CompactionResponse { header: Some(self.member.header(revision)) }))
    }
}

impl Kv {
    pub(super) fn new(member: Arc<Member>) -> Self {
        Self { member, backlog: None }
    }

    /// Sets the backlog of the connection whose calls this serves.
    pub(super) fn with_backlog(self, backlog: Option<Backlog>) -> Self {
        Self { backlog, ..self }
    }

    fn backlog<T>(&self, request: &Request<T>) -> Option<Backlog> {
        self.backlog.clone().or_else(|| request.extensions().get().cloned())
    }

    /// Serves a range as an encoded response.
    pub(super) async fn range_framed(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Framed, Status> {
        let caller = self.member.caller(&request);
        let backlog = self.backlog(&request);
        let query = convert::range(request.into_inner()).map_err(status::invalid)?;
        let caller = caller?;

        if !query.serializable {
            self.member.linearize().await.map_err(status::unavailable)?;
        }
        // Nothing is waited for between this and the response.
        if let Some(backlog) = &backlog {
            backlog.some_room().await;
        }

        let view = self.member.reader.view();
        if is_cheap(&query, view.revision()) {
            let mut frame = begin_frame(&self.member, &view, &caller, &query)?;
            if let Some(summary) = view.short_range_into(&query, &mut frame) {
                return frame.finish(summary.map_err(read_error)?);
            }
        }

        drop(view);
        let member = Arc::clone(&self.member);
        let read = move || frame(&member, &member.reader.view(), &caller, &query);
        self.member.slow_read(backlog.as_ref(), read).await?
    }

    /// Serves a transaction as an encoded response. A batch of gets is encoded while it is read.
    pub(super) async fn txn_framed(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Framed, Status> {
        if !gets_current_keys(request.get_ref()) {
            let response = pb::kv_server::Kv::txn(self, request).await?;
            return Framed::of(response.get_ref());
        }

        let caller = self.member.caller(&request);
        let backlog = self.backlog(&request);
        let txn = convert::txn(request.into_inner(), self.member.requests.max_txn_ops)
            .map_err(status::invalid)?;
        let caller = caller?;

        if !is_serializable(&txn) {
            self.member.linearize().await.map_err(status::unavailable)?;
        }
        if let Some(backlog) = &backlog {
            backlog.some_room().await;
        }
        frame_gets(&self.member, &caller, &txn).map_err(read_error)?.finish()
    }

    /// Serves a read-only transaction.
    async fn read_only(
        &self,
        backlog: Option<&Backlog>,
        caller: Caller,
        txn: Txn,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        if !is_serializable(&txn) {
            self.member.linearize().await.map_err(status::unavailable)?;
        }

        let reader = self.member.reader.clone();
        let is_cheap = reads_single_keys(&txn);
        let run_txn = move || {
            let view = reader.view();
            caller.may(&view, &txn)?;
            Ok::<_, Error>((view.revision(), view.txn(&txn)?))
        };

        let read = if is_cheap {
            if let Some(backlog) = backlog {
                backlog.some_room().await;
            }
            run_txn()
        } else {
            self.member.slow_read(backlog, run_txn).await?
        };
        let (revision, response) = read.map_err(read_error)?;
        Ok(Response::new(convert::txn_response(response, self.member.header(revision))))
    }

    /// Waits until compacted history is really gone from the disk.
    async fn await_removal(&self, upto: Revision) -> Result<(), Status> {
        let mut durable = self.member.reader.durable();
        let mut fault = self.member.reader.fault();
        // Request a checkpoint that includes the compaction; removal then continues by itself.
        self.member.reader.request_checkpoint();

        while durable.borrow_and_update().compacted < upto {
            tokio::select! {
                changed = durable.changed() => {
                    changed.map_err(|_| status::unavailable(Unavailable::Stopped))?;
                }
                _ = fault.wait_for(Option::is_some) => {
                    return Err(status::unavailable(Unavailable::Stopped));
                }
            }
        }
        Ok(())
    }
}

/// Authorizes a range and encodes its response.
fn frame(
    member: &Member,
    view: &View,
    caller: &Caller,
    query: &RangeQuery,
) -> Result<Framed, Status> {
    let mut frame = begin_frame(member, view, caller, query)?;
    let summary = view.range_into(query, &mut frame).map_err(read_error)?;
    frame.finish(summary)
}

/// Authorizes a range and begins its response.
fn begin_frame(
    member: &Member,
    view: &View,
    caller: &Caller,
    query: &RangeQuery,
) -> Result<RangeFrame, Status> {
    caller.may(view, query).map_err(status::refusal)?;
    let rows = usize::try_from(query.limit).ok().filter(|limit| *limit > 0);
    Ok(RangeFrame::new(&member.header(view.revision()), rows))
}

/// Authorizes and reads a range.
fn range(view: &View, caller: &Caller, query: &RangeQuery) -> Result<RangeResult, Error> {
    caller.may(view, query)?;
    view.range(query)
}

/// Authorizes and reads a transaction that [`gets_current_keys`].
fn frame_gets(member: &Member, caller: &Caller, txn: &Txn) -> Result<GetsFrame, Error> {
    let view = member.reader.view();
    caller.may(&view, txn)?;

    let mut frame = GetsFrame::new(&member.header(view.revision()), txn.success.len());
    for step in &txn.success {
        let Op::Range(get) = step else { unreachable!("a batch of gets has only ranges") };
        let summary = view.range_into(get, &mut frame)?;
        frame.end_get(summary);
    }
    Ok(frame)
}

/// Whether a transaction does nothing but read a few single keys at the newest revision.
fn gets_current_keys(txn: &pb::TxnRequest) -> bool {
    let is_get = |step: &pb::RequestOp| match &step.request {
        Some(pb::request_op::Request::RequestRange(get)) => {
            get.range_end.is_empty() && get.revision == 0
        }
        _ => false,
    };
    let is_short = i64::try_from(txn.success.len()).is_ok_and(|rows| rows <= CHEAP_READ_ROWS_MAX);
    txn.compare.is_empty() && txn.failure.is_empty() && is_short && txn.success.iter().all(is_get)
}

/// A transaction is serializable if it has operations and all of them are. A transaction of
/// compares only must not be served from stale state.
fn is_serializable(txn: &Txn) -> bool {
    let mut steps = txn.success.iter().chain(&txn.failure).peekable();
    let has_steps = steps.peek().is_some();
    has_steps && steps.all(|step| matches!(step, Op::Range(query) if query.serializable))
}

/// Whether a transaction is only a batch of gets, and so is sure to be short.
fn reads_single_keys(txn: &Txn) -> bool {
    let is_get =
        |step: &Op| matches!(step, Op::Range(get) if matches!(get.range, KeyRange::Key(_)));
    let is_short = i64::try_from(txn.success.len()).is_ok_and(|rows| rows <= CHEAP_READ_ROWS_MAX);
    txn.compares.is_empty() && is_short && txn.success.iter().all(is_get)
}

/// Whether a read is short, unless it meets many deleted keys.
fn is_cheap(query: &RangeQuery, current: Revision) -> bool {
    match query.range {
        KeyRange::Key(_) => true,
        _ => {
            let recent =
                query.revision.0 <= 0 || current.0 - query.revision.0 <= CHEAP_READ_REVISIONS_MAX;
            recent
                && (1..=CHEAP_READ_ROWS_MAX).contains(&query.limit)
                && is_in_key_order(query)
                && !query.has_filters()
        }
    }
}

/// Whether a query wants its rows by ascending key, the order in which they are stored.
fn is_in_key_order(query: &RangeQuery) -> bool {
    query.target == SortTarget::Key && query.order != SortOrder::Descend
}

/// Whether a query names a sort target other than the key, but no order. That means ascending.
fn sorted_by_default(query: &RangeQuery) -> bool {
    query.target != SortTarget::Key && query.order == SortOrder::None
}

mod stream {
    //! `RangeStream`: the unary response in pieces of bounded size.
    //!
    //! The revision is pinned when the first piece is read. Pieces carry rows only; the last one,
    //! and it alone, carries header, count and `more`, so that merging all of them gives the unary
    //! response.
    //!
    //! What has to be sorted is read whole first, as for a unary response, and only sent in pieces.

    use std::collections::VecDeque;
    use std::sync::Arc;

    use futures_util::StreamExt;
    use futures_util::stream::{self, BoxStream};
    use proto::etcdserverpb as pb;
    use tonic::Status;

    use super::super::{Backlog, Caller, Member, convert, read_error};
    use super::{range, sorted_by_default};
    use store_engine::command::{KeyRange, KeyValue, RangeQuery, RangeResult, Revision};

    /// Rows of the first piece; later ones grow or shrink to fill about a request's size.
    const FIRST_ROWS: i64 = 10;

    struct Chunks {
        member: Arc<Member>,
        backlog: Option<Backlog>,
        caller: Caller,
        query: RangeQuery,
        /// Rows left of the request's limit, if it has one.
        remaining: Option<i64>,
        /// The row limit of the next piece.
        rows: i64,
        started: Option<Start>,
        ready: VecDeque<pb::RangeResponse>,
        done: bool,
    }

    /// The revision and count of the first piece, which the last one reports, and the rows sent.
    struct Start {
        revision: Revision,
        count: i64,
        sent: i64,
    }

    pub(super) fn chunks(
        member: Arc<Member>,
        backlog: Option<Backlog>,
        caller: Caller,
        query: RangeQuery,
    ) -> BoxStream<'static, Result<pb::RangeStreamResponse, Status>> {
        let remaining = (query.limit > 0).then_some(query.limit);
        let chunks = Chunks {
            member,
            backlog,
            caller,
            query,
            remaining,
            rows: FIRST_ROWS,
            started: None,
            ready: VecDeque::new(),
            done: false,
        };
        stream::unfold(chunks, |mut chunks| async move {
            let next = chunks.next().await?;
            if next.is_err() {
                chunks.done = true;
            }
            Some((next, chunks))
        })
        .boxed()
    }

    impl Chunks {
        async fn next(&mut self) -> Option<Result<pb::RangeStreamResponse, Status>> {
            while self.ready.is_empty() {
                if self.done {
                    return None;
                }
                if let Err(status) = self.read().await {
                    return Some(Err(status));
                }
            }
            let range_response = self.ready.pop_front();
            Some(Ok(pb::RangeStreamResponse { range_response }))
        }

        /// Reads one piece; the one that finds the end also makes the final message.
        async fn read(&mut self) -> Result<(), Status> {
            if sorted_by_default(&self.query) {
                let response = self.read_only(self.query.clone()).await?;
                self.cut(response);
                return Ok(());
            }

            let mut query = self.query.clone();
            query.limit = self.remaining.map_or(self.rows, |remaining| remaining.min(self.rows));
            let response = self.read_only(query).await?;

            // The first piece pins the revision of all later ones.
            let start = self.started.get_or_insert(Start {
                revision: response.revision,
                count: response.count,
                sent: 0,
            });
            if self.query.revision.0 <= 0 {
                self.query.revision = start.revision;
            }

            start.sent += i64::try_from(response.kvs.len()).expect("rows fit in memory");
            let sent = start.sent;
            let count = start.count;
            let revision = start.revision;
            if let Some(remaining) = &mut self.remaining {
                *remaining -= i64::try_from(response.kvs.len()).expect("rows fit in memory");
            }
            self.done = !response.more || self.remaining == Some(0) || self.query.count_only;
            self.advance(&response.kvs);

            let kvs = response.kvs.into_iter().map(convert::key_value).collect();
            let mut piece = pb::RangeResponse { kvs, ..Default::default() };
            if self.done {
                piece.header = Some(self.member.header(revision));
                piece.count = count;
                piece.more = !self.query.count_only && count > sent;
            }
            self.ready.push_back(piece);
            Ok(())
        }

        async fn read_only(&self, query: RangeQuery) -> Result<RangeResult, Status> {
            let reader = self.member.reader.clone();
            let caller = self.caller.clone();
            let read = move || range(&reader.view(), &caller, &query);
            self.member.slow_read(self.backlog.as_ref(), read).await?.map_err(read_error)
        }

        /// Makes pieces of a whole response.
        fn cut(&mut self, response: RangeResult) {
            let mut piece = pb::RangeResponse::default();
            let mut bytes = 0;
            for kv in response.kvs {
                bytes += size(&kv);
                piece.kvs.push(convert::key_value(kv));
                if bytes > self.member.requests.max_bytes {
                    self.ready.push_back(std::mem::take(&mut piece));
                    bytes = 0;
                }
            }

            piece.header = Some(self.member.header(response.revision));
            piece.count = response.count;
            piece.more = response.more;
            self.ready.push_back(piece);
            self.done = true;
        }

        /// Starts the next piece after the last row, and sizes it by this one.
        fn advance(&mut self, kvs: &[KeyValue]) {
            let Some(last) = kvs.last() else { return };
            let after: bytes::Bytes = [&last.key[..], &[0]].concat().into();
            self.query.range = match std::mem::replace(&mut self.query.range, KeyRange::all()) {
                KeyRange::Key(key) => KeyRange::Key(key),
                KeyRange::Span(_, end) => KeyRange::Span(after, end),
                KeyRange::From(_) => KeyRange::From(after),
            };

            let bytes: usize = kvs.iter().map(size).sum();
            let target = self.member.requests.max_bytes;
            if bytes < target / 2 {
                self.rows = self.rows.saturating_mul(2);
            } else if bytes > target {
                self.rows = (self.rows / 2).max(1);
            }
        }
    }

    /// Approximate size of a row in a response.
    fn size(kv: &KeyValue) -> usize {
        kv.key.len() + kv.value.len() + 32
    }
}
