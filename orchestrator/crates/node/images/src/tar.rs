//! Reading untrusted tar streams, one member at a time.
//!
//! Layers come from many writers: old V7, ustar, GNU's long names and sparse files, and PAX records,
//! whose values may hold any byte (a file's capabilities do). Each description of a member is bounded,
//! so that a hostile layer cannot fill the memory. The fields of the 512-byte header itself are read
//! by the `tar` crate, which also writes the archives made here.

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use tar::{EntryType, Header};

const BLOCK: usize = 512;
/// Long names and PAX records of one member together.
const EXTENSION_BYTES_MAX: u64 = 1 << 20;
/// The kernel takes no longer path.
const PATH_BYTES_MAX: usize = 4096;
/// Pieces of one sparse file.
const PIECES_MAX: usize = 1 << 16;

/// One member of an archive, without its content.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Member {
    pub(super) path: PathBuf,
    pub(super) kind: Kind,
    pub(super) mode: u32,
    pub(super) owner: u32,
    pub(super) group: u32,
    pub(super) modified: Time,
    /// Extended attributes, by name.
    pub(super) attributes: Vec<(OsString, Vec<u8>)>,
}

/// Seconds since 1970, and nanoseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Time {
    pub(super) seconds: i64,
    pub(super) nanoseconds: i64,
}

/// What a member is.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Kind {
    File(Content),
    Directory,
    Symlink(PathBuf),
    /// A second name of an earlier member.
    Link(PathBuf),
    Fifo,
    Character {
        major: u32,
        minor: u32,
    },
    Block {
        major: u32,
        minor: u32,
    },
}

/// What a file holds; the bytes themselves are read from the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Content {
    /// Length of the file.
    pub(super) size: u64,
    /// Offset and length of what is stored, in order; between the pieces lie holes.
    pub(super) pieces: Vec<(u64, u64)>,
}

impl Content {
    fn plain(size: u64) -> Self {
        Self { size, pieces: vec![(0, size)] }
    }
}

/// A tar stream. After [`Archive::next`], read that member's content from the archive itself;
/// unread content is skipped.
pub(super) struct Archive<R> {
    inner: R,
    /// Bytes of the current member that were not read yet, and the padding behind them.
    content: u64,
    padding: u64,
}

/// The values that extension members (PAX, GNU) set for the next member.
#[derive(Debug, Default)]
struct Extensions {
    bytes: u64,
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    owner: Option<u32>,
    group: Option<u32>,
    modified: Option<Time>,
    attributes: Vec<(OsString, Vec<u8>)>,
    sparse: Sparse,
}

/// GNU's sparse files in PAX records: three versions of one idea.
#[derive(Debug, Default)]
struct Sparse {
    /// The map lies before the content.
    inside: bool,
    path: Option<Vec<u8>>,
    size: Option<u64>,
    numbers: Vec<u64>,
}

impl<R: Read> Read for Archive<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let room = usize::try_from(self.content).unwrap_or(usize::MAX).min(buffer.len());
        if room == 0 {
            return Ok(0);
        }
        let length = self.inner.read(&mut buffer[..room])?;
        if length == 0 {
            return Err(cut());
        }
        self.content -= length as u64;
        Ok(length)
    }
}

impl<R: Read> Archive<R> {
    pub(super) fn new(inner: R) -> Self {
        Self { inner, content: 0, padding: 0 }
    }

    /// The next member; `None` at the end of the archive.
    pub(super) fn next(&mut self) -> io::Result<Option<Member>> {
        let mut extensions = Extensions::default();
        loop {
            self.skip()?;
            let Some(header) = self.header()? else { return Ok(None) };
            let size = field(&header.as_old().size, header.entry_size())?;
            match header.entry_type() {
                EntryType::GNULongName => {
                    extensions.path = Some(self.text(size, &mut extensions.bytes)?)
                }
                EntryType::GNULongLink => {
                    extensions.link = Some(self.text(size, &mut extensions.bytes)?)
                }
                EntryType::XHeader => {
                    let records = self.extension(size, &mut extensions.bytes)?;
                    extensions.read(&records)?;
                }
                // Defaults for all members: comments of `git archive`, in practice.
                EntryType::XGlobalHeader => self.expect(size),
                // Whatever their header claims, these have no content.
                EntryType::Link
                | EntryType::Symlink
                | EntryType::Char
                | EntryType::Block
                | EntryType::Directory
                | EntryType::Fifo => return self.member(&header, extensions).map(Some),
                _ => {
                    self.expect(extensions.size.unwrap_or(size));
                    return self.member(&header, extensions).map(Some);
                }
            }
        }
    }

