//! Transactions: which branch to take, and taking it.
//!
//! All compares, those of nested transactions in the branches taken included, are evaluated against
//! the state before the transaction. Only then do steps run, in order, each seeing what the ones
//! before it wrote. The first refusal ends the whole transaction without effect.

use bytes::Bytes;

use super::{draft::Draft, rows::RowsMut, size};
use crate::{
    command::{
        Compare, CompareResult, CompareTarget, KeyRange, KeyValue, Op, OpResult, Revision, Txn,
        TxnResult,
    },
    fault::{Error, Fault},
};

/// The branch of a transaction, and of each one nested directly in that branch.
struct Path {
    success: bool,
    nested: Vec<Self>,
}

pub(super) fn run<R: RowsMut>(draft: &mut Draft<'_, R>, txn: &Txn) -> Result<TxnResult, Error> {
    let path = choose(draft.rows, draft.base, txn)?;
    follow(draft, txn, &path)
}

/// The size of the puts in the larger branch, which is checked against the space quota.
pub(super) fn space(txn: &Txn) -> u64 {
    let branch = |ops: &[Op]| -> u64 {
        let costs = ops.iter().map(|op| match op {
            Op::Put(put) => size::cost(&put.key, &put.value),
            Op::Txn(nested) => space(nested),
            Op::Range(_) | Op::Delete(_) => 0,
        });
        costs.sum()
    };
    branch(&txn.success).max(branch(&txn.failure))
}

/// Evaluates a read-only transaction at the state of `current`.
pub(super) fn read_only_txn(
    rows: &impl super::rows::Rows,
    compacted: Revision,
    current: Revision,
    txn: &Txn,
) -> Result<TxnResult, Error> {
    assert!(txn.is_read_only(), "a transaction that writes goes through the log");
    let path = choose(rows, current, txn)?;

    let mut answers = Vec::new();
    for op in branch(txn, &path) {
        if let Op::Range(query) = op {
            // A plain range takes a negative revision for the newest. In a transaction it is
            // compared with the compacted revision, like any other.
            if query.revision.0 < 0 && query.revision < compacted {
                return Err(crate::command::Refusal::Compacted { compacted }.into());
            }
            answers.push(OpResult::Range(super::range::execute(rows, compacted, current, query)?));
        }
    }
    Ok(TxnResult { succeeded: path.success, answers })
}

fn branch<'a>(txn: &'a Txn, path: &Path) -> &'a [Op] {
    if path.success { &txn.success } else { &txn.failure }
}

/// Whether all of a transaction's own compares hold.
pub(super) fn succeeds(
    rows: &impl super::rows::Rows,
    at: Revision,
    txn: &Txn,
) -> Result<bool, Fault> {
    for compare in &txn.compares {
        if !holds(rows, at, compare)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Evaluates the compares of a transaction, and of those nested in the branch that it takes.
fn choose(rows: &impl super::rows::Rows, at: Revision, txn: &Txn) -> Result<Path, Fault> {
    let mut path = Path { success: succeeds(rows, at, txn)?, nested: Vec::new() };
    for op in branch(txn, &path) {
        if let Op::Txn(nested) = op {
            path.nested.push(choose(rows, at, nested)?);
        }
    }
    Ok(path)
}

/// Runs the operations of the branches that `path` has chosen.
fn follow<R: RowsMut>(
    draft: &mut Draft<'_, R>,
    txn: &Txn,
    path: &Path,
) -> Result<TxnResult, Error> {
    let mut nested_paths = path.nested.iter();
    let mut answers = Vec::new();
    for op in branch(txn, path) {
        answers.push(match op {
            Op::Range(query) => OpResult::Range(draft.range(query)?),
            Op::Put(put) => OpResult::Put(draft.put(put)?),
            Op::Delete(delete) => OpResult::Delete(draft.delete(delete)?),
            Op::Txn(nested) => {
                let path = nested_paths.next().expect("one path for each nested transaction");
                OpResult::Txn(follow(draft, nested, path)?)
            }
        });
    }
    Ok(TxnResult { succeeded: path.success, answers })
}

/// Whether every key of the range meets the condition. A range without keys is judged as one absent
/// key, whose metadata are zero and which meets no condition on values.
fn holds(rows: &impl super::rows::Rows, at: Revision, compare: &Compare) -> Result<bool, Fault> {
    let with_value = matches!(compare.target, CompareTarget::Value(_));
    if let KeyRange::Key(key) = &compare.range {
        let found = match with_value {
            true => rows.get(key, at)?,
            false => rows.find(key, at)?.map(|found| (found.meta, Bytes::new())),
        };
        return Ok(match found.filter(|(meta, _)| !meta.is_tombstone()) {
            Some((meta, value)) => meets(compare, &meta.with(key.clone(), value)),
            None => absent_meets(compare),
        });
    }

    let mut has_keys = false;
    let mut all_meet = true;
    let mut arena = super::range::Arena::default();
    rows.scan(&compare.range, at, &mut |row| {
        has_keys = true;
        all_meet = meets(compare, &arena.keep(rows, row, with_value)?);
        Ok(all_meet)
    })?;
    Ok(if has_keys { all_meet } else { absent_meets(compare) })
}

fn absent_meets(compare: &Compare) -> bool {
    !matches!(compare.target, CompareTarget::Value(_)) && meets(compare, &KeyValue::default())
}

fn meets(compare: &Compare, kv: &KeyValue) -> bool {
    let ordering = match &compare.target {
        CompareTarget::Version(version) => kv.version.cmp(version),
        CompareTarget::Create(revision) => kv.create.cmp(revision),
        CompareTarget::Modified(revision) => kv.modified.cmp(revision),
        CompareTarget::Lease(lease) => kv.lease.cmp(lease),
        CompareTarget::Value(value) => kv.value.cmp(value),
    };
    match compare.result {
        CompareResult::Equal => ordering.is_eq(),
        CompareResult::Greater => ordering.is_gt(),
        CompareResult::Less => ordering.is_lt(),
        CompareResult::NotEqual => ordering.is_ne(),
    }
}
