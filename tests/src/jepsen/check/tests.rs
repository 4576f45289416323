//! Histories made by hand: good ones, and one of each kind that must be caught.
//!
//! A [`Story`] answers each request as a store should. A test then changes what was answered, told or
//! persisted into what a faulty one would have said.

use super::registers::{Action, Step, linearizable};
use super::replay::Replay;
use super::*;
use crate::jepsen::history::{
    Call, Compare, Event, Fault, Op, Outcome, Pair, Range, Replica, Reply, Request, Run, Txn,
    Watch, WatchResponse,
};

const SECOND: u64 = 1_000_000_000;

struct Story {
    history: History,
    now: Time,
}

fn key(name: &str) -> String {
    name.to_owned()
}

fn get(name: &str) -> Op {
    Op::Range(Range { key: key(name), ..Range::default() })
}

fn put(name: &str, value: &str) -> Op {
    Op::Put { key: key(name), value: value.to_owned(), lease: 0 }
}

fn delete(name: &str) -> Op {
    Op::Delete { key: key(name), end: String::new() }
}

fn all(ops: &[Op]) -> Txn {
    Txn { then: ops.to_vec(), ..Txn::default() }
}

fn found(name: &str, value: &str) -> Reply {
    let pair = Pair { key: key(name), value: value.to_owned(), ..Pair::default() };
    Reply::Range { pairs: vec![pair], count: 1 }
}

impl Story {
    fn new() -> Self {
        let mut history =
            History { run: Run { least_rate: 0, ..Run::default() }, ..History::default() };
        let (key, end) = ("\0".to_owned(), "\0".to_owned());
        let observer = Watch { key, end, start: 1, member: 1, ..Watch::default() };
        let created = WatchResponse { revision: 1, created: true, ..WatchResponse::default() };
        history.watches.push((observer, vec![created]));
        Self { history, now: 0 }
    }

    fn newest(&self) -> i64 {
        Replay::new(&self.history, &mut Verdict::default()).newest()
    }

    /// Persists events at the next revision, as observers hear of them.
    fn persist(&mut self, events: Vec<Event>) {
        if !events.is_empty() {
            self.now += 1;
            let heard = WatchResponse {
                at: self.now,
                revision: self.newest() + 1,
                events,
                ..WatchResponse::default()
            };
            self.history.watches[0].1.push(heard);
        }
    }

    /// What a store would answer now, and what it would persist.
    fn effect(&self, txn: &Txn) -> (Outcome, Vec<Event>) {
        let replay = Replay::new(&self.history, &mut Verdict::default());
        let base = replay.newest();
        let effect = replay.run(txn, base);
        let revision = base + i64::from(!effect.events.is_empty());
        let (succeeded, replies) = (effect.succeeded, effect.replies);
        (Outcome::Txn { revision, succeeded, replies }, effect.events)
    }

    fn call(&mut self, request: Request, outcome: Outcome) -> &mut Call {
        let (called, returned) = (self.now + 1, self.now + 10);
        self.now += 11;
        let call = Call { client: 1, member: 1, called, returned, request, outcome };
        self.history.calls.push(call);
        self.history.end = self.now;
        self.history.calls.last_mut().expect("it was pushed")
    }

    /// A request with the right answer.
    fn ask(&mut self, ops: &[Op]) -> &mut Call {
        self.guarded(all(ops))
    }

    fn guarded(&mut self, txn: Txn) -> &mut Call {
        let (outcome, events) = self.effect(&txn);
        self.now += 5;
        let called = self.now;
        self.persist(events);
        let call = self.call(Request::Txn(txn), outcome);
        call.called = called;
        call
    }

    /// A request without an answer, which is done so many times.
    fn unanswered(&mut self, ops: &[Op], times: usize) {
        let txn = all(ops);
        self.call(Request::Txn(txn.clone()), Outcome::Unknown("no answer in time".to_owned()));
        for _ in 0..times {
            let (_, events) = self.effect(&txn);
            self.persist(events);
        }
    }

    /// A watch that is told what this story holds up to now, one message for each revision.
    fn watch(&mut self, watch: Watch) -> &mut Vec<WatchResponse> {
        let told = self.history.watches[0].1.iter().filter(|heard| {
            heard.created || heard.events.iter().all(|event| event.pair.modified >= watch.start)
        });
        let told = told.cloned().map(|heard| WatchResponse { at: self.now, ..heard }).collect();
        self.history.watches.push((watch, told));
        &mut self.history.watches.last_mut().expect("it was pushed").1
    }