    fn member(&mut self, header: &Header, extensions: Extensions) -> io::Result<Member> {
        let path = extensions.sparse.path.clone().or_else(|| extensions.path.clone());
        let path = path.unwrap_or_else(|| header.path_bytes().into_owned());
        if path.len().max(extensions.link.as_ref().map_or(0, Vec::len)) > PATH_BYTES_MAX {
            return Err(broken(format!("a name is longer than {PATH_BYTES_MAX} bytes")));
        }
        let link = || {
            let link = extensions.link.clone().or_else(|| header.link_name_bytes().map(Into::into));
            link.map(to_path).ok_or_else(|| broken("a link leads nowhere"))
        };
        let device = || -> io::Result<(u32, u32)> {
            Ok((header.device_major()?.unwrap_or(0), header.device_minor()?.unwrap_or(0)))
        };
        let kind = match header.entry_type() {
            // Archives older than the type of directories end their names with a slash.
            EntryType::Regular if path.ends_with(b"/") => Kind::Directory,
            EntryType::Regular | EntryType::Continuous => Kind::File(self.content(&extensions)?),
            EntryType::GNUSparse => Kind::File(self.old_sparse(header)?),
            EntryType::Directory => Kind::Directory,
            EntryType::Symlink => Kind::Symlink(link()?),
            EntryType::Link => Kind::Link(link()?),
            EntryType::Fifo => Kind::Fifo,
            EntryType::Char => device().map(|(major, minor)| Kind::Character { major, minor })?,
            EntryType::Block => device().map(|(major, minor)| Kind::Block { major, minor })?,
            other => {
                return Err(broken(format!(
                    "unknown type {:?} of member",
                    other.as_byte() as char
                )));
            }
        };
        let raw = header.as_old();
        let id = |extensions: Option<u32>, read: io::Result<u64>| match extensions {
            Some(id) => Ok(id),
            None => u32::try_from(read?).map_err(|_| broken("an owner beyond 32 bits")),
        };
        let seconds = i64::try_from(header.mtime().unwrap_or(0)).unwrap_or(0);
        Ok(Member {
            path: to_path(path),
            kind,
            mode: field(&raw.mode, header.mode())? & 0o7777,
            owner: id(extensions.owner, field(&raw.uid, header.uid()))?,
            group: id(extensions.group, field(&raw.gid, header.gid()))?,
            modified: extensions.modified.unwrap_or(Time { seconds, nanoseconds: 0 }),
            attributes: extensions.attributes,
        })
    }

    fn expect(&mut self, size: u64) {
        self.content = size;
        self.padding = size.wrapping_neg() % BLOCK as u64;
    }

    /// Passes over what nobody read of the current member.
    fn skip(&mut self) -> io::Result<()> {
        let left = self.content.saturating_add(std::mem::take(&mut self.padding));
        self.content = 0;
        let skipped = io::copy(&mut (&mut self.inner).take(left), &mut io::sink())?;
        if skipped < left { Err(cut()) } else { Ok(()) }
    }

    /// The next header, or `None` at the end: a block of zeros, or no more blocks.
    fn header(&mut self) -> io::Result<Option<Header>> {
        let mut header = Header::new_old();
        let block = header.as_mut_bytes();
        let mut filled = 0;
        while filled < BLOCK {
            match self.inner.read(&mut block[filled..])? {
                0 if filled == 0 => return Ok(None),
                0 => return Err(cut()),
                length => filled += length,
            }
        }
        if block.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let sum = |block: &[u8]| block.iter().map(|byte| u32::from(*byte)).sum::<u32>();
        let found = sum(&block[..148]) + 8 * u32::from(b' ') + sum(&block[156..]);
        if header.cksum()? != found {
            return Err(broken("a header's checksum is wrong"));
        }
        Ok(Some(header))
    }

    /// The whole content of a member that describes the next one.
    fn extension(&mut self, size: u64, seen: &mut u64) -> io::Result<Vec<u8>> {
        *seen = seen.saturating_add(size);
        if *seen > EXTENSION_BYTES_MAX {
            return Err(broken("a member's description is longer than 1 MiB"));
        }
        self.expect(size);
        let mut text = Vec::new();
        self.read_to_end(&mut text)?;
        Ok(text)
    }

