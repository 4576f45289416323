//! Tests of flow control without a server.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use http::Response;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};

use super::borrowing::{Bounds, Claim, allocate};
use super::objects::{AUTOUPDATE, Write, defaults, upkeep};
use super::pacer::{Pacer, STARTED_MAX};
use super::queue_set::{QueueSet, Rejection, deal};
use super::retry_after::RetryAfter;
use super::spec::{Policy, Queuing};
use super::*;
use api::user::{AUTHENTICATED, MASTERS, NODES};

fn queuing(queues: usize, hand_size: usize, queue_length_limit: usize) -> Queuing {
    Queuing { queues, hand_size, queue_length_limit }
}

fn flow(hash: u64) -> Flow {
    Flow { hash, is_capped: false }
}

fn pods(verb: &str) -> Attributes<'_> {
    Attributes { verb, resource: "pods", namespace: "a", ..Attributes::default() }
}

fn lease(verb: &str) -> Attributes<'_> {
    Attributes { group: "coordination.k8s.io", resource: "leases", name: "l", ..pods(verb) }
}

async fn admit(control: &FlowControl, group: &str, attributes: Attributes<'static>) -> Ticket {
    let (actor, query) = (&Arc::new(Actor::new("user", &[group])), &Query::default());
    let (verb, timeout) = (attributes.verb, Duration::from_secs(240));
    let class = control.classify(actor, &attributes, &Memo::default());
    let request = &RequestDigest { actor, attributes, verb, path: "/", query };
    let mut ticket = Ticket::default();
    tokio::task::unconstrained(control.admit(request, class, timeout / 4, &mut ticket))
        .await
        .expect("admitted");
    ticket
}

fn seats(control: &FlowControl, level: &str) -> usize {
    control.config.read().levels[level]
        .state()
        .queue_set
        .requests()
        .values()
        .map(|request| request.seats)
        .sum()
}

#[test]
fn the_default_schemas_classify_as_upstream() {
    let control = FlowControl::new(true);
    let (node, jane) = (Actor::new("system:node:n", &[NODES]), Actor::system("jane"));
    let controller = Actor::component("job-controller");
    let app = Actor::new("system:serviceaccount:kube-system2:app", &["system:serviceaccounts"]);
    let path = |path| Attributes { verb: "get", path: Some(path), ..Attributes::default() };
    let nodes =
        |subresource| Attributes { resource: "nodes", subresource, namespace: "", ..pods("get") };
    for (actor, request, name, flow) in [
        (&Actor::new("root", &[NODES, MASTERS]), lease("update"), "exempt", ""),
        (&node, lease("update"), "system-node-high", "system:node:n"),
        (&node, nodes("status"), "system-node-high", "system:node:n"),
        (&node, nodes("proxy"), "system-nodes", "system:node:n"),
        (&node, Attributes { namespace: "", ..lease("list") }, "system-nodes", "system:node:n"),
        (&controller, lease("update"), "system-leader-election", controller.user.as_str()),
        (&controller, lease("delete"), "kube-system-service-accounts", "a"),
        (&Actor::component("kube-scheduler"), pods("list"), "kube-scheduler", "a"),
        (&app, lease("update"), "service-accounts", app.user.as_str()),
        (&jane, path("/livez/ping"), "probes", ""),
        (&jane, path("/livezz"), "global-default", "jane"),
        (&Actor::new("groupless", &[]), pods("get"), "catch-all", "groupless"),
    ] {
        let class = control.classify(&Arc::new(actor.clone()), &request, &Memo::default());
        let schema = class.schema.expect("enabled");
        let found = (schema.name.as_str(), schema.spec.distinguisher(actor, &request));
        assert_eq!(found, (name, flow), "{request:?}");
    }
    let bounds = control.config.read().levels["node-high"].state().claim.bounds;
    assert_eq!(bounds, Bounds { nominal: 98, lower: 73, upper: 698 });
}