    fn guarantees(&self) -> Vec<&'static str> {
        let verdict = super::all(&self.history);
        verdict.violations.iter().map(|violation| violation.guarantee).collect()
    }

    #[track_caller]
    fn is_good(&self) {
        assert_eq!(super::all(&self.history), Verdict::default());
    }

    #[track_caller]
    fn breaks(&self, guarantee: &str) {
        let broken = self.guarantees();
        assert!(broken.contains(&guarantee), "{guarantee:?} is not among {broken:?}");
    }
}

/// Some of everything.
fn good() -> Story {
    let mut story = Story::new();
    story.ask(&[put("a", "1")]);
    story.ask(&[put("b", "1"), put("c", "1")]);
    story.ask(&[get("a"), get("b")]);
    story.guarded(Txn {
        compares: vec![Compare::Value { key: key("a"), value: key("2") }],
        then: vec![put("a", "3")],
        otherwise: vec![get("a")],
    });
    story.unanswered(&[put("a", "4")], 1);
    story.unanswered(&[put("a", "5")], 0);
    story.unanswered(&[delete("c")], 1);
    story.unanswered(&[delete("c"), put("d", "1")], 1);
    story.ask(&[Op::Delete { key: key("a"), end: key("c") }]);
    story.ask(&[get("a"), get("c")]);
    story.ask(&[put("a", "6"), get("a")]);
    story
}

#[test]
fn a_good_history_passes() {
    good().is_good();
}

#[test]
fn stale_reads_are_caught() {
    let mut story = good();
    let old = story.ask(&[get("a")]).outcome.clone();
    story.ask(&[put("a", "7")]);
    story.ask(&[get("a")]).outcome = old.clone();
    story.breaks("later requests see what earlier answers told");
    // From its own state a member may say so.
    let Request::Txn(txn) = &mut story.history.calls.last_mut().expect("there are some").request
    else {
        unreachable!("it is a read")
    };
    txn.then = vec![Op::Range(Range { key: key("a"), serializable: true, ..Range::default() })];
    story.is_good();
}

#[test]
fn lost_writes_are_caught() {
    let mut story = good();
    story.ask(&[put("a", "7")]);
    story.history.watches[0].1.pop();
    story.breaks("what was acknowledged or read stays");
    // Also when another one has taken its place.
    story.unanswered(&[put("b", "7")], 1);
    story.breaks("what was acknowledged or read stays");
}

#[test]
fn writes_that_nobody_asked_for_are_caught() {
    let guarantee = "only what was asked for is written, and once";
    let mut story = good();
    story.unanswered(&[put("a", "7")], 2);
    story.breaks(guarantee);
    let mut story = good();
    story.ask(&[put("a", "7")]).outcome = Outcome::Refused("too large".to_owned());
    story.breaks(guarantee);
}

#[test]
fn transactions_in_part_are_caught() {
    let mut story = good();
    story.ask(&[put("a", "7"), put("b", "7")]);
    story.history.watches[0].1.last_mut().expect("it was told").events.pop();
    story.breaks("what was acknowledged or read stays");
    let mut story = good();
    story.unanswered(&[put("a", "7"), put("b", "7")], 1);
    story.history.watches[0].1.last_mut().expect("it was told").events.pop();
    story.breaks("only what was asked for is written, and once");
}

#[test]
fn wrong_answers_are_caught() {
    let mut story = good();
    let call = story.ask(&[get("a")]);
    let Outcome::Txn { replies, .. } = &mut call.outcome else { unreachable!("it is a read") };
    replies[0] = found("a", "1");
    story.breaks("answers are the state at their revision");
}

#[test]
fn shared_and_missing_revisions_are_caught() {
    let mut story = good();
    let call = story.ask(&[put("a", "7")]).clone();
    story.history.calls.push(call);
    story.breaks("each write has a revision of its own");
    let mut story = good();
    story.history.watches[0].1.remove(3);
    story.breaks("revisions follow one another");
}

#[test]
fn reads_of_the_past_go_by_compactions() {
    let past = |revision| vec![Op::Range(Range { key: key("a"), revision, ..Range::default() })];
    let mut story = good();
    story.ask(&past(3));
    story.call(Request::Compact { revision: 4 }, Outcome::Done);
    story.ask(&past(4));
    let gone =
        Outcome::Refused("etcdserver: mvcc: required revision has been compacted".to_owned());
    story.ask(&past(3)).outcome = gone.clone();
    story.is_good();
    story.ask(&past(3));
    story.breaks("compacted history is gone");
    let mut story = good();
    story.ask(&past(3)).outcome = gone;
    story.breaks("history stays until it is compacted");
}

