//! The lines of JSON that a client gets.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde_json::{Value, json};

use log_archive::{Histogram, Level, Line, Match, Query};

const NANOS_PER_MILLI: i64 = 1_000_000;
/// Lines go out in pieces of about this size.
const PIECE_BYTES: usize = 64 << 10;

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

/// The matches and their context in the order of time, each line once. `held` is dropped after the
/// last piece.
pub(super) fn matches(matches: Vec<Match>, held: impl Send) -> impl Iterator<Item = Bytes> + Send {
    // The index of a match, and for a line of its context that one's.
    let mut order = BTreeMap::new();
    for (index, one) in matches.iter().enumerate() {
        order.insert(one.key(&one.line), (index, None));
        for (nth, line) in one.context.iter().enumerate() {
            order.entry(one.key(line)).or_insert((index, Some(nth)));
        }
    }
    let mut order = order.into_values();
    std::iter::from_fn(move || {
        let (_held, mut piece) = (&held, Vec::new());
        while piece.len() < PIECE_BYTES
            && let Some((index, nth)) = order.next()
        {
            let one = &matches[index];
            line(&mut piece, one, nth.map_or(&one.line, |nth| &one.context[nth]), nth.is_some());
        }
        (!piece.is_empty()).then(|| piece.into())
    })
}

/// A line that a follower gets, after the context that precedes it.
pub(super) fn followed(one: &Match, is_context: bool) -> Bytes {
    let mut piece = Vec::new();
    one.context.iter().for_each(|before| line(&mut piece, one, before, true));
    line(&mut piece, one, &one.line, is_context);
    piece.into()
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
    let (start, step) = (histogram.start(), histogram.step());
    note(&json!({
        "type": "histogram", "start": start, "stepMs": step, "counts": counts, "errors": errors,
    }))
}

pub(super) fn unreachable(node: &str, error: &str) -> Bytes {
    note(&json!({"type": "unreachable", "node": node, "error": error}))
}

pub(super) fn reachable(node: &str) -> Bytes {
    note(&json!({"type": "reachable", "node": node}))
}

pub(super) fn end(truncated: bool) -> Bytes {
    note(&json!({"type": "end", "truncated": truncated}))
}

fn note(value: &Value) -> Bytes {
    format!("{value}\n").into()
}