#[test]
fn a_change_of_the_schemas_applies_to_a_connections_next_request() {
    let control = FlowControl::new(true);
    let jane = Arc::new(Actor::system("jane"));
    let known = Memo::default();
    let schema = || control.classify(&jane, &pods("get"), &known).schema.expect("enabled");
    assert_eq!(schema().name, "global-default");

    let [levels, schemas] = defaults();
    let others = schemas.iter().filter(|schema| schema.name() != "global-default");
    control.update(&levels, &Vec::from_iter(others.cloned()));
    assert_eq!(schema().name, "catch-all");
}

#[test]
fn every_hand_of_distinct_queues_is_dealt() {
    let hands = BTreeSet::from_iter((0..6 * 5 * 4).map(|flow| deal(flow, queuing(6, 3, 1))));
    assert_eq!(hands.len(), 20);
    assert!(hands.iter().all(|hand| hand.is_sorted_by(|a, b| a < b) && hand[2] < 6));
}

#[test]
fn a_flood_fills_only_its_hand_and_is_overtaken() {
    let mut set = QueueSet::new(Policy::Queue(queuing(8, 2, 5)), 0);
    assert_eq!(std::iter::from_fn(|| set.add(flow(0), 1, "flood").ok()).count(), 10);
    assert_eq!(set.add(flow(0), 1, "flood"), Err(Rejection::QueueFull));
    set.add(flow(7), 1, "other").expect("one of its queues is its own");
    set.limit = 3;
    let started = Vec::from_iter(std::iter::from_fn(|| set.dispatch().copied()));
    assert_eq!(started, ["flood", "flood", "other"]);
}

#[tokio::test]
async fn hanging_requests_of_a_teams_many_accounts_leave_seats_to_other_teams() {
    let (control, query) = (FlowControl::new(true), Query::default());
    let start = |namespace: &str, nth: usize| {
        let name = api::user::of_account(namespace, &format!("a{nth}"));
        let actor = &Arc::new(Actor::new(&name, &["system:serviceaccounts"]));
        let (attributes, mut ticket) = (pods("get"), Ticket::default());
        let class = control.classify(actor, &attributes, &Memo::default());
        let request = &RequestDigest { actor, attributes, verb: "get", path: "/", query: &query };
        let admitting = control.admit(request, class, Duration::from_secs(15), &mut ticket);
        tokio::task::unconstrained(admitting).now_or_never()?.expect("admitted");
        Some(ticket)
    };
    let limit = 40;
    control.config.read().levels["workload-low"].state().queue_set.limit = limit;
    for _ in 0..2 {
        let careless = Vec::from_iter((0..limit).map_while(|nth| start("careless", nth)));
        assert_eq!(careless.len(), 30);
        assert!(start("other", 0).is_some());
    }
}

#[test]
fn flows_get_equal_time_and_a_late_one_no_credit() {
    let mut set = QueueSet::new(Policy::Queue(queuing(2, 1, 1000)), 0);
    let serve = |set: &mut QueueSet<f64>, seconds: f64| {
        let (end, mut slow) = (set.now() + seconds, 0.0);
        while set.now() < end {
            let duration = *set.dispatch().expect("a backlog");
            let running = set.requests().iter().find(|(_, request)| request.started.is_some());
            let id = *running.expect("just started").0;
            set.advance(set.now() + duration);
            set.remove(id);
            slow += if duration > 1.0 { duration } else { 0.0 };
        }
        slow
    };
    assert!((0..100).all(|_| set.add(flow(0), 1, 5.0).is_ok()));
    set.limit = 1;
    serve(&mut set, 100.0);
    assert!((0..100).all(|_| set.add(flow(1), 1, 1.0).is_ok()));
    let slow = serve(&mut set, 100.0);
    assert!((45.0..=55.0).contains(&slow), "{slow}");
}

#[test]
fn a_request_with_room_starts_at_once_but_overtakes_none() {
    let mut set = QueueSet::new(Policy::Queue(queuing(8, 2, 5)), 3);
    let started = [1, 3, 1].map(|seats| {
        let id = set.add(flow(0), seats, ()).expect("the queues have room");
        set.requests()[&id].started.is_some()
    });
    assert_eq!(started, [true, false, false]);
}