#[test]
fn members_that_differ_are_caught() {
    let mut story = good();
    let mut other = story.history.watches[0].clone();
    other.1.last_mut().expect("it was told").events[0].pair.value = key("8");
    story.history.watches.push(other);
    story.breaks("members agree on every revision");
    let mut story = good();
    let replica = Replica { member: 1, hash: 7, ..Replica::default() };
    story.history.replicas = vec![replica.clone(), Replica { member: 2, at: 5, ..replica.clone() }];
    story.is_good();
    story.history.replicas[1].hash = 8;
    story.breaks("members agree at the end");
}

#[test]
fn registers_are_judged_by_values_alone() {
    let (write, read) = (Action::Write, |value| Action::Read(Some(value)));
    let step = |called, returned, action| Step { called, returned, action };
    let good = [
        step(1, Some(4), write("1")),
        step(2, Some(3), Action::Read(None)),
        step(5, None, write("2")),
        step(6, Some(7), read("1")),
        step(8, Some(9), read("2")),
        step(10, Some(11), Action::Swap("2", "3")),
        step(12, None, Action::Swap("1", "4")),
        step(13, Some(14), read("3")),
    ];
    assert_eq!(linearizable(&good), Some(true));
    // The write without an answer happened, and may not be undone.
    let undone = [&good[..5], &[step(10, Some(11), read("1"))]].concat();
    assert_eq!(linearizable(&undone), Some(false));
    let stale = [step(1, Some(2), write("1")), step(3, Some(4), Action::Read(None))];
    assert_eq!(linearizable(&stale), Some(false));
    let twice = [
        step(1, Some(2), write("1")),
        step(3, Some(9), Action::Swap("1", "2")),
        step(4, Some(8), Action::Swap("1", "3")),
    ];
    assert_eq!(linearizable(&twice), Some(false));
}