    fn text(&mut self, size: u64, seen: &mut u64) -> io::Result<Vec<u8>> {
        let mut text = self.extension(size, seen)?;
        let end = text.iter().position(|byte| *byte == 0).unwrap_or(text.len());
        text.truncate(end);
        Ok(text)
    }

    /// The content map of a regular file, which PAX records may declare sparse.
    fn content(&mut self, extensions: &Extensions) -> io::Result<Content> {
        let stored = self.content;
        let sparse = &extensions.sparse;
        if sparse.inside {
            let count = self.number()?;
            let numbers = (0..count.saturating_mul(2)).take(2 * PIECES_MAX + 1);
            let numbers = numbers.map(|_| self.number()).collect::<io::Result<Vec<u64>>>()?;
            // The map is padded like a member.
            let read = stored - self.content;
            let padding = read.wrapping_neg() % BLOCK as u64;
            io::copy(&mut self.by_ref().take(padding), &mut io::sink())?;
            return pieces(&numbers, sparse.size, self.content);
        }
        match sparse.size {
            Some(_) => pieces(&sparse.numbers, sparse.size, stored),
            None => Ok(Content::plain(stored)),
        }
    }

    /// A decimal number and its newline, within the content.
    fn number(&mut self) -> io::Result<u64> {
        let mut digits = String::new();
        let mut byte = [0];
        loop {
            self.read_exact(&mut byte)?;
            match byte[0] {
                b'\n' => return digits.parse().map_err(|_| broken("a sparse file's map")),
                digit if digits.len() < 20 => digits.push(char::from(digit)),
                _ => return Err(broken("a sparse file's map")),
            }
        }
    }

    /// A sparse file as GNU tar wrote them first: the map is in the header, and in blocks behind it.
    fn old_sparse(&mut self, header: &Header) -> io::Result<Content> {
        let gnu = header.as_gnu().ok_or_else(|| broken("a sparse file without GNU's header"))?;
        let mut numbers = Vec::new();
        let mut add = |part: &tar::GnuSparseHeader| -> io::Result<()> {
            if !part.is_empty() {
                numbers.extend([part.offset()?, part.length()?]);
            }
            Ok(())
        };
        gnu.sparse.iter().try_for_each(&mut add)?;
        let mut more = gnu.is_extended();
        for _ in 0..PIECES_MAX {
            if !more {
                break;
            }
            let mut block = tar::GnuExtSparseHeader::new();
            self.inner.read_exact(block.as_mut_bytes())?;
            block.sparse().iter().try_for_each(&mut add)?;
            more = block.is_extended();
        }
        pieces(&numbers, Some(gnu.real_size()?), self.content)
    }
}

impl Extensions {
    /// Reads PAX records: `<length> <key>=<value>\n`, where the length counts all of it.
    fn read(&mut self, mut records: &[u8]) -> io::Result<()> {
        let wrong = || broken("a PAX record");
        while !records.is_empty() {
            let space = records.iter().position(|byte| *byte == b' ').ok_or_else(wrong)?;
            let length: usize = number(&records[..space]).ok_or_else(wrong)?;
            let record = records.get(space + 1..length).ok_or_else(wrong)?;
            let record = record.strip_suffix(b"\n").ok_or_else(wrong)?;
            let equals = record.iter().position(|byte| *byte == b'=').ok_or_else(wrong)?;
            self.record(&record[..equals], &record[equals + 1..])?;
            records = &records[length..];
        }
        Ok(())
    }

    fn record(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let wrong = || broken(format!("PAX record {}", String::from_utf8_lossy(key)));
        let whole = || number::<u64>(value).ok_or_else(wrong);
        let id = || number::<u32>(value).ok_or_else(wrong);
        match key {
            // An empty value cancels an earlier record.
            b"path" => self.path = (!value.is_empty()).then(|| value.to_owned()),
            b"linkpath" => self.link = (!value.is_empty()).then(|| value.to_owned()),
            b"size" => self.size = Some(whole()?),
            b"uid" => self.owner = Some(id()?),
            b"gid" => self.group = Some(id()?),
            b"mtime" => self.modified = Some(Time::parse(value).ok_or_else(wrong)?),
            b"GNU.sparse.major" => self.sparse.inside = value == b"1",
            b"GNU.sparse.name" => self.sparse.path = Some(value.to_owned()),
            b"GNU.sparse.size" | b"GNU.sparse.realsize" => self.sparse.size = Some(whole()?),
            b"GNU.sparse.offset" | b"GNU.sparse.numbytes" => self.sparse.numbers.push(whole()?),
            b"GNU.sparse.map" => {
                let numbers = value.split(|byte| *byte == b',').map(number);
                self.sparse.numbers = numbers.collect::<Option<_>>().ok_or_else(wrong)?;
            }
            _ => {
                if let Some(name) = key.strip_prefix(b"SCHILY.xattr.") {
                    self.attributes.push((OsString::from_vec(name.to_owned()), value.to_owned()));
                }
            }
        }
        Ok(())
    }
}

