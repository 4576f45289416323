//! The limits on requests, in the order in which a request meets them.
//!
//! | | limit | counted by | beyond it | module |
//! |---|---|---|---|---|
//! | | *the listener asks [`NodePools::permit`]* | | | |
//! | 1 | a node's requests and watches | node | waits; a watch gets 429 | [`node_pools`] |
//! | | *authentication, then [`Limits::admit`]* | | | |
//! | 2 | CPU time | team | waits, then 429 | [`cpu_time`] |
//! | 3 | the memory of bodies | owner | 429, once it is authorized | [`pools`] |
//! | 4 | seats | priority level, flow | waits, then 429 | [`flow_control`] |
//! | | *authorization, then [`Limits::start`] or [`Limits::start_long_running`]* | | | |
//! | 5 | long-running requests; others that have no seat | owner | 429 | [`pools`] |
//! | 6 | large bodies that are processed | owner | waits | [`pools`] |
//! | | *the handler, once it knows what the request does* | | | |
//! | 7 | bytes written | object, owner | 429 | [`rewrites`] |
//! | 8 | long lists, reads of the past | owner | waits | [`pools`] |
//!
//! An [`Owner`] is a user, a namespace's service accounts, or the cluster itself; the first two are
//! teams. Limits 2 and 7 bound a rate, with a [`bucket`]. The others bound what is held at once.
//! Proxied requests and log searches count as long-running, and their handlers take that permit.
//! [`crate::access`] says which routes skip limits, and [`crate::peer`] has those on connections.

mod node_pools;
mod cpu_time;
mod congestion;
mod flow_control;
mod pools;
mod rewrites;
mod bucket;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http_body::Body as _;
use hyper::body::Incoming;
use tokio::time::{Instant, timeout_at};

use api::Status;
use api::limits::{LARGE_BODY_BYTES, REQUEST_TIMEOUT};
use streams::shares::Owner;

use self::cpu_time::CpuTime;
pub(crate) use self::cpu_time::Meter;
pub(crate) use self::flow_control::{FlowControl, InitialEvents, RequestDigest, Ticket, UserRules};
pub(crate) use self::node_pools::{NodePermit, NodePools};
pub(crate) use self::pools::{Permit, Pools, take, too_many_requests};
use self::rewrites::Rewrites;
use crate::access::Seat;
use crate::dispatch::AuthorizedRequest;
use crate::peer::Peer;
use crate::route::Past;
use crate::{body, options, respond};

/// The limits that all connections of a server share.
pub(crate) struct Limits {
    cpu_time: CpuTime,
    pub(crate) flow_control: FlowControl,
    pub(crate) pools: Pools,
    pub(crate) rewrites: Rewrites,
}

/// A request that [`Limits::admit`] has let through.
pub(crate) struct Admitted {
    pub(crate) deadline: Instant,
    /// The body and the permit for its memory. An error is reported after authorization.
    body: Result<(Bytes, Option<Permit>), Status>,
    has_seat: bool,
}

/// The permits that a request holds until its handler ends.
pub(crate) struct Held {
    _memory: Option<Permit>,
    _inflight: Option<Permit>,
}

impl Limits {
    pub(crate) fn new(has_flow_control: bool) -> Self {
        Self {
            cpu_time: CpuTime::new(),
            flow_control: FlowControl::new(has_flow_control),
            pools: Pools::new(),
            rewrites: Rewrites::default(),
        }
    }

    /// Measures the server's [`congestion`]. It never returns, and needs a task of its own.
    pub(crate) async fn probe_congestion(&self) {
        self.cpu_time.congestion.probe().await;
    }

    /// Admits an authenticated request, and reads its `body` if one is given. `meter` and `ticket`
    /// are for the response, also if the request is refused.
    pub(crate) async fn admit(
        &self,
        peer: &Peer,
        mut request: RequestDigest<'_>,
        seat: Seat,
        body: Option<&mut Incoming>,
        meter: &Meter,
        ticket: &mut Ticket,
    ) -> Result<Admitted, Status> {
        let RequestDigest { actor, verb, path, query, .. } = request;
        let timeout = options::timeout(query).unwrap_or(REQUEST_TIMEOUT);
        let wait_max = timeout / 4;
        let mut class = self.flow_control.classify(actor, &request.attributes, &peer.flow_rules);

        // CPU time. The team is charged from here on.
        if let Some(owner) = class.team(&request.attributes) {
            let (team, began) = self.cpu_time.admit(owner, wait_max).await?;
            meter.start(team, verb == "watch" || verb == "get" && query.flag("follow"), began);
        }

        let deadline = Instant::now() + timeout;
        let mut admitted = Admitted { deadline, body: Ok((Bytes::new(), None)), has_seat: false };
        if seat == Seat::Exempt {
            return Ok(admitted);
        }
        if seat == Seat::ByPath && request.attributes.path.is_none() {
            request.attributes.path = Some(path);
            class = self.flow_control.classify(actor, &request.attributes, &peer.flow_rules);
        }

        // The body comes before the seat. So a slow upload holds no seat, and no error goes to a
        // client that is still sending and may miss it.
        if let Some(body) = body
            && !body.is_end_stream()
        {
            let read = timeout_at(deadline, body::read(body, &self.pools, actor)).await;
            admitted.body = read.map_err(|_| Status::timeout(respond::TIMED_OUT))?;
        }

        self.flow_control.admit(&request, class, wait_max, ticket).await?;
        meter.received(admitted.body.as_ref().map_or(0, |(body, _)| body.len()));
        Ok(Admitted { has_seat: ticket.has_seat(), ..admitted })
    }

    /// Gives an authorized request its body, and returns the future of its `handler`.
    pub(crate) fn start<'a, T: 'a>(
        &'a self,
        mut request: Box<AuthorizedRequest>,
        admitted: Admitted,
        handler: impl FnOnce(Box<AuthorizedRequest>) -> BoxFuture<'a, T> + Send + 'a,
    ) -> Result<(BoxFuture<'a, T>, Held), Status> {
        let (body, memory) = admitted.body?;
        let inflight = if admitted.has_seat {
            None
        } else {
            Some(self.pools.inflight_permit(&request.actor, request.verb)?)
        };
        let held = Held { _memory: memory, _inflight: inflight };

        let bytes = match request.target.past {
            // A request for changes compares many versions of an object, which may be large.
            Some(Past::Changes) => LARGE_BODY_BYTES,
            _ if body.is_empty() => 0,
            _ => body::expanded_bytes(&request.headers, &body),
        };
        request.body = body;
        if bytes < LARGE_BODY_BYTES {
            return Ok((handler(request), held));
        }

        // `handler` itself may parse the body, so it is called only in the request's turn.
        let owner = Owner::of(&request.actor);
        let handling = async move { handler(request).await };
        let in_turns = async move { self.pools.run_large_request(&owner, bytes, handling).await };
        Ok((in_turns.boxed(), held))
    }

    /// Takes the permit of an authorized, long-running request. A node's watch needs none: it holds
    /// a permit of that node's own pools.
    pub(crate) fn start_long_running(
        &self,
        peer: &Peer,
        request: &AuthorizedRequest,
    ) -> Result<Option<Permit>, Status> {
        if peer.node().is_some() && request.verb == "watch" {
            return Ok(None);
        }
        Ok(Some(self.pools.long_running_permit(&request.actor)?))
    }
}
