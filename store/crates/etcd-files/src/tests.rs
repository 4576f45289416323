//! Out and in again: what a store holds survives its image, whatever the history, and a damaged
//! image is refused or read, never believed and never fatal.

use std::{cell::Cell, path::Path};

use bytes::Bytes;
use store_engine::{
    command::{
        Alarm, AlarmKind, Command, DeleteRange, KeyRange, LeaseId, MemberId, Op, Put, RangeQuery,
        Revision, Txn,
    },
    engine::{Budget, Engine, EngineConfig, Identity, Storage, maintenance},
    limits::LEASE_TTL_SECONDS_MAX,
    machine::rows::Version,
};

use super::{
    Conversion, ConvertError, Export, Image, ImportError, NewCluster, Options, ReadError,
    SmallBuckets, Source, hash_kv, import, page, status,
};

/// The same numbers from the same seed.
struct Random(u64);

impl Random {
    fn new(seed: u64) -> Self {
        Self(seed.wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }

    fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from((self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 11) % bound as u64)
            .expect("below a usize")
    }
}

struct Store {
    engine: Engine,
    index: u64,
}

impl Store {
    fn new() -> Self {
        let identity = Identity { cluster: 1, member: 2 };
        let engine = Engine::open(EngineConfig::new(Storage::memory(), identity));
        Self { engine: engine.expect("a new store opens"), index: 0 }
    }

    fn apply(&mut self, command: Command) {
        self.index += 1;
        self.engine.apply(self.index, None, &[command]).expect("memory does not fail");
    }

    fn revision(&self) -> i64 {
        self.engine.reader().view().revision().0
    }

    /// Anything that changes something.
    fn step(&mut self, random: &mut Random) {
        let key = |random: &mut Random| Bytes::from(format!("key/{:02}", random.below(24)));
        let put = |random: &mut Random, lease: i64| Put {
            key: key(random),
            value: Bytes::from(vec![b'v'; random.below(900) * (random.below(8) + 1)]),
            lease: LeaseId(lease),
            ..Put::default()
        };
        let command = match random.below(12) {
            0 => Command::LeaseGrant { id: LeaseId(random.below(6) as i64 - 3), ttl: 60 },
            1 => Command::LeaseRevoke(LeaseId(random.below(6) as i64 - 3)),
            2 => Command::Delete(DeleteRange { range: KeyRange::Key(key(random)), prev_kv: false }),
            3 => {
                let (from, to) = (key(random), key(random));
                Command::Delete(DeleteRange { range: KeyRange::Span(from, to), prev_kv: false })
            }
            4 => {
                let success = (0..3).map(|_| Op::Put(put(random, 0))).collect();
                Command::Txn(Txn { success, ..Txn::default() })
            }
            5 if random.below(6) == 0 => {
                let back = random.below(30) as i64;
                Command::Compact(Revision((self.revision() - back).max(1)))
            }
            6 => {
                let lease = random.below(6) as i64 - 3;
                Command::Put(put(random, lease))
            }
            _ => Command::Put(put(random, 0)),
        };
        self.apply(command);
    }

    fn image(&self) -> Vec<u8> {
        let export = Export::measure(self.engine.reader().consistent_snapshot())
            .expect("memory does not fail");
        let mut file = Vec::new();
        let digest = export.write(&mut file).expect("memory does not fail");
        assert_eq!(file.len() as u64, export.bytes(), "clients were told the length");
        assert_eq!(file.len() % 512, 0, "the digest is told by the rest");
        file.extend_from_slice(&digest);
        file
    }
}

