//! The lines of JSON that a client gets.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde_json::{Value, json};

use pod_logs::archive::{Found, Histogram, Level, Line, Match, Query};
use streams::shares::{Reserved, Share};

const NANOS_PER_MILLI: i64 = 1_000_000;
/// Lines go out in pieces of about this size.
pub(super) const PIECE_BYTES: usize = 64 << 10;

#[derive(Serialize)]
#[serde(tag = "type", rename = "line", rename_all = "camelCase")]
struct Rendered<'a> {
    time: String,
    node: &'a str,
    namespace: &'a str,
    pod: &'a str,
    uid: &'a str,
    container: &'a str,
    restart_count: u32,
    stream: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    level: Option<Level>,
    text: &'a str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    context: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    gone: bool,
}

/// The matches and their context in the order of time, each line once. `memory` is held until the
/// last piece is sent.
pub(super) fn matches(
    matches: Vec<Match>,
    memory: Share,
) -> impl Iterator<Item = Reserved<Arc<Share>>> + Send {
    // The index of a match, and for a line of its context that one's.
    let mut order = BTreeMap::new();
    for (index, one) in matches.iter().enumerate() {
        order.insert(one.key(&one.line), (index, None));
        for (nth, line) in one.context.iter().enumerate() {
            order.entry(one.key(line)).or_insert((index, Some(nth)));
        }
    }
    let mut order = order.into_values();
    let memory = Arc::new(memory);
    std::iter::from_fn(move || {
        let mut piece = Vec::new();
        while piece.len() < PIECE_BYTES
            && let Some((index, nth)) = order.next()
        {
            let one = &matches[index];
            line(&mut piece, one, nth.map_or(&one.line, |nth| &one.context[nth]), nth.is_some());
        }
        (!piece.is_empty()).then(|| Reserved(piece, Arc::clone(&memory)))
    })
}

/// A line that a follower gets, after the context that precedes it.
pub(super) fn followed(out: &mut Vec<u8>, one: &Match, is_context: bool) {
    one.context.iter().for_each(|before| line(out, one, before, true));
    line(out, one, &one.line, is_context);
}

fn line(out: &mut Vec<u8>, of: &Match, line: &Line, context: bool) {
    let rendered = Rendered {
        time: format!("{:.9}", line.time),
        node: &of.node,
        namespace: &of.namespace,
        pod: &of.pod,
        uid: &of.uid,
        container: &of.container,
        restart_count: of.restart_count,
        stream: line.output.name(),
        level: line.level,
        text: &line.text,
        context,
        gone: of.gone,
    };
    serde_json::to_writer(&mut *out, &rendered).expect("texts and numbers serialise");
    out.push(b'\n');
}

/// Covers the range that the query names, or else that of the matches.
pub(super) fn histogram(mut histogram: Histogram, query: &Query, now: i64) -> Bytes {
    let until = query.until.or_else(|| query.since.map(|_| now));
    for time in [query.since, until].into_iter().flatten() {
        histogram.add(time.div_euclid(NANOS_PER_MILLI), [0, 0]);
    }
    let (counts, errors): (Vec<_>, Vec<_>) = histogram.counts().map(<(u64, u64)>::from).unzip();
    let start = histogram.start();
    let step = histogram.step();
    note(&json!({
        "type": "histogram", "start": start, "stepMs": step, "counts": counts, "errors": errors,
    }))
}

/// Confirms the filters that an API server of an earlier release would have ignored.
pub(super) fn applied(query: &Query) -> Option<Bytes> {
    let filters = query.newer_filters();
    (!filters.is_empty()).then(|| note(&json!({"type": "applied", "parameters": filters})))
}

pub(super) fn unreachable(node: &str, error: &str) -> Bytes {
    note(&json!({"type": "unreachable", "node": node, "error": error}))
}

pub(super) fn reachable(node: &str) -> Bytes {
    note(&json!({"type": "reachable", "node": node}))
}

pub(super) fn end(found: &Found) -> Bytes {
    let mut end = json!({"type": "end", "truncated": found.floor().is_some()});
    if let Some(oldest) = found.floor().and_then(|_| found.oldest()) {
        end["continue"] = super::query::token(oldest).into();
    }
    note(&end)
}

fn note(value: &Value) -> Bytes {
    format!("{value}\n").into()
}
