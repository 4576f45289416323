//! Requests and answers of a history as messages of etcd's API.

use proto::etcdserverpb as pb;
use proto::mvccpb::{self, event::EventType};
use tonic::{Code, Status};

use super::history::{Compare, Event, Op, Outcome, Pair, Range, Reply, Txn, Watch, WatchResponse};
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request as AskedOp;
use pb::response_op::Response as AnsweredOp;
use pb::watch_create_request::FilterType;

const BALLAST: &str = "ballast/";

/// A key whose values are padded with blanks to this size. The history has them without the blanks.
pub(super) fn ballast_key(bytes: usize) -> String {
    format!("{BALLAST}{bytes}")
}

fn padded(key: &str, value: &str) -> Vec<u8> {
    let size = key.strip_prefix(BALLAST).and_then(|size| size.parse().ok()).unwrap_or(0);
    let mut bytes = value.as_bytes().to_vec();
    bytes.resize(value.len().max(size), b' ');
    bytes
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.trim_ascii_end()).into_owned()
}

/// A read.
pub(super) fn range(range: &Range) -> pb::RangeRequest {
    pb::RangeRequest {
        key: range.key.clone().into(),
        range_end: range.end.clone().into(),
        revision: range.revision,
        limit: range.limit,
        serializable: range.serializable,
        ..Default::default()
    }
}

/// A write.
pub(super) fn put(key: &str, value: &str, lease: i64) -> pb::PutRequest {
    let (key, value) = (key.to_owned().into(), padded(key, value).into());
    pb::PutRequest { key, value, lease, ..Default::default() }
}

/// A deletion.
pub(super) fn delete(key: &str, end: &str) -> pb::DeleteRangeRequest {
    let (key, range_end) = (key.to_owned().into(), end.to_owned().into());
    pb::DeleteRangeRequest { key, range_end, prev_kv: false }
}

/// A transaction.
pub(super) fn txn(txn: &Txn) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: txn.compares.iter().map(compare).collect(),
        success: txn.then.iter().map(op).collect(),
        failure: txn.otherwise.iter().map(op).collect(),
    }
}

fn op(op: &Op) -> pb::RequestOp {
    let request = match op {
        Op::Range(asked) => AskedOp::RequestRange(range(asked)),
        Op::Put { key, value, lease } => AskedOp::RequestPut(put(key, value, *lease)),
        Op::Delete { key, end } => AskedOp::RequestDeleteRange(delete(key, end)),
    };
    pb::RequestOp { request: Some(request) }
}

fn compare(compare: &Compare) -> pb::Compare {
    let (key, target, union) = match compare {
        Compare::Modified { key, revision } => {
            (key, CompareTarget::Mod, TargetUnion::ModRevision(*revision))
        }
        Compare::Created { key, revision } => {
            (key, CompareTarget::Create, TargetUnion::CreateRevision(*revision))
        }
        Compare::Value { key, value } => {
            (key, CompareTarget::Value, TargetUnion::Value(value.clone().into()))
        }
    };
    pb::Compare {
        result: CompareResult::Equal.into(),
        target: target.into(),
        key: key.clone().into(),
        target_union: Some(union),
        ..Default::default()
    }
}

fn revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

fn pair(kv: &mvccpb::KeyValue) -> Pair {
    Pair {
        key: text(&kv.key),
        value: text(&kv.value),
        created: kv.create_revision,
        modified: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

fn found(answer: &pb::RangeResponse) -> Reply {
    Reply::Range { pairs: answer.kvs.iter().map(pair).collect(), count: answer.count }
}

fn alone(header: Option<&pb::ResponseHeader>, reply: Reply) -> Outcome {
    Outcome::Txn { revision: revision(header), succeeded: true, replies: vec![reply] }
}

/// The answer to a read.
pub(super) fn from_range(answer: &pb::RangeResponse) -> Outcome {
    alone(answer.header.as_ref(), found(answer))
}

/// The answer to a write.
pub(super) fn from_put(answer: &pb::PutResponse) -> Outcome {
    alone(answer.header.as_ref(), Reply::Put)
}

/// The answer to a deletion.
pub(super) fn from_delete(answer: &pb::DeleteRangeResponse) -> Outcome {
    alone(answer.header.as_ref(), Reply::Delete { deleted: answer.deleted })
}

/// The answer to a transaction.
pub(super) fn from_txn(answer: &pb::TxnResponse) -> Outcome {
    let replies = answer.responses.iter().map(|one| match &one.response {
        Some(AnsweredOp::ResponseRange(answer)) => found(answer),
        Some(AnsweredOp::ResponseDeleteRange(answer)) => Reply::Delete { deleted: answer.deleted },
        _ => Reply::Put,
    });
    Outcome::Txn {
        revision: revision(answer.header.as_ref()),
        succeeded: answer.succeeded,
        replies: replies.collect(),
    }
}

/// An error. Only what the server itself says of the request is a refusal; after anything else it
/// may have been done.
pub(super) fn from_status(status: &Status) -> Outcome {
    let text = format!("{:?}: {}", status.code(), status.message());
    let judged = matches!(
        status.code(),
        Code::InvalidArgument
            | Code::OutOfRange
            | Code::NotFound
            | Code::FailedPrecondition
            | Code::ResourceExhausted
            | Code::Unimplemented
    );
    if judged && status.message().starts_with("etcdserver: ") {
        Outcome::Refused(text)
    } else {
        Outcome::Unknown(text)
    }
}

/// The request that opens a watch.
pub(super) fn watch(watch: &Watch) -> pb::WatchRequest {
    let filters = if watch.no_delete { vec![FilterType::Nodelete.into()] } else { Vec::new() };
    let create = pb::WatchCreateRequest {
        key: watch.key.clone().into(),
        range_end: watch.end.clone().into(),
        start_revision: watch.start,
        progress_notify: true,
        filters,
        prev_kv: watch.previous,
        ..Default::default()
    };
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}

/// The request for a bookmark.
pub(super) fn progress() -> pb::WatchRequest {
    let progress = pb::WatchProgressRequest {};
    let union = pb::watch_request::RequestUnion::ProgressRequest(progress);
    pb::WatchRequest { request_union: Some(union) }
}

/// What a watch was told.
pub(super) fn heard(watch: u32, at: u64, answer: &pb::WatchResponse) -> WatchResponse {
    let canceled = match (answer.canceled, answer.cancel_reason.as_str()) {
        (false, _) => "",
        (true, "") => "canceled",
        (true, reason) => reason,
    };
    WatchResponse {
        watch,
        at,
        revision: revision(answer.header.as_ref()),
        created: answer.created,
        canceled: canceled.to_owned(),
        compacted: answer.compact_revision,
        events: answer.events.iter().map(event).collect(),
    }
}

fn event(event: &mvccpb::Event) -> Event {
    Event {
        delete: event.r#type() == EventType::Delete,
        pair: event.kv.as_ref().map(pair).unwrap_or_default(),
        previous: event.prev_kv.as_ref().map(pair),
    }
}