/// Everything a client could ask.
fn contents(engine: &Engine) -> Vec<String> {
    let reader = engine.reader();
    let view = reader.view();
    let (revision, compacted) = (view.revision().0, view.compacted().0);
    let mut contents = vec![format!("{revision} {compacted} {:?}", view.alarms())];
    for lease in reader.leases() {
        contents.push(format!("{lease:?} {:?}", reader.lease(lease.0).map(|lease| lease.keys)));
    }
    for at in (compacted.max(1)..=revision).rev().step_by(7) {
        let query = RangeQuery { revision: Revision(at), ..RangeQuery::new(KeyRange::all()) };
        contents.push(format!("{at} {:?}", view.range(&query).map(|found| found.kvs)));
        contents.push(format!("{at} {:?}", view.hash_kv(Revision(at))));
    }
    let budget = Budget { revisions: usize::MAX >> 1, bytes: usize::MAX >> 1 };
    let history = view.history(Revision(compacted.max(1)).next(), budget);
    contents.push(format!("{:?}", history.map(|history| history.revised)));
    for start in ["", "key/12", "many/0700", "many/2100"] {
        let query =
            RangeQuery { count_only: true, ..RangeQuery::new(KeyRange::From(start.into())) };
        contents.push(format!("{start} {:?}", view.range(&query).map(|found| found.count)));
    }
    let sizes = view.sizes();
    contents.push(format!("{} {}", sizes.retained, sizes.live));
    contents
}

fn loaded(file: &[u8], options: Options) -> (tempfile::TempDir, Store) {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let identity = Identity { cluster: 1, member: 2 };
    let image = Image::open(file).expect("our own files can be read");
    super::check_digest(&image).expect("our own digest holds");
    let storage = Storage::Directory(dir.path().join("db"));
    import(&image, storage, identity, options, &mut |_| {}).expect("our own files can be loaded");
    let storage = Storage::Directory(dir.path().join("db"));
    let engine = Engine::open(EngineConfig::new(storage, identity)).expect("it is a store");
    (dir, Store { engine, index: 0 })
}

#[test]
fn any_history_survives_and_goes_on_alike() {
    for seed in 0..12 {
        let mut random = Random::new(seed);
        let mut store = Store::new();
        for _ in 0..random.below(250) {
            store.step(&mut random);
        }
        if seed % 3 == 0 {
            // Some of it written out, some of that compacted for good.
            store.engine.checkpoint().expect("memory does not fail");
        }
        store.apply(Command::RaiseAlarm(Alarm { member: MemberId(9), kind: AlarmKind::Corrupt }));
        let file = store.image();
        let image = Image::open(&file[..]).expect("our own files can be read");
        let revision = store.revision();
        let digest = store.engine.reader().view().hash_kv(Revision(0)).expect("now is retained");
        let found = hash_kv(&image, 0).expect("our own files can be read");
        assert_eq!((found.hash, found.revision), (digest.hash, revision), "seed {seed}");
        let (_dir, mut twin) = loaded(&file, Options::default());
        assert_eq!(contents(&twin.engine), contents(&store.engine), "seed {seed}");

        let clear = Command::ClearAlarm(Alarm { member: MemberId(9), kind: AlarmKind::Corrupt });
        store.apply(clear.clone());
        twin.apply(clear);
        let (mut one, mut other) = (Random::new(seed + 100), Random::new(seed + 100));
        for _ in 0..60 {
            store.step(&mut one);
            twin.step(&mut other);
        }
        twin.engine.checkpoint().expect("a temporary disk does not fail");
        assert_eq!(contents(&twin.engine), contents(&store.engine), "seed {seed}, later");
    }
}

#[test]
fn an_empty_store_survives() {
    let file = Store::new().image();
    let (_dir, twin) = loaded(&file, Options::default());
    assert_eq!(twin.revision(), 1);
    let status = status(&Image::open(&file[..]).expect("sound")).expect("sound");
    assert_eq!((status.total_keys, status.revision), (0, 0));
}

#[test]
fn a_raised_revision_forgets_all_before() {
    let mut random = Random::new(7);
    let mut store = Store::new();
    for _ in 0..100 {
        store.step(&mut random);
    }
    let (_dir, twin) =
        loaded(&store.image(), Options { bump_revision: 1000, ..Options::default() });
    let (before, now) = (store.engine.reader().view(), twin.engine.reader().view());
    assert_eq!(now.revision().0, before.revision().0 + 1000);
    assert_eq!(now.compacted(), now.revision());
    let all = |view: &store_engine::engine::View| {
        view.range(&RangeQuery::new(KeyRange::all())).expect("now is retained").kvs
    };
    assert_eq!(all(&now), all(&before));
    assert_eq!(now.sizes().retained, now.sizes().live, "nothing but the newest state is kept");
}

