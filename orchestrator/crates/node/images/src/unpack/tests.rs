//! Layers as other tools write them, and as attackers would.

use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};

use tar::{EntryType, Header};

use super::*;

/// A member to be: type, name, link target or content, mode.
type Entry<'a> = (EntryType, &'a str, &'a str, u32);

const FILE: EntryType = EntryType::Regular;
const DIR: EntryType = EntryType::Directory;
const LINK: EntryType = EntryType::Link;
const SYMLINK: EntryType = EntryType::Symlink;

fn archive(entries: &[Entry<'_>]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (kind, name, text, mode) in entries {
        let mut header = Header::new_gnu();
        // Written raw: the builder itself refuses some names that these tests are about.
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(*kind);
        header.set_mode(*mode);
        let id = u64::from(nix::unistd::geteuid().as_raw());
        header.set_uid(id);
        header.set_gid(id);
        header.set_mtime(1_000_000_000);
        if matches!(*kind, LINK | SYMLINK) {
            header.as_old_mut().linkname[..text.len()].copy_from_slice(text.as_bytes());
            header.set_size(0);
            header.set_cksum();
            builder.append(&header, io::empty()).expect("a Vec takes bytes");
        } else {
            header.set_size(text.len() as u64);
            header.set_cksum();
            builder.append(&header, text.as_bytes()).expect("a Vec takes bytes");
        }
    }
    builder.into_inner().expect("a Vec takes bytes")
}

struct Unpacked {
    dir: tempfile::TempDir,
    outcome: io::Result<BTreeSet<PathBuf>>,
}

