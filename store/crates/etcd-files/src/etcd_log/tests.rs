//! Tests of reading a log that is written as etcd writes it.

use std::fs;

use super::members::{ADD, ADD_LEARNER, REMOVE};
use super::*;
use crate::SmallBuckets;

/// Writes records as etcd does.
#[derive(Default)]
struct Writer {
    bytes: Vec<u8>,
    crc: u32,
}

impl Writer {
    /// The first segment of a log.
    fn new() -> Self {
        let mut writer = Self::default().next_segment();
        writer.snapshot(0, 0, None);
        writer
    }

    fn next_segment(&self) -> Self {
        let mut next = Self { bytes: Vec::new(), crc: self.crc };
        next.record(segment::CRC, &());
        next.record(METADATA, &wire::Metadata { node: 0xabc, cluster: 0xdef });
        next
    }

    fn record(&mut self, kind: u64, message: &impl wire::Message) {
        let data = wire::encode(message);
        self.crc = crc32c::crc32c_append(self.crc, &data);
        let record = wire::encode(&wire::Record { kind, crc: self.crc.into(), data: data.into() });
        let padding = record.len().next_multiple_of(8) - record.len();
        let mut length = record.len() as u64;
        if padding != 0 {
            length |= (0x80 | padding as u64) << 56;
        }
        self.bytes.extend_from_slice(&length.to_le_bytes());
        self.bytes.extend_from_slice(&record);
        self.bytes.resize(self.bytes.len() + padding, 0);
    }

    fn entry(&mut self, term: u64, index: u64, data: &[u8]) {
        self.record(ENTRY, &wire::Entry { kind: NORMAL, term, index, data: data.to_vec().into() });
    }

