//! The outbox and both protocols against stand-ins that answer as real sinks do, without a clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::archive::{Line, Output, Source, StreamId};
use crate::sink::answer::{Answer, Cause};
use crate::sink::outbox::Outbox;
use crate::sink::record::{Fields, Record, day_of};
use crate::sink::{bulk, otlp};

const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);
const TURN_LINES: usize = 20;
const ROUNDS: usize = 150;

/// The status, type and reason of an item of the bulk API.
type ItemError = (u16, &'static str, &'static str);
const ILLEGAL: &str = "illegal_argument_exception";
const SHARD_LIMIT: ItemError = (400, ILLEGAL, "Validation Failed: 1: this action would add [2]");
const READ_ONLY: ItemError = (403, "cluster_block_exception", "FORBIDDEN/8/index write (api)");
const MAPPING: ItemError = (400, "mapper_parsing_exception", "failed to parse: no write index");
const OF_WHOLE_INDEX: [ItemError; 11] = [
    SHARD_LIMIT,
    READ_ONLY,
    MAPPING,
    (400, ILLEGAL, "no write index is defined for alias [logs]"),
    (400, ILLEGAL, "pipeline with id [gone] does not exist"),
    (400, ILLEGAL, "words of a later release"),
    (400, "index_closed_exception", "closed"),
    (404, "index_not_found_exception", "no such index"),
    (429, "cluster_block_exception", "disk usage exceeded flood-stage watermark"),
    (500, "illegal_state_exception", "There are no ingest nodes in this cluster"),
    (503, "unavailable_shards_exception", "primary shard is not active"),
];

/// A node with its queue in memory.
struct Node {
    outbox: Outbox,
    queue: BTreeMap<StreamId, Vec<Record>>,
    written: u64,
    now: Instant,
    stored: Vec<Record>,
    dropped: usize,
    drop_note: String,
}

fn record(pod: u8, source: Source, position: u64, text: &str) -> Record {
    let age = SignedDuration::from_hours(if text == "old" { 72 } else { 0 });
    let (time, text) = (NOW - age, text.to_owned());
    let line = Line { position, time, output: Output::Stdout, level: None, text };
    let id = format!("{pod:024x}").parse().unwrap();
    Record::all(id, &Arc::new(source), position, vec![line]).remove(0)
}

impl Node {
    fn new() -> Self {
        let (outbox, queue, now) = (Outbox::new(), BTreeMap::new(), Instant::now());
        Self { outbox, queue, written: 0, now, stored: vec![], dropped: 0, drop_note: "".into() }
    }

    fn write(&mut self, pod: u8, text: &str, count: usize) -> &mut Self {
        for _ in 0..count {
            let source = Source { pod: format!("pod-{pod}"), ..Source::default() };
            let record = record(pod, source, self.written, text);
            self.queue.entry(record.stream).or_default().push(record);
            self.written += 1;
        }
        self
    }

    /// Ships for many rounds. Returns how many lines are stored and dropped, and streams held.
    fn ship(&mut self, mut sink: impl FnMut(&[Record]) -> Answer) -> [usize; 3] {
        for _ in 0..ROUNDS {
            self.now += Duration::from_secs(15);
            self.attempt(None, &mut sink);
            self.attempt(self.outbox.due(self.now), &mut sink);
        }
        let ids = BTreeSet::from_iter(self.stored.iter().map(Record::id));
        assert_eq!(ids.len(), self.stored.len(), "a line was stored twice");
        [self.stored.len(), self.dropped, self.outbox.held().len()]
    }

