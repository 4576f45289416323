//! The called side of a link: serves its requests as the gRPC service does.

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use proto::peer::peer_server::Peer as _;
use proto::peer::{self as pb, frame::Body, link_request::Call, link_response::Reply};
use store_raft::{AppendEntries, Requester};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::super::{PeerService, convert};
use super::caller::WINDOW_APPENDS;
use super::frames::{Flush, FrameWriter};
use super::unary;

/// Requests of one link that are served at a time. A member makes a few; more remain only from
/// callers that have given up while this member hangs.
const REQUESTS_MAX: usize = 1024;

/// Calls for clients that are served at a time, most of them renewals of leases. More are refused.
const UNARY_CALLS_MAX: usize = 16_384;

/// The requests of one link.
pub(super) struct Callee<'a> {
    service: &'a PeerService,
    peer: u64,
    writer: &'a FrameWriter,
    /// The requests in progress, which the link's task polls. Each sends its responses and ends.
    pub(super) requests: FuturesUnordered<BoxFuture<'a, ()>>,
    /// The same for the calls that are not Raft's.
    pub(super) unary_calls: FuturesUnordered<BoxFuture<'a, ()>>,
    /// The id of the newest stream of entries, and its queue until the leader ends it.
    stream_id: u64,
    stream: Option<mpsc::Sender<AppendEntries>>,
}

impl<'a> Callee<'a> {
    pub(super) fn new(service: &'a PeerService, peer: u64, writer: &'a FrameWriter) -> Self {
        Self {
            service,
            peer,
            writer,
            requests: FuturesUnordered::new(),
            unary_calls: FuturesUnordered::new(),
            stream_id: 0,
            stream: None,
        }
    }

    /// Begins to serve a request. An error closes the link.
    pub(super) fn accept(&mut self, id: u64, call: Call) -> io::Result<()> {
        if self.requests.len() >= REQUESTS_MAX {
            return Err(io::Error::other("too many of its requests are unanswered"));
        }

        let service = self.service;
        match call {
            Call::Replicate(append) => self.replicate(id, append)?,
            Call::End(_) if id == self.stream_id => self.stream = None,
            // A newer stream has replaced the one that ends.
            Call::End(_) => {}
            Call::Append(body) => self.serve(id, service.append(Request::new(body)), Reply::Append),
            Call::Vote(body) => self.serve(id, service.vote(Request::new(body)), Reply::Vote),
            Call::PreVote(body) => {
                self.serve(id, service.pre_vote(Request::new(body)), Reply::Vote)
            }
            Call::Propose(body) => {
                self.serve(id, service.propose(Request::new(body)), Reply::Propose)
            }
            Call::TransferLeader(body) => {
                self.serve(id, service.transfer_leader(Request::new(body)), Reply::TransferLeader);
            }
            Call::ReadIndex(term) => {
                let index = service.0.raft.read_index_for(Requester { member: self.peer, term });
                let response =
                    index.map(|index| Ok(Response::new(pb::ReadIndexResponse { index })));
                self.serve(id, response, Reply::ReadIndex);
            }
            Call::Unary(_) if self.unary_calls.len() >= UNARY_CALLS_MAX => {
                respond(self.writer, id, Reply::Error("it is too busy".to_owned()), Flush::Now);
            }
            Call::Unary(request) => {
                let writer = self.writer;
                let reply = unary::serve(PeerService(Arc::clone(&service.0)), request);
                let responded = reply.map(move |reply| respond(writer, id, reply, Flush::Now));
                self.unary_calls.push(Box::pin(responded));
            }
        }
        Ok(())
    }

    /// Adds a unary call to the requests in progress.
    fn serve<T: 'a>(
        &self,
        id: u64,
        call: impl Future<Output = Result<Response<T>, Status>> + Send + 'a,
        wrap: fn(T) -> Reply,
    ) {
        let writer = self.writer;
        let reply = call.map_ok_or_else(
            |status| Reply::Error(status.message().to_owned()),
            move |response| wrap(response.into_inner()),
        );
        self.requests.push(Box::pin(reply.map(move |reply| {
            // The proposer learns of its success by applying the entry.
            let is_taken = reply == Reply::Propose(pb::ProposeResponse { refused: false });
            respond(writer, id, reply, if is_taken { Flush::Deferred } else { Flush::Now });
        })));
    }

    /// Queues an append for Raft. A higher `id` opens a new stream in place of the current one.
    fn replicate(&mut self, id: u64, append: pb::AppendRequest) -> io::Result<()> {
        let append = convert::read_append(append).map_err(io::Error::other)?;
        if id > self.stream_id {
            self.open_stream(id)?;
        }

        let stream = if id == self.stream_id { self.stream.as_ref() } else { None };
        match stream.map(|stream| stream.try_send(append)) {
            Some(Err(mpsc::error::TrySendError::Full(_))) => {
                return Err(io::Error::other("the peer exceeded the flow control window"));
            }
            // A stream that Raft has ended says so after its last reply.
            Some(_) => {}
            None => end_stream(self.writer, id),
        }
        Ok(())
    }

    fn open_stream(&mut self, id: u64) -> io::Result<()> {
        let raft = self.service.0.raft.peer_handler().map_err(io::Error::other)?;
        let (stream, appends) = mpsc::channel(WINDOW_APPENDS);
        self.stream_id = id;
        self.stream = Some(stream);

        let mut replies = raft.replicate(ReceiverStream::new(appends).boxed());
        let writer = self.writer;
        self.requests.push(Box::pin(async move {
            let mut last = None;
            while let Some(Ok(reply)) = replies.next().await {
                // The reply to a mere commit index tells the leader nothing new.
                let is_new = last.replace(reply) != Some(reply);
                let flush = if is_new { Flush::Now } else { Flush::Deferred };
                respond(writer, id, Reply::Append(convert::appended(reply)), flush);
            }
            end_stream(writer, id);
        }));
        Ok(())
    }
}

fn end_stream(writer: &FrameWriter, id: u64) {
    respond(writer, id, Reply::Error("the stream has ended".to_owned()), Flush::Now);
}

fn respond(writer: &FrameWriter, id: u64, reply: Reply, flush: Flush) {
    writer.send(id, Body::Response(pb::LinkResponse { reply: Some(reply) }), flush);
}
