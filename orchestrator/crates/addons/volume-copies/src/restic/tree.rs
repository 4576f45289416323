//! Trees: a directory as a blob of JSON, with a node for each child. Pure.
//!
//! The tree of a snapshot has one node, [`ROOT`], so that the top directory keeps its owner and
//! mode. Each name of a hard link has a whole node, and the names share an inode number.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use volume_files::{Digest, Entry, Kind, Listing};

use crate::restic::encoding::{Base64, Id, Time, quote, unquote};

/// The directory in which restic shows the files.
pub(crate) const ROOT: &str = "volume";
/// Setuid, setgid and sticky, in Linux and in Go's `FileMode`.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
/// The seconds that both Go and `jiff` write with a year of four digits.
const SECONDS: (i64, i64) = (-62_135_596_800, 253_400_000_000);

#[derive(Deserialize)]
pub(crate) struct Tree {
    pub(crate) nodes: Vec<Node>,
}

/// A directory entry in restic's JSON. The fields that end in `_exact`, and `name_raw`, are our
/// additions, which restic ignores.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Node {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    mode: u32,
    mtime: Time,
    atime: Time,
    ctime: Time,
    uid: u32,
    gid: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    inode: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    links: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    linktarget: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    linktarget_raw: Option<Base64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    extended_attributes: Vec<Attribute>,
    #[serde(skip_serializing_if = "Option::is_none")]
    device: Option<u64>,
    pub(crate) content: Option<Vec<Id>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) subtree: Option<Id>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mtime_exact: Option<volume_files::Time>,
    #[serde(skip_serializing_if = "Option::is_none")]
    atime_exact: Option<volume_files::Time>,
}

#[derive(Serialize, Deserialize)]
struct Attribute {
    name: String,
    value: Base64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name_raw: Option<Base64>,
}

/// Bytes as text, and also as they are if they are no UTF-8.
fn split_text(bytes: &[u8]) -> (String, Option<Base64>) {
    let raw = str::from_utf8(bytes).is_err().then(|| Base64(bytes.to_vec()));
    (String::from_utf8_lossy(bytes).into_owned(), raw)
}

fn join_text(text: String, raw: Option<Base64>) -> Vec<u8> {
    raw.map_or_else(|| text.into_bytes(), |raw| raw.0)
}

/// The nearest time that RFC 3339 has, and also the time itself if that differs.
fn split_time(time: volume_files::Time) -> (Time, Option<volume_files::Time>) {
    let seconds = time.seconds.clamp(SECONDS.0, SECONDS.1);
    let nanoseconds = i128::from(seconds) * 1_000_000_000 + i128::from(time.nanoseconds);
    let nearest = Time(Timestamp::from_nanosecond(nanoseconds).unwrap_or_default());
    (nearest, (file_time(nearest) != time).then_some(time))
}

pub(crate) fn file_time(Time(time): Time) -> volume_files::Time {
    let all = time.as_nanosecond();
    volume_files::Time {
        seconds: i64::try_from(all.div_euclid(1_000_000_000)).unwrap_or_default(),
        nanoseconds: u32::try_from(all.rem_euclid(1_000_000_000)).unwrap_or_default(),
    }
}

impl Node {
    /// The node for `entry` under `name`. For a hard link, pass the entry that it links to.
    fn new(name: &[u8], entry: &Entry) -> anyhow::Result<Self> {
        // The type bits are those of Go's `fs.FileMode`.
        let (kind, type_bits) = match entry.kind {
            Kind::Directory => ("dir", 1 << 31),
            Kind::File { .. } => ("file", 0),
            Kind::Symlink { .. } => ("symlink", 1 << 27),
            Kind::Fifo => ("fifo", 1 << 25),
            Kind::CharDevice(_) => ("chardev", 1 << 26 | 1 << 21),
            Kind::BlockDevice(_) => ("dev", 1 << 26),
            Kind::HardLink { .. } => bail!("a hard link names another"),
        };

        let special = SPECIAL_BITS.iter().filter(|(linux, _)| entry.mode & linux != 0);
        let (mtime, mtime_exact) = split_time(entry.modified);
        let (atime, atime_exact) = split_time(entry.accessed);
        let attributes = entry.attributes.iter().map(|(name, value)| {
            let (name, name_raw) = split_text(name);
            Attribute { name, name_raw, value: Base64(value.clone()) }
        });

        let mut node = Self {
            name: quote(name),
            kind: kind.into(),
            mode: special.fold(type_bits | entry.mode & 0o777, |mode, (_, go)| mode | go),
            mtime,
            atime,
            ctime: mtime,
            uid: entry.uid,
            gid: entry.gid,
            extended_attributes: attributes.collect(),
            mtime_exact,
            atime_exact,
            ..Self::default()
        };

        match &entry.kind {
            Kind::File { size, chunks } => {
                node.size = Some(*size);
                node.content = Some(chunks.iter().map(|digest| Id(digest.0)).collect());
            }
            Kind::Symlink { target } => {
                let (text, raw) = split_text(target);
                node.linktarget = Some(text);
                node.linktarget_raw = raw;
            }
            Kind::CharDevice(device) | Kind::BlockDevice(device) => node.device = Some(*device),
            Kind::Directory | Kind::Fifo | Kind::HardLink { .. } => {}
        }
        Ok(node)
    }

