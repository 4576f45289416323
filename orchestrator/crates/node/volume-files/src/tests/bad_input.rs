//! Listings, chunks and directories that are not as they should be.

use bytes::Bytes;

use super::*;

fn entry(path: &str, kind: Kind) -> Entry {
    let (modified, accessed, attributes) = Default::default();
    let (uid, gid) = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
    Entry { path: path.into(), kind, uid, gid, mode: 0o700, modified, accessed, attributes }
}

fn file(content: &[u8]) -> Kind {
    Kind::File { size: content.len() as u64, chunks: vec![Digest::of(content)] }
}

fn listing(entries: impl IntoIterator<Item = Entry>) -> Result<Listing> {
    let entries = [entry("", Kind::Directory)].into_iter().chain(entries);
    Listing::new(entries.collect(), Some(State::default()))
}

#[test]
fn a_listing_that_is_no_tree_below_its_root_is_refused() {
    let link = || Kind::Symlink { target: b"/".to_vec() };
    let fifo = |path| entry(path, Kind::Fifo);
    for entries in [
        vec![fifo("..")],
        vec![fifo(".")],
        vec![fifo("")],
        vec![fifo("/a")],
        vec![fifo("a\0")],
        vec![fifo(&"a".repeat(256))],
        vec![fifo("../a")],
        vec![fifo("a/b")],
        vec![fifo("a"), fifo("a")],
        vec![fifo("b"), fifo("a")],
        vec![entry("a", Kind::Directory), fifo("a//b")],
        vec![entry("a", link()), fifo("a/b")],
        vec![entry("a", Kind::HardLink { first: 0 })],
        vec![entry("a", Kind::HardLink { first: 1 })],
        vec![entry("a", Kind::File { size: 1, chunks: Vec::new() })],
        vec![Entry { uid: u32::MAX, ..fifo("a") }],
        vec![Entry { mode: 0o10000, ..fifo("a") }],
    ] {
        let kind = listing(entries.clone()).err().map(|error| error.kind);
        assert_eq!(kind, Some(ErrorKind::Invalid), "{entries:?}");
    }
    assert!(Listing::new(Vec::new(), None).is_err());
    assert!(Listing::new(vec![entry("", link())], None).is_err());
}

#[test]
fn the_encoding_is_fixed_and_every_shortened_one_is_refused() -> Outcome {
    let mut link = Entry { uid: 1, gid: 2, ..entry("l", Kind::Symlink { target: b"t".to_vec() }) };
    link.modified = Time { seconds: -1, nanoseconds: 3 };
    link.attributes.insert(b"n".to_vec(), b"v".to_vec());
    let expected = b"\0\0\0\x01ll\0\0\0\x01t\0\0\0\x01\0\0\0\x02\0\0\x01\xc0\
        \xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\x03\0\0\0\0\0\0\0\0\0\0\0\0\
        \0\0\0\x01\0\0\0\x01n\0\0\0\x01v";
    assert_eq!(codec::encode_entries(&[link.clone()]), expected);
    for entries in [[link], [entry("f", file(b"x"))]] {
        let bytes = codec::encode_entries(&entries);
        assert_eq!(codec::decode_entries(&bytes)?, entries);
        assert!((1..bytes.len()).all(|length| codec::decode_entries(&bytes[..length]).is_err()));
    }
    Ok(())
}