impl Unpacked {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("layer").join(name)
    }

    fn metadata(&self, name: &str) -> std::fs::Metadata {
        std::fs::symlink_metadata(self.path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    fn text(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    fn is_opaque(&self, name: &str) -> bool {
        let mark = xattr::get(self.path(name), OPAQUE_ATTRIBUTE.as_str()).expect("is readable");
        mark.as_deref() == Some(b"y")
    }

    fn is_whiteout(&self, name: &str) -> bool {
        let metadata = self.metadata(name);
        metadata.file_type().is_char_device() && metadata.rdev() == 0
    }
}

fn unpacked(entries: &[Entry<'_>]) -> Unpacked {
    let dir = tempfile::tempdir().expect("a directory for the test");
    let root = dir.path().join("layer");
    std::fs::create_dir(&root).expect("is new");
    let outcome = unpack(archive(entries).as_slice(), &root);
    Unpacked { dir, outcome }
}

#[test]
fn names_end_at_the_root_of_the_layer() {
    let layer = unpacked(&[
        (FILE, "../up", "1", 0o644),
        (FILE, "a/../../../b", "2", 0o644),
        (FILE, "/etc/c", "3", 0o644),
        (FILE, "./d", "4", 0o644),
        (DIR, "./", "", 0o700),
        (SYMLINK, "away", "/", 0o777),
        (FILE, "away/e", "5", 0o644),
        (SYMLINK, "climb", "../../..", 0o777),
        (FILE, "climb/f", "6", 0o644),
        (SYMLINK, "absent", "/var/new", 0o777),
        (FILE, "absent/g", "7", 0o644),
        (LINK, "h", "../../up", 0o644),
    ]);
    layer.outcome.as_ref().expect("every name has a place inside");
    for (name, text) in
        [("up", "1"), ("b", "2"), ("etc/c", "3"), ("d", "4"), ("e", "5"), ("f", "6"), ("h", "1")]
    {
        assert_eq!(layer.text(name), text);
    }
    assert_eq!(layer.text("var/new/g"), "7");
    let outside = std::fs::read_dir(layer.dir.path()).expect("is there").count();
    assert_eq!(outside, 1, "nothing lies beside the layer");
}

#[test]
fn what_cannot_be_is_refused() {
    for (entries, says) in [
        (&[(FILE, "a/.wh..", "", 0)][..], "a whiteout without a valid file name"),
        (&[(FILE, "a/.wh...", "", 0)], "a whiteout without a valid file name"),
        (&[(LINK, "a", "/usr/bin/absent", 0)], "which the layer lacks"),
        (&[(SYMLINK, "a", "b", 0), (SYMLINK, "b", "a", 0), (FILE, "a/c", "", 0)], "symbolic links"),
        (&[(FILE, "a", "", 0o644), (FILE, "a/b", "", 0o644)], "a/b"),
    ] {
        let error = unpacked(entries).outcome.expect_err(says).to_string();
        assert!(error.contains(says), "{error}");
    }
}

#[test]
fn links_of_all_kinds_lead_where_the_image_says() {
    let layer = unpacked(&[
        (DIR, "usr/bin", "", 0o755),
        (FILE, "usr/bin/tool", "text", 0o4755),
        (SYMLINK, "bin", "usr/bin", 0o777),
        // kaniko writes absolute targets; others go through links.
        (LINK, "first", "/usr/bin/tool", 0o755),
        (LINK, "second", "bin/tool", 0o755),
        (SYMLINK, "soft", "/nowhere", 0o777),
        (LINK, "third", "soft", 0o777),
    ]);
    layer.outcome.as_ref().expect("is good");
    let tool = layer.metadata("usr/bin/tool");
    assert_eq!((tool.nlink(), tool.mode() & 0o7777), (3, 0o4755));
    assert_eq!(layer.metadata("first").ino(), tool.ino());
    assert_eq!(layer.metadata("second").ino(), tool.ino());
    assert!(layer.metadata("third").is_symlink(), "the link itself has a second name");
    assert_eq!(layer.metadata("usr/bin").mtime(), 1_000_000_000, "filling changed it before");
}

#[test]
fn later_members_replace_earlier_ones() {
    let layer = unpacked(&[
        (FILE, "a", "old", 0o644),
        (FILE, "a", "new", 0o600),
        (DIR, "d", "", 0o755),
        (FILE, "d/x", "", 0o644),
        (DIR, "d", "", 0o700),
        (DIR, "e", "", 0o755),
        (FILE, "e/x", "", 0o644),
        (FILE, "e", "file", 0o644),
    ]);
    layer.outcome.as_ref().expect("is good");
    assert_eq!((layer.text("a").as_str(), layer.text("e").as_str()), ("new", "file"));
    assert_eq!(layer.metadata("d").mode() & 0o7777, 0o700);
    assert!(layer.path("d/x").exists(), "a directory is described anew, not emptied");
}

#[test]
fn directories_without_description_are_told() {
    let layer = unpacked(&[
        (FILE, "tmp/a/file", "", 0o644),
        (FILE, "var/log/file", "", 0o644),
        (DIR, "var/log", "", 0o755),
    ]);
    let implied = layer.outcome.expect("is good");
    assert_eq!(implied, ["tmp", "tmp/a", "var"].map(PathBuf::from).into());
}

#[test]
fn whiteouts_speak_of_lower_layers_only() {
    if !::tests::root("images::unpack::whiteouts_speak_of_lower_layers_only") {
        return;
    }
    let layer = unpacked(&[
        (FILE, "d/.wh.gone", "", 0),
        (FILE, "o/.wh..wh..opq", "", 0),
        (FILE, "o/new", "", 0o644),
        // Replaced in the same layer, in either order.
        (FILE, ".wh.first", "", 0),
        (DIR, "first", "", 0o755),
        (FILE, "first/new", "", 0o644),
        (DIR, "second", "", 0o755),
        (FILE, "second/new", "", 0o644),
        (FILE, ".wh.second", "", 0),
        (FILE, ".wh.third", "", 0),
        (FILE, "third/new", "", 0o644),
        (FILE, "fourth", "text", 0o644),
        (FILE, ".wh.fourth", "", 0),
    ]);
    layer.outcome.as_ref().expect("is good");
    assert!(layer.is_whiteout("d/gone"));
    for directory in ["o", "first", "second", "third"] {
        assert!(layer.is_opaque(directory), "{directory}");
        assert!(layer.path(directory).join("new").exists(), "{directory}");
    }
    assert_eq!(layer.text("fourth"), "text");
}

#[test]
fn devices_pipes_owners_and_attributes_are_kept() {
    if !::tests::root("images::unpack::devices_pipes_owners_and_attributes_are_kept") {
        return;
    }
    let mut records = tar::Builder::new(Vec::new());
    let capability: &[u8] = b"\x01\0\0\x02\0\x0a\0\0\0\0\0\0\0\0\0\0\0\0\0\0";
    let attributes = [
        ("SCHILY.xattr.security.capability", capability),
        ("SCHILY.xattr.trusted.overlay.opaque", b"y"),
    ];
    records.append_pax_extensions(attributes).expect("a Vec takes bytes");
    let mut header = Header::new_ustar();
    header.set_path("ping").expect("is short");
    header.set_mode(0o755);
    header.set_uid(12);
    header.set_gid(34);
    header.set_size(0);
    header.set_cksum();
    records.append(&header, io::empty()).expect("a Vec takes bytes");
    for (kind, name) in
        [(EntryType::Char, "null"), (EntryType::Block, "disk"), (EntryType::Fifo, "pipe")]
    {
        let mut header = Header::new_ustar();
        header.set_path(name).expect("is short");
        header.set_entry_type(kind);
        header.set_mode(0o666);
        header.set_uid(0);
        header.set_gid(6);
        header.set_device_major(1).expect("fits");
        header.set_device_minor(3).expect("fits");
        header.set_size(0);
        header.set_cksum();
        records.append(&header, io::empty()).expect("a Vec takes bytes");
    }
    let dir = tempfile::tempdir().expect("a directory for the test");
    let root = dir.path().join("layer");
    std::fs::create_dir(&root).expect("is new");
    let bytes = records.into_inner().expect("a Vec takes bytes");
    unpack(bytes.as_slice(), &root).expect("is good");
    let ping = std::fs::metadata(root.join("ping")).expect("is there");
    assert_eq!((ping.uid(), ping.gid()), (12, 34));
    let kept = xattr::get(root.join("ping"), "security.capability").expect("is readable");
    assert_eq!(kept.as_deref(), Some(capability), "giving the file away came first");
    let foreign = xattr::get(root.join("ping"), OPAQUE_ATTRIBUTE.as_str()).expect("is readable");
    assert_eq!(foreign, None, "a layer does not speak overlayfs's language");
    let null = std::fs::metadata(root.join("null")).expect("is there");
    assert!(null.file_type().is_char_device());
    assert_eq!((null.rdev(), null.mode() & 0o7777, null.gid()), (makedev(1, 3), 0o666, 6));
    let kind = |name| std::fs::metadata(root.join(name)).expect("is there").file_type();
    assert!(kind("disk").is_block_device() && kind("pipe").is_fifo());
}

#[test]
fn the_names_that_a_layer_keeps_in_memory_are_bounded() {
    let dir = tempfile::tempdir().expect("a directory for the test");
    let almost_all = "x".repeat((64 << 20) - 100);
    for entry in [(DIR, "described", "", 0o755), (FILE, "implied/file", "", 0o644)] {
        let mut layer = Layer::new(dir.path());
        layer.names.spend(Path::new(&almost_all)).expect("fits");
        let mut archive = Archive::new(io::Cursor::new(archive(&[entry])));
        let member = archive.next().expect("is whole").expect("has a member");
        let error = layer.add(&member, &mut archive).expect_err("is one too many");
        assert!(error.to_string().contains("more than 64 MiB"), "{error}");
    }
}

#[test]
fn names_stay_text_in_errors() {
    let dir = tempfile::tempdir().expect("a directory for the test");
    let layer = archive(&[(LINK, "a\x1b[2J", "b\n", 0o644)]);
    let error = unpack(layer.as_slice(), dir.path()).expect_err("the link leads nowhere");
    assert_eq!(error.to_string(), r"a\u{1b}[2J: links to b\n, which the layer lacks");
}