/// Goal: the search says what trying every order says. Method: all small histories that a simple
/// generator makes, good and bad.
#[test]
fn the_search_agrees_with_trying_every_order() {
    use rand::{RngExt as _, SeedableRng as _};
    fn any_order(steps: &[Step<'_>], value: Option<&str>) -> bool {
        let first_end = steps.iter().filter_map(|step| step.returned).min();
        first_end.is_none_or(|end| {
            steps.iter().enumerate().filter(|(_, step)| step.called <= end).any(|(n, step)| {
                let next = match step.action {
                    Action::Read(read) => (read == value).then_some(value),
                    Action::Write(written) => Some(Some(written)),
                    Action::Swap(from, to) => (value == Some(from)).then_some(Some(to)),
                };
                let rest = [&steps[..n], &steps[n + 1..]].concat();
                next.is_some_and(|next| any_order(&rest, next))
            })
        })
    }
    let mut random = rand::rngs::StdRng::seed_from_u64(1);
    let (values, mut verdicts) = (["1", "2", "3"], [0, 0]);
    for _ in 0..3000 {
        let steps: Vec<Step<'_>> = (0..random.random_range(2..7))
            .map(|_| {
                let (from, to) =
                    (values[random.random_range(0..3)], values[random.random_range(0..3)]);
                let called = random.random_range(0..12);
                let action = match random.random_range(0..4) {
                    0 => Action::Write(to),
                    1 => Action::Swap(from, to),
                    _ => Action::Read(random.random_bool(0.8).then_some(from)),
                };
                let returned = Some(called + random.random_range(1..6));
                Step { called, returned: returned.filter(|_| random.random_bool(0.8)), action }
            })
            .collect();
        let expected = any_order(&steps, None);
        assert_eq!(linearizable(&steps), Some(expected), "{steps:?}");
        verdicts[usize::from(expected)] += 1;
    }
    assert!(verdicts.iter().all(|count| *count > 300), "{verdicts:?}");
}

/// A call as the checkers by value see it, whatever its revision.
fn valued(story: &mut Story, ops: &[Op], values: &[&str], time: std::ops::Range<u64>) {
    let replies = ops.iter().zip(values).map(|(op, value)| match op {
        Op::Range(range) if value.is_empty() => {
            let _ = range;
            Reply::Range { pairs: Vec::new(), count: 0 }
        }
        Op::Range(range) => found(&range.key, value),
        _ => Reply::Put,
    });
    let outcome = Outcome::Txn { revision: 2, succeeded: true, replies: replies.collect() };
    let call = story.call(Request::Txn(all(ops)), outcome);
    (call.called, call.returned) = (time.start, time.end);
}

#[test]
fn lists_that_form_a_cycle_are_caught() {
    let guarantee = "transactions are strictly serializable";
    let judge = |story: &Story| {
        let mut verdict = Verdict::default();
        lists::check(&story.history, &mut verdict);
        verdict.violations.iter().map(|violation| violation.guarantee).collect::<Vec<_>>()
    };
    let (a, b) = ("append/a", "append/b");
    let mut story = Story::new();
    valued(&mut story, &[put(a, "1"), get(b)], &["", ""], 1..5);
    valued(&mut story, &[put(b, "2"), get(a)], &["", "1"], 2..6);
    valued(&mut story, &[get(a), get(b)], &["1", "2"], 7..8);
    assert!(judge(&story).is_empty());
    // Each has not seen what the other has done.
    let mut story = Story::new();
    valued(&mut story, &[put(a, "1"), get(b)], &["", ""], 1..5);
    valued(&mut story, &[put(b, "2"), get(a)], &["", ""], 2..6);
    valued(&mut story, &[get(a), get(b)], &["1", "2"], 7..8);
    assert_eq!(judge(&story), [guarantee]);
    // A read that comes later shows less.
    let mut story = Story::new();
    valued(&mut story, &[put(a, "1")], &[""], 1..2);
    valued(&mut story, &[get(a)], &[""], 3..4);
    valued(&mut story, &[get(a)], &["1"], 5..6);
    assert_eq!(judge(&story), [guarantee]);
    // Two were appended to the same list.
    let mut story = Story::new();
    valued(&mut story, &[put(a, "1")], &[""], 1..9);
    valued(&mut story, &[put(a, "2")], &[""], 1..9);
    assert!(judge(&story).contains(&"lists only grow at their end"));
    // An element came twice, and one from nowhere.
    let mut story = Story::new();
    valued(&mut story, &[put(a, "1")], &[""], 1..2);
    valued(&mut story, &[get(a)], &["1 1 3"], 3..4);
    let broken = judge(&story);
    assert!(broken.contains(&"what is appended is there once"), "{broken:?}");
    assert!(broken.contains(&"only what was asked for is written, and once"), "{broken:?}");
}

#[test]
fn elements_that_vanish_are_caught() {
    let judge = |story: &Story| {
        let mut verdict = Verdict::default();
        sets::check(&story.history, &mut verdict);
        verdict.violations.iter().map(|violation| violation.guarantee).collect::<Vec<_>>()
    };
    let whole = Op::Range(Range { key: key("set/"), end: key("set0"), ..Range::default() });
    let mut story = Story::new();
    story.ask(&[put("set/1", "1")]);
    story.unanswered(&[put("set/2", "2")], 0);
    story.ask(std::slice::from_ref(&whole));
    story.unanswered(&[put("set/3", "3")], 1);
    let (refused, late) =
        (Outcome::Refused(key("learner")), Request::Txn(all(&[put("set/4", "4")])));
    story.call(late, refused);
    story.ask(std::slice::from_ref(&whole));
    story.is_good();
    let call = story.ask(std::slice::from_ref(&whole));
    let Outcome::Txn { replies, .. } = &mut call.outcome else { unreachable!("it is a read") };
    let Reply::Range { pairs, .. } = &mut replies[0] else { unreachable!("it is a read") };
    assert_eq!(pairs.pop().expect("there are two").key, "set/3");
    assert_eq!(judge(&story), ["what was acknowledged or read stays"]);
    story.history.calls.retain(|call| !format!("{:?}", call.request).contains("set/1"));
    assert!(judge(&story).contains(&"only what was asked for is written, and once"));
}

/// What a watch of everything from the second revision is told, and a guarantee that a change breaks.
#[track_caller]
fn misled(guarantee: &str, change: impl Fn(&mut Vec<WatchResponse>)) {
    let (first, end) = (key("a"), key("z"));
    let watch = Watch { id: 9, key: first, end, start: 2, ..Watch::default() };
    let mut story = good();
    let bookmark =
        WatchResponse { revision: story.newest(), at: story.now, ..WatchResponse::default() };
    let told = story.watch(watch);
    told.push(bookmark);
    let mut bad = told.clone();
    change(&mut bad);
    story.is_good();
    story.history.watches[1].1 = bad;
    story.breaks(guarantee);
}

#[test]
fn watches_that_mislead_are_caught() {
    let order = "events come once, whole and in order";
    misled("a watch is told everything", |told| drop(told.remove(3)));
    misled("a watch is told everything", |told| drop(told.remove(told.len() - 2)));
    misled(order, |told| told.insert(3, told[2].clone()));
    misled(order, |told| {
        // Two revisions in one message, the later one first.
        let early = told.remove(2);
        told[2].events.extend(early.events);
    });
    misled("a watch is told everything", |told| told.swap(2, 3));
    misled("a watch is told everything", |told| {
        // A revision of two changes comes in two messages.
        let nth = told.iter().position(|heard| heard.events.len() == 2).expect("there is one");
        let mut rest = told[nth].clone();
        told[nth].events.pop();
        rest.events.remove(0);
        told.insert(nth + 1, rest);
    });
    misled("bookmarks are true", |told| told.last_mut().expect("a bookmark").revision = 3);
    misled("a watch is told everything", |told| {
        let early = WatchResponse { revision: told[3].revision, ..told[told.len() - 1].clone() };
        told.insert(3, early);
    });
    misled("a watch begins with its creation", |told| drop(told.remove(0)));
}

#[test]
fn watches_begin_where_they_were_asked_to() {
    let everything = |start, called| Watch {
        id: 9,
        key: key("a"),
        end: key("z"),
        start,
        called,
        member: 1,
        ..Watch::default()
    };
    let mut story = good();
    let now = story.now + 1;
    story.watch(everything(0, now));
    story.breaks("a watch from now on is told what comes next");
    // A member that has not heard of it yet begins earlier.
    story.history.watches[1].0.member = 2;
    story.is_good();
    let mut story = good();
    let watch = Watch { previous: true, ..everything(2, 0) };
    story.watch(watch);
    story.breaks("previous values are those of the revision before");
    // Nobody has compacted.
    let mut story = good();
    let told = story.watch(everything(2, 0));
    told.truncate(1);
    told.push(WatchResponse {
        canceled: key("compacted"),
        compacted: 5,
        ..WatchResponse::default()
    });
    story.breaks("history stays until it is compacted");
}

/// A key on a lease of two seconds, refreshed after one, whose end is heard of after `lived`.
fn leased(lived: u64) -> Story {
    let mut story = Story::new();
    let given = Outcome::Lease { id: 7, ttl: 2 };
    story.call(Request::Grant { ttl: 2 }, given.clone());
    story.ask(&[Op::Put { key: key("a"), value: key("1"), lease: 7 }]);
    story.now = SECOND;
    story.call(Request::KeepAlive { lease: 7 }, given);
    story.now = lived;
    let pair = Pair { key: key("a"), modified: 3, ..Pair::default() };
    story.persist(vec![Event { delete: true, pair, previous: None }]);
    story.history.end = story.now;
    story
}

#[test]
fn leases_that_end_early_or_late_are_caught() {
    leased(3 * SECOND + 500).is_good();
    leased(3 * SECOND - 500).breaks("keys live as long as their lease");
    leased(30 * SECOND).breaks("leases end");
    // A fault may give a lease its time again.
    let mut story = leased(12 * SECOND);
    story.breaks("leases end");
    let fault = Fault { from: 2 * SECOND, to: 8 * SECOND, what: "pause".to_owned() };
    story.history.faults.push(fault);
    story.is_good();
    story.call(Request::KeepAlive { lease: 7 }, Outcome::Lease { id: 7, ttl: 2 });
    story.breaks("leases that ended do not come back");
    let mut story = leased(2 * SECOND);
    story.call(Request::Revoke { lease: 7 }, Outcome::Done).called = SECOND;
    story.is_good();
}

#[test]
fn writes_without_their_lock_are_caught() {
    let locked = || {
        let mut story = Story::new();
        story.ask(&[put("lock/0/a", "")]);
        story.ask(&[put("lock/0/b", "")]);
        story.ask(&[put("fenced/0", "lock/0/a 1")]);
        story
    };
    let mut story = locked();
    story.ask(&[delete("lock/0/a")]);
    story.ask(&[put("fenced/0", "lock/0/b 2")]);
    story.is_good();
    let mut story = locked();
    story.ask(&[put("fenced/0", "lock/0/b 2")]);
    story.breaks("who writes under a lock holds it");
    let mut story = locked();
    story.ask(&[put("fenced/0", "lock/0/a 1")]);
    story.breaks("no write under a lock is lost");
}

#[test]
fn a_quiet_or_broken_off_run_has_no_verdict() {
    let mut story = good();
    story.history.end = 60 * SECOND;
    story.is_good();
    story.history.run.least_rate = 1;
    assert_eq!(super::all(&story.history).inconclusive.len(), 1);
    story.history.end = 0;
    assert_eq!(super::all(&story.history).inconclusive, ["the file ends before the run did"]);
}