    fn attempt(&mut self, held: Option<StreamId>, sink: &mut dyn FnMut(&[Record]) -> Answer) {
        let others = self.queue.keys().copied().filter(|id| self.outbox.held().all(|it| it != *id));
        let ids = held.map_or_else(|| others.collect(), |id| vec![id]);
        let records = ids.iter().flat_map(|id| self.queue[id].iter().take(TURN_LINES)).cloned();
        let mut attempt = self.outbox.begin(held, records.collect(), Some(day_of(NOW)));
        while let Some(records) = attempt.next_request() {
            let answer = sink(&records);
            let is_stored = |index: usize| match &answer {
                Answer::Each(verdicts) => verdicts[index].is_none(),
                Answer::Stored { rejected, .. } => index >= *rejected,
                Answer::Refused(_) => false,
            };
            let stored = records.into_iter().enumerate().filter(|(index, _)| is_stored(*index));
            self.stored.extend(stored.map(|(_, record)| record));
            let tally = attempt.settle(answer);
            self.dropped += tally.dropped;
            self.drop_note.extend(tally.drop_note);
        }
        for id in ids {
            let lines = self.queue.get_mut(&id).unwrap();
            let next = lines.get(TURN_LINES).map_or(self.written, |it| it.line.position);
            if self.outbox.finish(id, next, self.now).is_finished {
                lines.retain(|it| it.line.position >= next);
            }
        }
    }
}

/// A bulk API that gives some documents an error.
fn index(error: ItemError, refuses: fn(&Record) -> bool) -> impl FnMut(&[Record]) -> Answer {
    let refused = json!({"status": error.0, "error": {"type": error.1, "reason": error.2}});
    let stored = json!({"status": 201});
    move |records| {
        let item = |it| json!({"create": if refuses(it) { &refused } else { &stored }});
        let body = json!({"errors": true, "items": Vec::from_iter(records.iter().map(item))});
        bulk::answer(200, body.to_string().as_bytes(), records.len())
    }
}

/// A receiver or proxy that refuses a whole request for one of its lines.
fn receiver(status: u16, refuses: fn(&Record) -> bool) -> impl FnMut(&[Record]) -> Answer {
    move |records| otlp::answer(if records.iter().any(refuses) { status } else { 200 }, b"")
}

fn working(_: &[Record]) -> Answer {
    otlp::answer(200, b"")
}

fn is_bad(record: &Record) -> bool {
    record.line.text == "bad"
}

#[test]
fn a_sink_that_takes_nothing_loses_nothing() {
    let check = |broken: &mut dyn FnMut(&[Record]) -> Answer| {
        let mut node = Node::new();
        assert_eq!(node.write(1, "before", 1).ship(working), [1, 0, 0]);
        assert_eq!(node.write(1, "a", 50).write(2, "b", 1).ship(broken), [1, 0, 2]);
        assert_eq!(node.ship(working), [52, 0, 0]);
        assert!(node.stored.iter().all(|it| it.fields == Fields::All));
        node.stored.retain(|it| it.line.text == "a");
        assert!(node.stored.is_sorted_by_key(|it| it.line.position));
    };
    OF_WHOLE_INDEX.into_iter().for_each(|error| check(&mut index(error, |_| true)));
    for status in [260, 302, 400, 401, 403, 404, 413, 415, 422, 429, 500, 501, 502, 503, 504] {
        check(&mut receiver(status, |_| true));
    }
    let mixed =
        b"1 errors like: has timestamp too old; 8 errors like: includes structured metadata";
    check(&mut |_| otlp::answer(400, mixed));
    check(&mut |_| otlp::answer(200, b"\n<!DOCTYPE html>"));
    check(&mut |records| bulk::answer(200, b"<html>", records.len()));
}

#[test]
fn a_bad_line_is_dropped_alone_and_named() {
    let check = |sink: &mut dyn FnMut(&[Record]) -> Answer| {
        let mut node = Node::new();
        node.write(1, "a", 5).write(1, "bad", 2).write(1, "a", 45).write(2, "b", 10);
        assert_eq!(node.ship(&mut *sink)[0], 60);
        assert_eq!(node.write(2, "b", 1).ship(sink), [61, 2, 0]);
        assert!(node.drop_note.contains("/pod-1/ at 2027-01-15T"), "{}", node.drop_note);
    };
    for status in [400, 403, 413, 429, 500, 503] {
        check(&mut receiver(status, is_bad));
    }
    check(&mut index(MAPPING, is_bad));
    check(&mut index((500, "fail_processor_exception", "no"), is_bad));
}

