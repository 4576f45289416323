//! `store dump-log -w json`: the entries of a segment, one a line, with what they do to keys and leases.
//!
//! Requests are in the JSON form of etcd's `InternalRaftRequest`, so that tools for etcd's log can read
//! them. Keys and values are shown (base64); changes of users, alarms and members are left out.

use base64::Engine as _;
use serde_json::{Value, json};
use store_engine::command::{
    Command, Compare, CompareResult, CompareTarget, KeyRange, Op, Put, Txn,
};
use store_engine::wal::Record;
use store_engine::wal::segment::{HEADER_BYTES, SegmentHeader, Source, Tail, scan};
use store_raft as raft;

use super::{Failure, print};

/// Prints all entries, also those that were purged, or replaced by a later leader's.
pub(super) fn print_segment(source: &mut impl Source) -> Result<(), Failure> {
    let header = SegmentHeader::decode(source.fetch(0, HEADER_BYTES)?);
    let header =
        header.map_err(|_| Failure::new("not readable: no segment header of this version"))?;
    let mut printed = Ok(());
    let end = scan(source, &header, true, |_, record| {
        if let (Record::Entry(entry), true) = (record, printed.is_ok()) {
            let term = entry.id.term;
            let index = entry.id.index;
            printed = raft::commands(entry).map_err(Failure::from).and_then(|commands| {
                let requests: Vec<Value> = commands.iter().filter_map(request).collect();
                print::line(
                    &json!({"term": term, "index": index, "requests": requests}).to_string(),
                )
            });
        }
        Ok(())
    })?;
    match end.tail {
        Tail::Damaged { reason } => {
            Err(Failure::new(format!("damaged at {}: {reason}", end.offset)))
        }
        Tail::Clean | Tail::Torn { .. } => printed,
    }
}

fn request(command: &Command) -> Option<Value> {
    Some(match command {
        Command::Put(it) => json!({"put": put(it)}),
        Command::Delete(it) => json!({"delete_range": range(&it.range, json!({}))}),
        Command::Txn(it) => json!({"txn": txn(it)}),
        Command::Compact(revision) => json!({"compaction": {"revision": revision.0}}),
        Command::LeaseGrant { id, ttl } => json!({"lease_grant": {"ID": id.0, "TTL": ttl}}),
        Command::LeaseRevoke(id) => json!({"lease_revoke": {"ID": id.0}}),
        Command::Sent { command, .. } => return request(command),
        Command::LeaseCheckpoint(_)
        | Command::RaiseAlarm(_)
        | Command::ClearAlarm(_)
        | Command::MemberAttributes(_)
        | Command::Quota { .. }
        | Command::Auth(_) => return None,
    })
}

fn bytes(bytes: &[u8]) -> Value {
    base64::engine::general_purpose::STANDARD.encode(bytes).into()
}

fn range(range: &KeyRange, mut fields: Value) -> Value {
    fields["key"] = bytes(range.start());
    match range {
        KeyRange::Key(_) => {}
        KeyRange::Span(_, end) => fields["range_end"] = bytes(end),
        KeyRange::From(_) => fields["range_end"] = bytes(&[0]),
    }
    fields
}

fn put(put: &Put) -> Value {
    json!({
        "key": bytes(&put.key),
        "value": bytes(&put.value),
        "lease": put.lease.0,
        "ignore_value": put.ignore_value,
        "ignore_lease": put.ignore_lease,
    })
}

fn txn(txn: &Txn) -> Value {
    let ops = |ops: &[Op]| ops.iter().map(op).collect::<Value>();
    let compares: Value = txn.compares.iter().map(compare).collect();
    json!({"compare": compares, "success": ops(&txn.success), "failure": ops(&txn.failure)})
}

fn op(op: &Op) -> Value {
    match op {
        Op::Range(it) => {
            let fields =
                json!({"revision": it.revision.0, "limit": it.limit, "keys_only": it.keys_only});
            json!({"request_range": range(&it.range, fields)})
        }
        Op::Put(it) => json!({"request_put": put(it)}),
        Op::Delete(it) => json!({"request_delete_range": range(&it.range, json!({}))}),
        Op::Txn(it) => json!({"request_txn": txn(it)}),
    }
}

fn compare(compare: &Compare) -> Value {
    let result = match compare.result {
        CompareResult::Equal => "EQUAL",
        CompareResult::Greater => "GREATER",
        CompareResult::Less => "LESS",
        CompareResult::NotEqual => "NOT_EQUAL",
    };
    let (target, field, value) = match &compare.target {
        CompareTarget::Version(version) => ("VERSION", "version", json!(version)),
        CompareTarget::Create(revision) => ("CREATE", "create_revision", json!(revision.0)),
        CompareTarget::Modified(revision) => ("MOD", "mod_revision", json!(revision.0)),
        CompareTarget::Lease(id) => ("LEASE", "lease", json!(id.0)),
        CompareTarget::Value(value) => ("VALUE", "value", bytes(value)),
    };
    range(&compare.range, json!({"result": result, "target": target, field: value}))
}