impl Time {
    /// Seconds with a fraction perhaps, as in `1700000000.123456789`.
    fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        let seconds: i64 = whole.parse().ok()?;
        let digits: String = fraction.chars().chain(std::iter::repeat('0')).take(9).collect();
        let nanoseconds: i64 = digits.parse().ok()?;
        if whole.starts_with('-') && nanoseconds > 0 {
            return Some(Self { seconds: seconds - 1, nanoseconds: 1_000_000_000 - nanoseconds });
        }
        Some(Self { seconds, nanoseconds })
    }
}

/// Pairs of offset and length, checked: in order, apart, within the file, and all that is stored.
fn pieces(numbers: &[u64], size: Option<u64>, stored: u64) -> io::Result<Content> {
    let wrong = || broken("a sparse file's map");
    let size = size.ok_or_else(wrong)?;
    if !numbers.len().is_multiple_of(2) || numbers.len() > 2 * PIECES_MAX {
        return Err(wrong());
    }
    let pieces: Vec<(u64, u64)> =
        numbers.as_chunks().0.iter().map(|&[offset, length]| (offset, length)).collect();
    let mut end = 0_u64;
    let mut sum = 0_u64;
    for (offset, length) in &pieces {
        if *offset < end {
            return Err(wrong());
        }
        end = offset.checked_add(*length).ok_or_else(wrong)?;
        sum += length;
    }
    if end > size || sum != stored {
        return Err(wrong());
    }
    Ok(Content { size, pieces })
}

/// A number of a header; a blank field is 0, as every other reader has it.
fn field<T: Default>(raw: &[u8], read: io::Result<T>) -> io::Result<T> {
    let blank = raw.iter().all(|byte| matches!(byte, 0 | b' '));
    if blank { Ok(T::default()) } else { read }
}

fn number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn to_path(bytes: Vec<u8>) -> PathBuf {
    PathBuf::from(OsString::from_vec(bytes))
}

fn broken(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("not a readable tar archive: {what}"))
}