/// Enough leaves for two levels of branches above them, in a tree whose keys lie in order.
#[test]
fn trees_of_many_pages_are_read_in_order() {
    use super::page::PAGE;
    let mut store = Store::new();
    for nth in 0..400 {
        let put = Put {
            key: Bytes::from(format!("{nth:04}")),
            value: Bytes::from(vec![b'v'; PAGE - 100]),
            ..Put::default()
        };
        store.apply(Command::Put(put));
    }
    let file = store.image();
    let image = Image::open(&file[..]).expect("sound");
    let mut revisions = Vec::new();
    image
        .check(&mut |entry| {
            if entry.path.len() == 1 && entry.path[0] == b"key" {
                revisions.push(entry.key.to_vec());
            }
            Ok::<(), ReadError>(())
        })
        .expect("sound");
    assert_eq!(revisions.len(), 400);
    assert!(revisions.is_sorted());
}

/// Goal: a small file cannot be made to hold much by letting the elements of a page share bytes.
#[test]
fn elements_that_overlap_are_refused() {
    use super::page::{ELEMENT, Element, HEADER, Header, LEAF, PAGE};
    let mut store = Store::new();
    for key in ["a", "b"] {
        let value = Bytes::from(vec![b'v'; PAGE / 3]);
        store.apply(Command::Put(Put { key: Bytes::from(key), value, ..Put::default() }));
    }
    let mut file = store.image();
    let check = |file: &[u8]| {
        Image::open(file).expect("its start is sound").check(&mut |_| Ok::<(), ReadError>(()))
    };
    check(&file).expect("our own files can be read");
    let place = |nth: usize| HEADER + nth * ELEMENT..HEADER + (nth + 1) * ELEMENT;
    let element = |page: &[u8], nth| {
        Element::decode(page[place(nth)].try_into().expect("an element's length"), true)
    };
    let versions = file.chunks_mut(PAGE).find(|page| {
        let header = Header::decode(page.first_chunk().expect("a page is longer"));
        header.flags == LEAF && header.count == 2 && element(page, 0).value > 1000
    });
    let versions = versions.expect("two versions are in one leaf");
    let (mut first, second) = (element(versions, 0), element(versions, 1));
    first.value += second.key + second.value;
    versions[place(0)].copy_from_slice(&first.encode(true));
    assert!(matches!(check(&file), Err(ReadError::Damaged { .. })));
}

/// Bytes that count what is read, so that a hostile length shows.
struct Counted<'a> {
    bytes: &'a [u8],
    read: Cell<usize>,
}

impl Source for Counted<'_> {
    fn size(&self) -> std::io::Result<u64> {
        self.bytes.size()
    }

    fn fill(&self, offset: u64, into: &mut [u8]) -> std::io::Result<()> {
        self.read.set(self.read.get() + into.len());
        self.bytes.fill(offset, into)
    }
}

/// A damaged file is refused, or what is damaged is a value or unused space; nothing panics, and no
/// page is read more than a few times.
#[test]
fn damage_is_refused_or_harmless() {
    let mut random = Random::new(3);
    let mut store = Store::new();
    for _ in 0..300 {
        store.step(&mut random);
    }
    let sound = store.image();
    let mut refused = 0;
    for seed in 0..600 {
        let mut random = Random::new(seed);
        let mut file = sound.clone();
        match random.below(4) {
            0 => file.truncate(random.below(sound.len())),
            1 => {
                // Headers and elements, where lengths and links are.
                let page = random.below(sound.len() / 4096) * 4096;
                let at = page + random.below(120);
                let change = u8::try_from(1 + random.below(255)).expect("a byte");
                file[at] = file[at].wrapping_add(change);
            }
            2 => {
                let at = random.below(sound.len());
                file[at] ^= 1 << random.below(8);
            }
            _ => {
                // A page in place of another one.
                let pages = sound.len() / 4096;
                let (from, to) = (random.below(pages) * 4096, random.below(pages) * 4096);
                file.copy_within(from..from + 4096, to);
            }
        }
        let counted = Counted { bytes: &file, read: 0.into() };
        let Ok(image) = Image::open(counted) else {
            refused += 1;
            continue;
        };
        let checked = image.check(&mut |_| Ok::<(), ReadError>(()));
        refused += usize::from(checked.is_err());
        drop(status(&image));
        drop(hash_kv(&image, 0));
        // The digest catches what the structure does not.
        assert!(file == sound || super::check_digest(&image).is_err(), "seed {seed}");
        let identity = Identity { cluster: 1, member: 2 };
        let none = Options::default();
        let loaded = import(&image, Storage::memory(), identity, none, &mut |_| {});
        assert!(!matches!(loaded, Err(ImportError::Store(_))), "seed {seed}: {loaded:?}");
        let source = image.into_source();
        assert!(source.read.get() < 24 * sound.len(), "seed {seed} read {:?}", source.read);
    }
    assert!(refused > 200, "{refused} of 600 noticed without the digest");
}