#[test]
fn a_pods_last_line_is_dropped_once_another_pods_line_shows_that_the_sink_works() {
    for status in [400, 500] {
        let mut node = Node::new();
        assert_eq!(node.write(1, "bad", 1).ship(receiver(status, is_bad)), [0, 0, 1]);
        assert_eq!(node.write(2, "b", 1).ship(receiver(status, is_bad))[0], 1);
        assert_eq!(node.write(2, "b", 1).ship(receiver(status, is_bad)), [2, 1, 0]);
    }
}

#[test]
fn a_sink_that_takes_one_line_before_it_fails_loses_no_other() {
    let mut statuses = [500, 500, 200].into_iter();
    let failing = |_: &[Record]| otlp::answer(statuses.next().unwrap_or(503), b"");
    let mut node = Node::new();
    assert_eq!(node.write(1, "a", 2).ship(failing), [1, 0, 1]);
    assert_eq!(node.ship(working), [2, 0, 0]);
}

#[test]
fn a_pod_with_many_refused_lines_costs_few_requests_in_each_round() {
    let mut sink = receiver(403, is_bad);
    let mut node = Node::new();
    assert_eq!(node.write(1, "bad", 200).ship(&mut sink), [0, 0, 1]);
    let mut requests = 0;
    let shipped = node.write(2, "b", 1).ship(|records| {
        requests += 1;
        sink(records)
    });
    assert_eq!(shipped, [1, 0, 1]);
    assert!(requests < 3 * ROUNDS, "{requests}");
}

#[test]
fn a_long_run_of_bad_lines_does_not_block_its_stream() {
    let mut node = Node::new();
    assert_eq!(node.write(1, "bad", 90).write(1, "a", 1).ship(receiver(400, is_bad)), [1, 90, 0]);
}

#[test]
fn a_pod_or_shard_that_the_sink_puts_off_waits_alone() {
    for status in [403, 429, 500, 503] {
        let mut node = Node::new();
        assert_eq!(
            node.write(1, "bad", 30).write(2, "b", 900).ship(receiver(status, is_bad)),
            [900, 0, 1]
        );
        assert_eq!(node.ship(working), [930, 0, 0]);
    }
    let (mut node, overloaded) = (Node::new(), (429, "es_rejected_execution_exception", ""));
    assert_eq!(
        node.write(1, "bad", 1).write(1, "a", 50).ship(index(overloaded, is_bad)),
        [50, 0, 1]
    );
    assert_eq!(node.ship(working), [51, 0, 0]);
}

#[test]
fn a_line_goes_to_todays_index_if_its_own_takes_none() {
    for error in OF_WHOLE_INDEX {
        let mut node = Node::new();
        node.write(1, "old", 30).write(1, "a", 1).write(2, "b", 1);
        assert_eq!(node.ship(index(error, |it| it.day != day_of(NOW))), [32, 0, 0]);
        assert!(node.stored.iter().all(|it| it.fields == Fields::All));
        // An old index that works does not show that today's lines are at fault.
        node.write(1, "old", 300).write(2, "b", 1);
        assert_eq!(node.ship(index(error, |it| it.day == day_of(NOW))), [332, 0, 1]);
    }
}

#[test]
fn a_line_arrives_without_the_fields_that_are_refused() {
    let mut node = Node::new();
    assert_eq!(node.write(1, "a", 3).ship(receiver(400, |it| it.fields == Fields::All)), [3, 0, 0]);
    assert_eq!(node.write(1, "a", 3).ship(index(MAPPING, |it| it.image().is_some())), [6, 0, 0]);
}