    fn change(&mut self, index: u64, kind: u64, member: u64) {
        let context = format!(r#"{{"id":{member},"peerURLs":["logged"]}}"#).into();
        let data = wire::encode(&wire::ConfChange { kind, member, context }).into();
        self.record(ENTRY, &wire::Entry { kind: 1, term: 7, index, data });
    }

    fn snapshot(&mut self, term: u64, index: u64, voters: Option<Vec<u64>>) {
        let conf_state = voters.map(|voters| wire::ConfState { voters, learners: Vec::new() });
        self.record(SNAPSHOT, &wire::Snapshot { index, term, conf_state });
    }
}

fn log() -> Writer {
    let mut writer = Writer::new();
    writer.change(1, ADD, 1);
    writer.entry(7, 2, b"");
    writer.entry(7, 3, b"put");
    writer.entry(7, 4, b"put");
    // A new leader replaces what the old one had not committed.
    writer.entry(8, 4, b"");
    writer.record(STATE, &wire::HardState { term: 8, commit: 4 });
    writer
}

/// A directory of segments, each with its first index.
fn directory(segments: &[(u64, &[u8])]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    for (nth, (first, bytes)) in segments.iter().enumerate() {
        fs::write(dir.path().join(format!("{nth:016x}-{first:016x}.wal")), bytes).expect("room");
    }
    dir
}

fn judge(bytes: &[u8], applied: u64) -> Result<LogSummary, LogError> {
    summarise(directory(&[(0, bytes)]).path(), applied)
}

/// The members by a log, beside a database that has stored some.
fn members(dir: &Path, applied: u64, stored: &[u64]) -> RaftMembers {
    let mut small = SmallBuckets::default();
    for id in stored {
        let json = format!(r#"{{"id":{id},"peerURLs":["stored"],"isLearner":true}}"#);
        small.add(b"members", b"", json.as_bytes()).expect("sound");
    }
    EtcdLog::read(dir, applied).and_then(|log| log.members(dir, &small)).expect("sound")
}

#[test]
fn what_is_not_applied_is_found() {
    let mut bytes = log().bytes;
    bytes.resize(bytes.len() + 4096, 0);
    let expected = LogSummary {
        node: 0xabc,
        cluster: 0xdef,
        commit: 4,
        last: 4,
        unapplied: None,
        applied_term: 7,
        is_closed: true,
    };
    assert_eq!(judge(&bytes, 3).expect("sound"), expected, "the last entry is empty");
    assert_eq!(judge(&bytes, 2).expect("sound").unapplied, Some(3));
    assert_eq!(judge(&bytes, 0).expect("sound").unapplied, Some(1), "members change too");
}

#[test]
fn every_wrong_bit_is_damage_and_every_cut_a_torn_end() {
    let bytes = log().bytes;
    for length in 0..bytes.len() {
        let cut = judge(&bytes[..length], 0).expect("what broke off was not acknowledged");
        assert!(cut.last <= 4);
    }
    let mut damaged = 0;
    for at in 0..bytes.len() {
        let mut bytes = bytes.clone();
        bytes[at] ^= 0x10;
        damaged += usize::from(judge(&bytes, 0).is_err());
    }
    // Lengths may look like a torn end, and padding means nothing.
    assert!(damaged * 2 > bytes.len(), "{damaged} of {} noticed", bytes.len());
}

#[test]
fn zeros_in_a_value_are_no_torn_write() {
    let mut writer = log();
    let start = writer.bytes.len();
    writer.entry(8, 5, &[&[1; 40], &[0; 480][..], &[1; 40]].concat());
    writer.entry(8, 6, b"put");
    writer.bytes[start + 40] ^= 2;
    assert!(matches!(judge(&writer.bytes, 4), Err(LogError::Damaged { .. })));
}

#[test]
fn a_directory_without_a_log_is_none() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    assert!(matches!(summarise(dir.path(), 0), Err(LogError::Missing { .. })));
}

#[test]
fn a_snapshot_from_the_leader_replaces_other_entries_and_a_local_one_keeps_them() {
    for (term, base, kept) in [(8, (0, 0), 5), (9, (9, 4), 1)] {
        let mut writer = log();
        writer.snapshot(term, 4, Some(vec![1]));
        writer.entry(9, 5, b"put");
        let read = EtcdLog::read(directory(&[(0, &writer.bytes)]).path(), 4).expect("sound");
        assert_eq!(read.base, Some(LogId { term: base.0, index: base.1 }));
        assert_eq!(read.entries.len(), kept);
        assert_eq!(read.id_at(4), Some(LogId { term, index: 4 }));
    }
}

#[test]
fn of_the_applied_entries_only_the_newest_are_kept() {
    let mut writer = log();
    let half = vec![1; TAKEOVER_APPLIED_BYTES_MAX / 2];
    (5..=8).for_each(|index| writer.entry(8, index, &half));
    let read = EtcdLog::read(directory(&[(0, &writer.bytes)]).path(), 6).expect("sound");
    assert_eq!(Vec::from_iter(read.entries.iter().map(|entry| entry.id.index)), [6, 7, 8]);
}

#[test]
fn the_members_are_those_that_raft_has_accepted() {
    let mut first = Writer::new();
    first.change(1, ADD, 1);
    first.snapshot(7, 1, Some(vec![1, 2]));
    let changes = [(REMOVE, 2), (ADD_LEARNER, 3), (ADD, 3), (ADD, 4), (ADD_LEARNER, 5), (ADD, 6)];
    for (index, (kind, member)) in (2..).zip(changes) {
        first.change(index, kind, member);
    }
    // The last change is replaced, and the applied entry lies two segments further.
    let mut second = first.next_segment();
    second.entry(8, 7, b"");
    second.entry(8, 8, b"");
    let mut third = second.next_segment();
    third.entry(8, 9, b"");
    let dir = directory(&[(0, &first.bytes), (8, &second.bytes), (9, &third.bytes)]);

    // etcd has refused member 4, and 99 is left from another cluster.
    let found = members(dir.path(), 9, &[3, 5, 6, 99]);
    let voters = [(1, vec!["logged".to_owned()]), (3, vec!["stored".to_owned()])];
    assert_eq!(found, RaftMembers { voters: voters.into(), learners: [5].into() });
}
