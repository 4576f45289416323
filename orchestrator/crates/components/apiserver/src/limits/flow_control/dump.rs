//! The tables below `/debug/api_priority_and_fairness/`, with the columns of kube-apiserver.

use std::time::Duration;

use http::{Response, StatusCode};
use jiff::Timestamp;

use super::FlowControl;
use super::config::Config;
use super::level::{Entry, State};
use super::queue_set::{ESTIMATED_SECONDS, Queue, Rejection};
use super::report::SchemaMetrics;
use super::spec::Policy;
use crate::respond::{self, Body};
use crate::route::{DUMP_PREFIX, Query, Route, Target, route};

const LEVELS: &str = "PriorityLevelName ActiveQueues IsIdle IsQuiescing WaitingRequests \
    ExecutingRequests DispatchedRequests RejectedRequests TimedoutRequests CancelledRequests";
const QUEUES: &str = "PriorityLevelName Index PendingRequests ExecutingRequests SeatsInUse \
    NextDispatchR InitialSeatsSum MaxSeatsSum TotalWorkSum";
/// `FlowDistingsher` is spelled as upstream.
const REQUESTS: &str = "PriorityLevelName FlowSchemaName QueueIndex RequestIndexInQueue \
    FlowDistingsher ArriveTime InitialSeats FinalSeats AdditionalLatency StartTime";
const DETAILS: &str = "UserName Verb APIPath Namespace Name APIVersion Resource SubResource";
/// A level may have millions of queues. From this index on only the active ones are listed.
const IDLE_QUEUES_MAX: usize = 1024;
/// A longer cell does not widen its column.
const WIDTH_MAX: usize = 128;

type Row = Vec<String>;

macro_rules! row {
    ($($cell:expr),*) => { vec![$($cell.to_string()),*] };
}

impl FlowControl {
    /// The table at this path, if there is one.
    pub(crate) fn dump(&self, path: &str, query: &Query) -> Option<Response<Body>> {
        if !self.is_enabled {
            return None;
        }
        let name = path.strip_prefix(DUMP_PREFIX)?;

        let config = self.config.read();
        let table = |head: &str, rows: &dyn Fn(&str, &State) -> Vec<Row>| {
            let mut table = vec![Row::from_iter(head.split(' ').map(str::to_owned))];
            table.extend(config.levels.iter().flat_map(|(name, level)| rows(name, &level.state())));
            base::table::render_separated(table, ", ", WIDTH_MAX)
        };
        let text = match name {
            "dump_priority_levels" => {
                table(LEVELS, &|name, state| vec![level(&config, name, state)])
            }
            "dump_queues" => table(QUEUES, &queues),
            "dump_requests" if query.get("includeRequestDetails").is_some() => {
                table(&format!("{REQUESTS} {DETAILS}"), &|name, state| {
                    requests(name, state, details)
                })
            }
            "dump_requests" => {
                table(REQUESTS, &|name, state| requests(name, state, |_| Row::new()))
            }
            _ => return None,
        };
        Some(respond::bytes(StatusCode::OK, "text/plain; charset=utf-8", text))
    }
}

/// A level's row in `dump_priority_levels`.
fn level(config: &Config, name: &str, state: &State) -> Row {
    let total = |count: fn(&SchemaMetrics) -> u64| {
        let schemas = config.schemas.iter().filter(|schema| schema.spec.level() == name);
        schemas.map(|schema| count(&schema.metrics)).sum::<u64>()
    };
    let lengths = state.queue_set.queues().values().map(|queue| queue.waiting.len());
    let all = state.queue_set.requests().len();
    let waiting = lengths.clone().sum::<usize>();

    row![
        name,
        lengths.filter(|length| *length > 0).count(),
        all == 0,
        state.is_quiescing,
        waiting,
        all - waiting,
        total(|metrics| metrics.dispatched.get()),
        total(SchemaMetrics::all_rejected),
        total(|metrics| metrics.rejected[Rejection::TimeOut as usize].get()),
        total(|metrics| metrics.rejected[Rejection::Cancelled as usize].get())
    ]
}

/// A level's rows in `dump_queues`.
fn queues(level: &str, state: &State) -> Vec<Row> {
    let count = match state.queue_set.policy {
        Policy::Queue(queuing) => queuing.queues.min(IDLE_QUEUES_MAX),
        Policy::Exempt | Policy::Reject => 0,
    };
    let active = state.queue_set.queues();
    let idle = Queue::default();

    let rows = (0..count).chain(active.range(count..).map(|(index, _)| *index)).map(|index| {
        let queue = active.get(&index).unwrap_or(&idle);
        let waiting = queue.waiting.len();
        let seats = queue.seats_waiting;
        let [start, work] = [queue.virtual_start, seats as f64 * ESTIMATED_SECONDS]
            .map(|seat_seconds| format!("{seat_seconds:.8}ss"));
        row![level, index, waiting, queue.executing, queue.seats_in_use, start, seats, seats, work]
    });
    rows.collect()
}

/// A level's rows in `dump_requests`. `more` gives the further columns of a request.
fn requests(level: &str, state: &State, more: fn(&Entry) -> Row) -> Vec<Row> {
    let set = &state.queue_set;
    let now = Timestamp::now();
    let time = |at: f64| (now - Duration::from_secs_f64(set.now() - at)).to_string();
    let index =
        |index: Option<usize>| index.map_or_else(|| "-1".to_owned(), |index| index.to_string());

    let rows = set.requests().iter().map(|(id, request)| {
        let position =
            request.queue.and_then(|at| set.queues()[&at].waiting.binary_search(id).ok());
        let row = row![
            level,
            request.payload.schema.name,
            index(request.queue),
            index(position),
            request.payload.distinguisher.as_ref().unwrap_or(&request.payload.actor.user),
            time(request.arrived),
            request.seats,
            0,
            "0s",
            request.started.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), time)
        ];
        [row, more(&request.payload)].concat()
    });
    rows.collect()
}

/// The columns that `includeRequestDetails` adds.
fn details(Entry { actor, verb, path, .. }: &Entry) -> Row {
    let target = if let Route::Resource(target) = route(path) { target } else { Target::default() };
    let version = format!("{}/{}", target.group, target.version);
    let version = version.trim_start_matches('/');
    let [namespace, name, subresource] =
        [target.namespace, target.name, target.subresource].map(Option::unwrap_or_default);
    row![actor.user, verb, path, namespace, name, version, target.resource, subresource]
}