/// One round, and the same bytes for every chunk.
struct Fixed(Listing, Option<&'static [u8]>);

#[async_trait]
impl Source for Fixed {
    async fn list(&mut self) -> Result<Arc<Listing>> {
        Ok(Arc::new(self.0.clone()))
    }

    async fn read(&mut self, chunks: &[ChunkId]) -> Result<Vec<Chunk>> {
        let chunk = |id: &ChunkId| self.1.map(|data| Chunk::new(*id, Bytes::from_static(data)));
        Ok(chunks.iter().filter_map(chunk).collect())
    }
}

#[tokio::test]
async fn a_damaged_or_missing_chunk_names_its_file_and_nothing_is_committed() -> Outcome {
    let (place, listing) = (Place::new()?, listing([entry("f", file(b"good"))])?);
    for (data, why) in [(Some(&b"evil"[..]), "do not match"), (None, "no longer")] {
        let copied =
            copy(&mut Fixed(listing.clone(), data), &mut place.sink().await?, &|_| {}).await;
        let error = copied.err().ok_or("it fails")?;
        assert!(error.message.starts_with("/f: ") && error.message.contains(why), "{error}");
    }
    let mut sink = place.sink().await?;
    sink.begin(Arc::new(listing)).await?;
    let unlisted = Chunk::new(ChunkId { entry: 1, index: 1 }, Bytes::new());
    assert!(sink.write(vec![unlisted]).await.is_err() && sink.commit().await.is_err());
    assert_eq!(place.at("to/f").metadata()?.mode() & 0o777, 0o600);
    Ok(())
}

#[tokio::test]
async fn a_sink_writes_through_no_link_that_it_finds() -> Outcome {
    let place = Place::new()?;
    let entries = [entry("dir", Kind::Directory), entry("dir/secret", file(b"x"))];
    let listing =
        listing(entries.into_iter().chain(["hard", "soft"].map(|it| entry(it, file(b"x")))))?;
    let outside = describe(&place.at("outside"));
    symlink("../outside", place.at("to/dir"))?;
    symlink("../outside/secret", place.at("to/soft"))?;
    fs::hard_link(place.at("outside/secret"), place.at("to/hard"))?;
    copy(&mut Fixed(listing.clone(), Some(b"x")), &mut place.sink().await?, &|_| {}).await?;
    assert_eq!(describe(&place.at("outside")), outside);

    // The same, with a link that comes after the round has begun.
    fs::remove_file(place.at("to/dir/secret"))?;
    let mut sink = place.sink().await?;
    let missing = sink.begin(Arc::new(listing)).await?;
    fs::remove_dir_all(place.at("to/dir"))?;
    symlink("../outside", place.at("to/dir"))?;
    assert!(sink.write(vec![Chunk::new(missing[0], Bytes::from_static(b"x"))]).await.is_err());
    assert_eq!(describe(&place.at("outside")), outside);
    Ok(())
}

#[tokio::test]
async fn a_source_reads_through_no_link_or_fifo_that_replaces_what_it_has_listed() -> Outcome {
    let place = Place::new()?;
    fs::create_dir(place.at("from/dir"))?;
    // They have the content of the file outside, so no checksum would stop that.
    for name in ["from/dir/secret", "from/fifo", "from/file", "from/kept"] {
        fs::write(place.at(name), "secret")?;
    }
    let mut source = DirectorySource::open(&place.at("from")).await?;
    let ids = Vec::from_iter(source.list().await?.chunks().map(|(id, _)| id));
    fs::remove_dir_all(place.at("from/dir"))?;
    ["from/fifo", "from/file"].into_iter().try_for_each(|name| fs::remove_file(place.at(name)))?;
    symlink("../outside", place.at("from/dir"))?;
    symlink(place.at("outside/secret"), place.at("from/file"))?;
    rustix::fs::mknodat(CWD, place.at("from/fifo"), FileType::Fifo, Mode::RWXU, 0)?;
    assert_eq!(Vec::from_iter(source.read(&ids).await?.iter().map(|chunk| chunk.id)), ids[3..]);
    Ok(())
}

#[tokio::test]
async fn a_volume_beyond_the_limits_or_one_that_vanishes_is_refused() -> Outcome {
    let place = Place::new()?;
    File::create(place.at("from/huge"))?.set_len(9 << 40)?;
    let error = place.copy().await.err().ok_or("it is too large")?;
    assert!(error.kind == ErrorKind::TooLarge && error.message.starts_with("/huge: "), "{error}");
    fs::remove_file(place.at("from/huge"))?;
    let deep = entry(&"d/".repeat(limits::DEPTH_MAX), Kind::Directory);
    assert_eq!(listing([deep]).err().map(|error| error.kind), Some(ErrorKind::TooLarge));

    let mut source = DirectorySource::open(&place.at("from")).await?;
    fs::remove_dir(place.at("from"))?;
    assert!(source.list().await.is_err(), "it must not pass for an empty volume");
    Ok(())
}