fn cut() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the tar archive ends in the middle")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member whose header is written field by field, so that it may lie.
    fn member(kind: u8, name: &[u8], size: u64, content: &[u8]) -> Vec<u8> {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name);
        header.set_entry_type(EntryType::new(kind));
        header.set_mode(0o4755);
        header.set_uid(7);
        header.set_gid(8);
        header.set_mtime(9);
        header.set_size(size);
        header.set_cksum();
        let mut bytes = header.as_bytes().to_vec();
        bytes.extend(content);
        bytes.resize(bytes.len().next_multiple_of(BLOCK), 0);
        bytes
    }

    fn records(records: &[(&str, &[u8])]) -> Vec<u8> {
        let mut all = Vec::new();
        for (key, value) in records {
            let rest = key.len() + value.len() + 3;
            let length = (1..).find(|digits| (rest + digits).to_string().len() == *digits);
            let length = rest + length.expect("some number of digits fits");
            all.extend(format!("{length} {key}=").bytes());
            all.extend(*value);
            all.push(b'\n');
        }
        member(b'x', b"pax", all.len() as u64, &all)
    }

    fn read(archive: &[u8]) -> io::Result<Vec<(Member, Vec<u8>)>> {
        let mut archive = Archive::new(archive);
        let mut all = Vec::new();
        while let Some(member) = archive.next()? {
            let mut content = Vec::new();
            archive.read_to_end(&mut content)?;
            all.push((member, content));
        }
        Ok(all)
    }

    #[test]
    fn records_may_hold_any_byte_and_count_for_one_member() {
        let bytes = [
            records(&[
                ("SCHILY.xattr.security.capability", b"\x01\n\n\0"),
                ("mtime", b"12.5"),
                ("path", "lång/name".as_bytes()),
                ("uid", b"3000000"),
            ]),
            member(b'0', b"short", 3, b"abc"),
            member(b'0', b"next", 0, b""),
            vec![0; 2 * BLOCK],
        ];
        let all = read(&bytes.concat()).expect("is whole");
        let (first, content) = &all[0];
        assert_eq!(first.path, PathBuf::from("lång/name"));
        assert_eq!(first.attributes, [("security.capability".into(), b"\x01\n\n\0".to_vec())]);
        assert_eq!((first.owner, first.group, first.mode), (3_000_000, 8, 0o4755));
        assert_eq!(first.modified, Time { seconds: 12, nanoseconds: 500_000_000 });
        assert_eq!(content, b"abc");
        assert_eq!((all[1].0.path.clone(), all[1].0.owner), (PathBuf::from("next"), 7));
    }

    #[test]
    fn blank_numbers_are_zero() {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[0] = b'a';
        header.set_cksum();
        let all = read(header.as_bytes()).expect("is whole");
        let member = &all[0].0;
        assert_eq!((member.mode, member.owner, member.group), (0, 0, 0));
        assert_eq!(member.kind, Kind::File(Content::plain(0)));
    }

    #[test]
    fn long_names_of_gnu_are_read_and_links_have_no_content() {
        let long = "d/".repeat(200) + "f";
        let bytes = [
            member(b'L', b"././@LongLink", long.len() as u64 + 1, format!("{long}\0").as_bytes()),
            member(b'K', b"././@LongLink", 5, b"/else"),
            // The size of a link is that of its target in some archives; nothing follows.
            member(b'1', b"short", 1000, b""),
            member(b'0', b"old/", 0, b""),
        ];
        let all = read(&bytes.concat()).expect("is whole");
        assert_eq!(all[0].0.path, PathBuf::from(long));
        assert_eq!(all[0].0.kind, Kind::Link("/else".into()));
        assert_eq!(all[1].0.kind, Kind::Directory);
    }

    #[test]
    fn sparse_files_keep_their_holes() {
        let expected = Content { size: 5000, pieces: vec![(0, 3), (4096, 2)] };
        let mut map = b"2\n0\n3\n4096\n2\n".to_vec();
        map.resize(BLOCK, 0);
        map.extend(b"abcde");
        let inside = [
            records(&[
                ("GNU.sparse.major", b"1"),
                ("GNU.sparse.minor", b"0"),
                ("GNU.sparse.name", b"real"),
                ("GNU.sparse.realsize", b"5000"),
            ]),
            member(b'0', b"GNUSparseFile.1/real", map.len() as u64, &map),
        ];
        let listed = [
            records(&[
                ("GNU.sparse.size", b"5000"),
                ("GNU.sparse.name", b"real"),
                ("GNU.sparse.map", b"0,3,4096,2"),
            ]),
            member(b'0', b"other", 5, b"abcde"),
        ];
        for bytes in [inside, listed] {
            let all = read(&bytes.concat()).expect("is whole");
            assert_eq!(all[0].0.path, PathBuf::from("real"));
            assert_eq!(all[0].0.kind, Kind::File(expected.clone()));
            assert_eq!(all[0].1, b"abcde");
        }
    }

    #[test]
    fn what_is_broken_or_boundless_is_refused() {
        let whole = member(b'0', b"a", 600, &[1; 600]);
        let mut changed = whole.clone();
        changed[0] = b'b';
        for (bytes, says) in [
            (changed, "checksum"),
            (whole[..100].to_vec(), "ends in the middle"),
            (whole[..900].to_vec(), "ends in the middle"),
            (member(b'x', b"pax", 2 << 20, b""), "longer than 1 MiB"),
            (member(b'x', b"pax", 9, b"99 path=a"), "PAX"),
            (member(b'V', b"volume", 0, b""), "unknown type"),
            (
                [
                    records(&[("GNU.sparse.size", b"9"), ("GNU.sparse.map", b"5,3,1,2")]),
                    member(b'0', b"a", 5, b"abcde"),
                ]
                .concat(),
                "sparse",
            ),
        ] {
            let error = read(&bytes).expect_err(says).to_string();
            assert!(error.contains(says), "{error}");
        }
        assert!(read(b"").expect("an empty layer has no members").is_empty());
    }
}