    pub(crate) fn name(&self) -> anyhow::Result<Vec<u8>> {
        unquote(&self.name).with_context(|| format!("the name {:?} is malformed", self.name))
    }

    /// The inode number that the node shares with its hard links, if it has any.
    pub(crate) fn shared_inode(&self) -> Option<u64> {
        let has_hard_links = self.subtree.is_none() && self.links.is_some_and(|links| links > 1);
        if has_hard_links { self.inode } else { None }
    }

    pub(crate) fn into_entry(self, path: Vec<u8>) -> anyhow::Result<Entry> {
        let kind = match &*self.kind {
            "dir" if self.subtree.is_some() => Kind::Directory,
            "file" => Kind::File {
                size: self.size.unwrap_or(0),
                chunks: self.content.into_iter().flatten().map(|id| Digest(id.0)).collect(),
            },
            "symlink" => Kind::Symlink {
                target: join_text(self.linktarget.unwrap_or_default(), self.linktarget_raw),
            },
            "fifo" => Kind::Fifo,
            "chardev" => Kind::CharDevice(self.device.unwrap_or(0)),
            "dev" => Kind::BlockDevice(self.device.unwrap_or(0)),
            other => bail!("{:?} has the unknown type {other:?}", self.name),
        };

        let special = SPECIAL_BITS.iter().filter(|(_, go)| self.mode & go != 0);
        let attributes = self.extended_attributes.into_iter();
        Ok(Entry {
            path,
            kind,
            uid: self.uid,
            gid: self.gid,
            mode: special.fold(self.mode & 0o777, |mode, (linux, _)| mode | linux),
            modified: self.mtime_exact.unwrap_or_else(|| file_time(self.mtime)),
            accessed: self.atime_exact.unwrap_or_else(|| file_time(self.atime)),
            attributes: attributes
                .map(|it| (join_text(it.name, it.name_raw), it.value.0))
                .collect(),
        })
    }
}

/// A callback that takes the id and the JSON of each finished tree.
type Store<'a> = &'a mut dyn FnMut(Id, &[u8]) -> anyhow::Result<()>;

/// The trees whose directories have not ended yet, outermost first, each with its own node.
struct OpenTrees<'a> {
    stack: Vec<(Node, Vec<u8>)>,
    store: Store<'a>,
}

impl OpenTrees<'_> {
    fn open(&mut self, node: Node) {
        self.stack.push((node, br#"{"nodes":["#.to_vec()));
    }

    fn append(&mut self, node: &Node) -> anyhow::Result<()> {
        let Some((_, json)) = self.stack.last_mut() else { return Ok(()) };
        if !json.ends_with(b"[") {
            json.push(b',');
        }
        Ok(serde_json::to_writer(json, node)?)
    }

    fn close(&mut self) -> anyhow::Result<Id> {
        let (node, mut json) = self.stack.pop().context("no tree is open")?;
        json.extend(b"]}\n");
        let id = Id::of(&json);
        (self.store)(id, &json)?;
        self.append(&Node { subtree: Some(id), ..node })?;
        Ok(id)
    }
}

/// Gives the trees of a listing to `store`, children first, and returns the id of the top one.
pub(crate) fn build(listing: &Listing, store: Store<'_>) -> anyhow::Result<Id> {
    let entries = listing.entries();
    let mut links = BTreeMap::new();
    for entry in entries {
        if let Kind::HardLink { first } = entry.kind {
            *links.entry(first as usize).or_insert(1) += 1;
        }
    }

    let mut trees = OpenTrees { stack: Vec::new(), store };
    trees.open(Node::default());
    for (position, entry) in entries.iter().enumerate() {
        let depth = if position == 0 { 0 } else { entry.path.split(|byte| *byte == b'/').count() };
        while trees.stack.len() > depth + 1 {
            trees.close()?;
        }

        let first =
            if let Kind::HardLink { first } = entry.kind { first as usize } else { position };
        let name = if position == 0 { ROOT.as_bytes() } else { entry.name() };
        let mut node = Node::new(name, &entries[first])?;
        if let Some(count) = links.get(&first) {
            node.links = Some(*count);
            node.inode = Some(first as u64);
        }
        if entry.kind == Kind::Directory { trees.open(node) } else { trees.append(&node)? }
    }

    while trees.stack.len() > 1 {
        trees.close()?;
    }
    trees.close()
}