/// Numbers that a store could not go on from are refused, or brought to where it can.
#[test]
fn numbers_have_bounds() {
    use super::schema::{REVISION_MAX, encode_lease, read_lease, read_revision_key, revision_key};
    let key = |main| revision_key(Version { main: Revision(main), sub: 0 }, false);
    assert!(read_revision_key(&key(REVISION_MAX)).is_ok());
    assert!(read_revision_key(&key(REVISION_MAX + 1)).is_err());
    let read = read_lease(&encode_lease((LeaseId(7), i64::MAX, -5)));
    assert_eq!(read.expect("a lease"), (LeaseId(7), LEASE_TTL_SECONDS_MAX, 0));
}

const MEMBER: Identity = Identity { cluster: 1, member: 2 };

/// One round of a conversion, as a new process runs it.
fn round(dir: &Path, origin: u64, file: &dyn Source) -> Result<Conversion, ConvertError> {
    let mut conversion = Conversion::open(Storage::Directory(dir.to_owned()), MEMBER, origin)?;
    conversion.catch_up(file, &mut |_| {})?;
    Ok(conversion)
}

/// Finishes a conversion, and compares it with the store now and after further commands.
fn finish_and_compare(conversion: Conversion, dir: &Path, file: &[u8], mut store: Store) {
    let small = SmallBuckets::read_live(&file).expect("sound");
    let cluster = NewCluster { voters: [(2, Vec::new())].into(), at: NewCluster::RESTORED };
    conversion.finish(&file, small, cluster).expect("room");
    let checked = maintenance::check(dir, &mut |_| {}).expect("it is a store");
    assert_eq!(checked.problems, Vec::<String>::new());

    let engine = Engine::open(EngineConfig::new(Storage::Directory(dir.to_owned()), MEMBER));
    let mut twin = Store { engine: engine.expect("it is a store"), index: 1 };
    assert_eq!(contents(&twin.engine), contents(&store.engine));
    for each in [&mut store, &mut twin] {
        each.steps(&mut Random::new(100), 10);
        each.apply(Command::Compact(Revision(each.revision() - 12)));
        each.engine.checkpoint().expect("room");
    }
    assert_eq!(contents(&twin.engine), contents(&store.engine), "later");
}

impl Store {
    fn steps(&mut self, random: &mut Random, count: usize) {
        for _ in 0..count {
            self.step(random);
        }
    }
}

#[test]
fn rounds_between_compactions_give_the_same_store() {
    for seed in 0..12 {
        let dir = tempfile::tempdir().expect("a directory");
        let mut random = Random::new(seed);
        let mut store = Store::new();
        for _ in 0..3 {
            round(dir.path(), 7, &store.image().as_slice()).expect("it continues");
            store.steps(&mut random, 40);
            let back = [0, 5, 20, 45][random.below(4)];
            store.apply(Command::Compact(Revision((store.revision() - back).max(1))));
        }
        let file = store.image();
        let conversion = round(dir.path(), 7, &file.as_slice()).expect("it continues");
        finish_and_compare(conversion, dir.path(), &file, store);
    }
}