#[test]
fn a_level_without_queues_rejects_unless_it_is_exempt() {
    let mut set = QueueSet::new(Policy::Reject, 2);
    set.add(flow(0), 3, ()).expect("a wide request executes alone");
    assert_eq!(set.add(flow(0), 1, ()), Err(Rejection::ConcurrencyLimit));
    set.policy = Policy::Exempt;
    assert!(set.add(flow(0), 1, ()).is_ok());
}

/// Goal: the running sums agree with the requests, also while the configuration changes.
#[test]
fn seats_are_neither_lost_nor_overbooked() {
    let mut seed = 7_usize;
    let mut below = |bound: usize| {
        seed = seed * 48_271 % 0x7fff_ffff;
        seed % bound
    };
    let mut set = QueueSet::new(Policy::Reject, 8);
    for step in 0..3000 {
        set.advance(f64::from(step));
        match below(20) {
            0 => set.policy = Policy::Reject,
            1..4 => set.policy = Policy::Queue(queuing(2 + below(5), 2, 3)),
            4..13 => _ = set.add(flow(below(100) as u64), 1 + below(3), ()),
            _ => _ = set.requests().keys().nth(below(8)).copied().map(|id| set.remove(id)),
        }
        while set.dispatch().is_some() {}
        let sum = |is_started: bool, queue: Option<usize>| -> usize {
            let all =
                set.requests().values().filter(|request| request.started.is_some() == is_started);
            all.filter(|request| queue.is_none() || request.queue == queue)
                .map(|request| request.seats)
                .sum()
        };
        assert!(sum(true, None) <= 8 && (sum(false, None) == 0 || sum(true, None) > 8 - 3));
        for (&index, queue) in set.queues() {
            let expected = (sum(true, Some(index)), sum(false, Some(index)));
            assert!((queue.seats_in_use, queue.seats_waiting) == expected && expected != (0, 0));
        }
    }
}

#[test]
fn idle_seats_are_lent_and_taken_back() {
    let limits = |upper, [lender, borrower, exempt]: [usize; 3]| {
        let bounds = Bounds { nominal: 50, lower: 20, upper };
        let claim = |peak| Claim { bounds, is_exempt: false, peak, smoothed: peak as f64 };
        let exempt = Claim { is_exempt: true, peak: exempt, ..Claim::default() };
        allocate(&[claim(lender), claim(borrower), exempt])
    };
    assert_eq!(limits(150, [0, 0, 0]), [50, 50, 0]);
    assert_eq!(limits(150, [0, 900, 0]), [20, 80, 0]);
    assert_eq!(limits(60, [0, 900, 0]), [40, 60, 0]);
    assert_eq!(limits(150, [50, 900, 0]), [50, 50, 0]);
    assert_eq!(limits(150, [50, 900, 30]), [35, 35, 30]);
    assert_eq!(limits(150, [50, 900, 5000]), [20, 20, 5000]);
}

#[test]
fn retry_after_grows_with_a_flood_and_ends_with_it() {
    let mut retry = RetryAfter::new();
    let mut delays = Vec::from_iter((0..1000).map(|nth| retry.reject(f64::from(nth) / 10.0)));
    delays.dedup();
    assert_eq!(delays, [1, 2, 4, 8, 16, 32]);
    assert_eq!(retry.reject(200.0), 1);
}

#[test]
fn upkeep_restores_only_what_the_server_owns() {
    let [levels, _] = defaults();
    let level = |name| objects::find(&levels, name).expect("a default").clone();
    let edited = |name, autoupdate| {
        let mut object = level(name);
        let side = if name == "exempt" { name } else { "limited" };
        object.set(&format!("/spec/{side}/lendablePercent"), 7);
        object.set("/metadata/generation", 2);
        object.set_annotation(AUTOUPDATE, autoupdate);
        object
    };
    let restored = |name| {
        let mut object = level(name);
        object.set("/metadata/generation", 2);
        [Write::Update(object)]
    };
    let plan = |name, autoupdate| upkeep(&[edited(name, autoupdate)], &[level(name)]);
    assert_eq!(upkeep(&levels, &levels), []);
    assert_eq!(upkeep(&[], &[level("system")]), [Write::Create(level("system"))]);
    assert_eq!(plan("system", "true"), restored("system"));
    assert_eq!(plan("system", "false"), []);
    assert_eq!(plan("system", ""), [Write::Update(edited("system", "false"))]);
    assert_eq!(plan("catch-all", "false"), restored("catch-all"));
    assert_eq!(plan("exempt", "true"), []);
    let former: [Object; 2] = [level("system"), edited("node-high", "false")];
    assert_eq!(upkeep(&former, &[]), [Write::Delete(level("system"))]);
}