#[test]
fn a_sink_that_fails_at_random_or_takes_only_small_requests_gets_every_line() {
    for status in [400, 413, 429, 500, 504] {
        let answer = |is_taken| otlp::answer(if is_taken { 200 } else { status }, b"");
        let (mut node, mut requests) = (Node::new(), 0_u32);
        assert_eq!(node.write(1, "a", 50).ship(|records| answer(records.len() < 4)), [50, 0, 0]);
        let flaky = |_: &[Record]| {
            requests += 1;
            answer(!crc32fast::hash(&requests.to_le_bytes()).is_multiple_of(3))
        };
        assert_eq!(node.write(1, "a", 99).write(2, "b", 99).ship(flaky), [248, 0, 0], "{status}");
    }
}

#[test]
fn lines_that_a_receiver_has_stored_are_not_sent_again() {
    for (status, body, rejected) in [
        (204, "", 0),
        (202, "OK", 0),
        (200, r#"{"partialSuccess":{}}"#, 0),
        (200, r#"{"partialSuccess":{"rejectedLogRecords":"2"}}"#, 2),
        (200, r#"{"partialSuccess":{"rejectedLogRecords":99}}"#, 9),
        (200, "\x0a\x06\x08\x03\x12\x02no", 3),
        (400, "entry for stream '{}' has timestamp too new: 2030", 1),
        (400, "3 errors like: has timestamp too old: 1; 2 errors like: has timestamp too old", 5),
        // The length of this `Status` is the digit 1.
        (400, "\x12\x312 errors like: has timestamp too old: 2020-01-01.", 2),
        (400, "ignored, reason: 'entry too far behind',\ntotal ignored: 4 out of 9", 4),
    ] {
        let shipped = Node::new().write(1, "a", 9).ship(|_| otlp::answer(status, body.as_bytes()));
        assert_eq!(shipped, [9 - rejected, rejected, 0], "{body}");
    }
    for body in [r#"{"errors":false}"#, r#"{"items":[{"index":{"status":409}}]}"#] {
        assert_eq!(bulk::answer(200, body.as_bytes(), 1), Answer::Each(vec![None]));
    }
    let status = otlp::answer(500, b"\x08\x0d\x12\x04full");
    assert_eq!(status, Answer::Refused(Cause::Unknown.because("HTTP 500: full")));
}

#[test]
fn an_owner_names_no_field_and_no_pod_inflates_its_lines() {
    let shipped = |source| {
        let records = [record(1, source, 0, "\"}\n{\"delete\":{}}")];
        let body = String::from_utf8(bulk::encode(&records, "n", true)).unwrap();
        let document: Value = serde_json::from_str(body.split_once('\n').unwrap().1).unwrap();
        (document, String::from_utf8_lossy(&otlp::encode(&records, "n")).into_owned())
    };
    let owned = |kind| Source { owners: vec![format!("{kind}/x")], ..Source::default() };
    assert_eq!(shipped(owned("Job")).0["kubernetes"]["job"], json!({"name": "x"}));
    for kind in ["Deployment.name", "Namespace"] {
        let (document, protobuf) = shipped(owned(kind));
        assert_eq!(document["kubernetes"]["owner"], json!({"kind": kind, "name": "x"}));
        assert!(!document.to_string().contains("deployment") && !protobuf.contains("deployment"));
        assert_eq!(protobuf.matches("k8s.namespace.name").count(), 1);
    }
    let keys = Vec::from_iter((0..1000).map(|number| number.to_string()));
    let labels = keys.iter().map(|key| (key.as_str(), "")).collect();
    let image = "x".repeat(1 << 20);
    for source in [Source { labels, ..owned("Job") }, Source { image, ..owned("Job") }] {
        let (document, protobuf) = shipped(source);
        assert!(document.to_string().len() + protobuf.len() < 2000);
    }
}
