//! Streams and their lines, as the readers of an [`Archive`](crate::archive::Archive) see them.
//!
//! A stream is the output of one run of a container. A line's *position* is the offset of its first
//! record in all that the shim has written for that run, so it stays the same wherever the line is
//! kept, and `(stream, position)` identifies a line.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::archive::Level;

/// Names a stream among those of all nodes. As text it is 24 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct StreamId {
    /// The time of the first record: a static pod that comes back has the same uid.
    began: i64,
    /// A checksum of the pod's uid, the container's name and its restart count.
    run: u32,
}

/// The run of a container that writes a stream.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Source {
    /// The pod's namespace.
    pub namespace: String,
    /// The uid that tells the namespace from a later one of its name. The archive fills it in.
    pub namespace_uid: String,
    /// The pod's name.
    pub pod: String,
    /// The pod's uid.
    pub uid: String,
    /// The pod's latest labels.
    pub labels: Labels,
    /// The pod's controller and the controller's own, as `ReplicaSet/web-5d9c` and `Deployment/web`.
    pub owners: Vec<String>,
    /// The container's name.
    pub container: String,
    /// The container's image.
    pub image: String,
    /// How often the container was started before.
    pub restart_count: u32,
}

/// Labels in one allocation, as `app=web,tier=front`: a node remembers thousands of pods.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Labels(Box<str>);

/// A stream at one moment.
#[derive(Debug, Clone)]
pub struct Stream {
    /// The stream's id.
    pub id: StreamId,
    /// The container that writes the stream.
    pub source: Arc<Source>,
    /// The position after its last whole line.
    pub end: u64,
    /// The container has ended.
    pub ended: bool,
    /// The pod has left the node.
    pub gone: bool,
}

/// The streams that have changed since an earlier call.
#[derive(Debug, Default)]
pub struct Changes {
    /// The streams that are new, have grown or have ended.
    pub streams: Vec<Stream>,
    /// The catalog's version, which the next call passes as `since`.
    pub version: u64,
}

/// Consecutive lines of a stream.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The lines, in the order of their positions.
    pub lines: Vec<Line>,
    /// Where the next read starts. A line's position will not do: it may lie inside another line.
    pub next: u64,
    /// The bytes before `lines` that are no longer kept.
    pub skipped: u64,
}

/// A whole line of a container's output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The line's position in its stream.
    pub position: u64,
    /// When the shim read its beginning.
    #[serde(serialize_with = "to_nanoseconds", deserialize_with = "from_nanoseconds")]
    pub time: Timestamp,
    /// The output that the container wrote the line to.
    pub output: Output,
    /// The severity that the line states, or that of the stack trace which it is part of.
    pub level: Option<Level>,
    /// The text, without its line end. Invalid UTF-8 is replaced.
    pub text: String,
}

/// One of a container's two outputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Output {
    /// Standard output, or the terminal.
    Stdout,
    /// Standard error.
    Stderr,
}

impl StreamId {
    pub(crate) fn new(source: &Source, began: i64) -> Self {
        let run = format!("{}/{}/{}", source.uid, source.container, source.restart_count);
        Self { began, run: crc32fast::hash(run.as_bytes()) }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}{:08x}", self.began, self.run)
    }
}

impl FromStr for StreamId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = || {
            if text.len() != 24 {
                return None;
            }
            let (began, run) = text.split_at_checked(16)?;
            let began = u64::from_str_radix(began, 16).ok()?.cast_signed();
            Some(Self { began, run: u32::from_str_radix(run, 16).ok()? })
        };
        parsed().ok_or_else(|| format!("{text:?} is not the id of a stream"))
    }
}

impl From<StreamId> for String {
    fn from(id: StreamId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for StreamId {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl Source {
    /// The workload that the pod belongs to, as `Deployment/web`.
    pub fn owner(&self) -> Option<&str> {
        self.owners.last().map(String::as_str)
    }
}

impl Labels {
    /// Each key with its value.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.split(',').filter_map(|pair| pair.split_once('='))
    }

    /// The value of one key.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.iter().find_map(|(own, value)| (own == key).then_some(value))
    }
}

impl<'a> FromIterator<(&'a str, &'a str)> for Labels {
    fn from_iter<T: IntoIterator<Item = (&'a str, &'a str)>>(pairs: T) -> Self {
        let pairs = pairs.into_iter().map(|(key, value)| format!("{key}={value}"));
        Self(pairs.collect::<Vec<_>>().join(",").into())
    }
}

impl Line {
    /// The line's size in memory, or as JSON if that is more: a control character has six bytes there.
    pub(crate) fn bytes(&self) -> usize {
        let escape = |byte: u8| match byte {
            b'"' | b'\\' => 1,
            ..b' ' => 5,
            _ => 0,
        };
        size_of::<Self>() + self.text.len() + self.text.bytes().map(escape).sum::<usize>()
    }
}

impl Output {
    /// `stdout` or `stderr`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// A time in nanoseconds since 1970, as the archive counts it: from 1677 to 2262.
pub fn nanoseconds(time: Timestamp) -> i64 {
    let beyond = if time.as_second() < 0 { i64::MIN } else { i64::MAX };
    i64::try_from(time.as_nanosecond()).unwrap_or(beyond)
}

pub(crate) fn timestamp(nanoseconds: i64) -> Timestamp {
    Timestamp::from_nanosecond(nanoseconds.into()).expect("its range is wider than that of an i64")
}

fn to_nanoseconds<S: Serializer>(time: &Timestamp, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_i64(nanoseconds(*time))
}

fn from_nanoseconds<'de, D: Deserializer<'de>>(from: D) -> Result<Timestamp, D::Error> {
    i64::deserialize(from).map(timestamp)
}