#[tokio::test]
async fn floods_of_users_and_masters_hold_back_no_lease() {
    let (control, mut held) = (FlowControl::new(true), Vec::new());
    let at_once = |group, request| admit(&control, group, request).now_or_never();
    for _ in 0..STARTED_MAX {
        held.push(admit(&control, MASTERS, pods("create")).await);
    }
    held.extend(std::iter::from_fn(|| at_once(AUTHENTICATED, pods("create"))));
    control.config.write().end_period();
    assert!(at_once(MASTERS, pods("get")).is_none());
    assert!(at_once(NODES, lease("update")).is_some());
    assert!(at_once(MASTERS, lease("update")).is_some());
    let queued = admit(&control, AUTHENTICATED, pods("get"));
    drop(tokio::join!(biased; queued, async { drop(held) }));
    assert_eq!((seats(&control, "exempt"), seats(&control, "global-default")), (0, 0));
}

/// Goal: a task of ten steps waits for a small part of a flood that came before it.
#[tokio::test]
async fn a_flood_stays_out_of_the_run_queue() {
    let work = async || {
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
    };
    let (shared, mut flood) =
        (Arc::new((Pacer::new(4), AtomicUsize::new(0))), tokio::task::JoinSet::new());
    for shared in std::iter::repeat_n(Arc::clone(&shared), 500) {
        flood.spawn(async move {
            let _started = shared.0.start().await;
            shared.1.fetch_add(1, Relaxed);
            work().await;
        });
    }
    let started = tokio::spawn(async move {
        work().await;
        shared.1.load(Relaxed)
    });
    assert!(started.await.expect("no panic") < 50);
    flood.join_all().await;
}

#[tokio::test]
async fn a_watch_has_seats_by_its_size_until_it_has_started_or_stalls() {
    let control = FlowControl::new(true);
    let open = async |verb| {
        let frames = stream::iter([Ok(Frame::data(Bytes::from(vec![0; 250_000])))]);
        let body = StreamBody::new(frames.chain(stream::pending())).boxed_unsync();
        admit(&control, NODES, pods(verb)).await.finish(Response::new(body)).into_body()
    };
    for (verb, before, after) in [("list", 1, 1), ("watch", 1, 0), ("watch", 3, 0)] {
        let mut body = open(verb).await;
        assert_eq!(seats(&control, "system"), before);
        while body.frame().now_or_never().is_some() {}
        assert_eq!(seats(&control, "system"), after);
    }
    let _unread = open("watch").await;
    let level = Arc::clone(&control.config.read().levels["system"]);
    let mut state = level.state();
    state.queue_set.advance(1e6);
    state.reclaim_stalled();
    assert!(state.queue_set.requests().is_empty());
}

#[tokio::test]
async fn a_watch_keeps_its_seat_while_its_initial_list_yields() {
    let (control, initial) = (FlowControl::new(true), Arc::new(()));
    let frames = stream::pending::<std::io::Result<Frame<Bytes>>>();
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    response.extensions_mut().insert(InitialEvents(Arc::downgrade(&initial)));
    let mut body = admit(&control, NODES, pods("watch")).await.finish(response).into_body();
    let mut poll = || (body.frame().now_or_never().is_none(), seats(&control, "system"));
    assert_eq!(poll(), (true, 1));
    drop(initial);
    assert_eq!(poll(), (true, 0));
}