#[test]
fn rounds_keep_counts_and_lease_keys_and_the_last_reads_little() {
    let dir = tempfile::tempdir().expect("a directory");
    let key = |nth: i64| Bytes::from(format!("many/{nth:04}"));
    let mut store = Store::new();
    for id in [1, 2] {
        store.apply(Command::LeaseGrant { id: LeaseId(id), ttl: 60 });
    }

    // Each round adds keys, and moves others to another lease. A compaction overtakes the second.
    for step in 0..3_i64 {
        let range = KeyRange::Span(key(100), key(400 * step));
        store.apply(Command::Delete(DeleteRange { range, prev_kv: false }));
        let puts = (800 * step..800 * step + 1200).map(|nth| {
            let lease = LeaseId((nth + step) % 3);
            Op::Put(Put { key: key(nth), value: vec![0_u8; 200].into(), lease, ..Put::default() })
        });
        store.apply(Command::Txn(Txn { success: puts.collect(), ..Txn::default() }));
        if step == 1 {
            store.apply(Command::Compact(Revision(store.revision())));
        }
        round(dir.path(), 7, &store.image().as_slice()).expect("it continues");
    }

    store.apply(Command::Compact(Revision(store.revision())));
    let file = store.image();
    let counted = Counted { bytes: &file, read: 0.into() };
    let conversion = round(dir.path(), 7, &counted).expect("it continues");
    assert!(counted.read.get() < file.len() / 2, "{:?} of {}", counted.read, file.len());
    finish_and_compare(conversion, dir.path(), &file, store);
}

/// A file whose pages are all replaced by those of a later transaction after some reads.
struct Changing {
    files: [Vec<u8>; 2],
    reads_left: Cell<usize>,
}

impl Changing {
    fn now(&self) -> &[u8] {
        &self.files[usize::from(self.reads_left.get() == 0)]
    }
}

impl Source for Changing {
    fn size(&self) -> std::io::Result<u64> {
        Ok(self.now().len() as u64)
    }

    fn fill(&self, offset: u64, into: &mut [u8]) -> std::io::Result<()> {
        self.reads_left.set(self.reads_left.get().saturating_sub(1));
        Source::fill(&self.now(), offset, into)
    }
}

#[test]
fn a_commit_and_a_compaction_in_the_midst_of_a_round_do_no_harm() {
    for reads in (20..200).step_by(17) {
        let mut random = Random::new(3);
        let mut store = Store::new();
        store.steps(&mut random, 80);
        let before = store.image();
        store.steps(&mut random, 40);
        store.apply(Command::Compact(Revision(store.revision() - 10)));
        let mut after = store.image();
        let meta = page::Meta::decode(&after[page::HEADER..]).expect("sound");
        let meta = page::Meta { transaction: 4, ..meta }.encode();
        after[page::HEADER..][..meta.len()].copy_from_slice(&meta);

        let dir = tempfile::tempdir().expect("a directory");
        let changing = Changing { files: [before, after.clone()], reads_left: Cell::new(reads) };
        round(dir.path(), 7, &changing).expect("the piece is read again");
        let conversion = round(dir.path(), 7, &after.as_slice()).expect("it continues");
        finish_and_compare(conversion, dir.path(), &after, store);
    }
}

#[test]
fn another_history_does_not_continue_a_conversion() {
    let image = |keys: &[&'static str]| {
        let mut store = Store::new();
        for &key in keys {
            store.apply(Command::Put(Put { key: key.into(), ..Put::default() }));
        }
        store.image()
    };
    let dir = tempfile::tempdir().expect("a directory");
    let own = image(&["a", "b"]);
    round(dir.path(), 7, &own.as_slice()).expect("it begins");
    for (origin, file) in [(8, own), (7, image(&["a"])), (7, image(&["x", "b", "c"]))] {
        let outcome = round(dir.path(), origin, &file.as_slice());
        assert!(matches!(outcome, Err(ConvertError::Mismatch(_))));
    }
}

#[test]
fn a_promoted_learner_is_a_voter_despite_its_mark() {
    let mut small = SmallBuckets::default();
    small.add(b"members", b"2", br#"{"id":2,"isLearner":true}"#).expect("sound");
    small.add(b"meta", b"confState", br#"{"voters":[1],"learners":[2]}"#).expect("sound");
    assert!(small.has_learner());
    small.add(b"meta", b"confState", br#"{"voters":[1,2]}"#).expect("sound");
    assert!(!small.has_learner());
}
