//! Copies of directories that are written to meanwhile. A semaphore stands in for the freezer.

mod pause;
mod sets;

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering::SeqCst};
use std::time::Instant;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::*;

type Step = Box<dyn FnOnce() + Send>;

/// A pod, which writes only while it has the one permit.
struct Pod {
    running: Arc<Semaphore>,
    pauses: AtomicU32,
    /// So many pauses are over before they begin.
    late_pauses: u32,
    hook: Mutex<Option<Step>>,
    /// Runs after the scan that precedes the pause.
    before_freeze: Mutex<Option<Step>>,
    after_thaw: Mutex<Option<Step>>,
    pids: Option<Vec<i32>>,
}

impl Default for Pod {
    fn default() -> Self {
        let (pauses, hook, before_freeze, after_thaw) = Default::default();
        Self {
            running: Arc::new(Semaphore::new(1)),
            pauses,
            late_pauses: 0,
            hook,
            before_freeze,
            after_thaw,
            pids: Some(Vec::new()),
        }
    }
}

struct Frozen {
    _permit: OwnedSemaphorePermit,
    is_late: bool,
    since: Instant,
    after_thaw: Option<Step>,
    pids: Option<Vec<i32>>,
}

#[async_trait]
impl Writers for Arc<Pod> {
    async fn prepare(&self) -> Result<()> {
        self.hook.lock().take().into_iter().for_each(|hook| hook());
        Ok(())
    }

    async fn pause(&self, _: Duration) -> Result<Box<dyn Paused>> {
        let _permit = Arc::clone(&self.running).acquire_owned().await.map_err(Error::other)?;
        self.before_freeze.lock().take().into_iter().for_each(|step| step());
        let is_late = self.pauses.fetch_add(1, SeqCst) < self.late_pauses;
        let after_thaw = self.after_thaw.lock().take();
        Ok(Box::new(Frozen {
            _permit,
            is_late,
            since: Instant::now(),
            after_thaw,
            pids: self.pids.clone(),
        }))
    }
}

impl Paused for Frozen {
    fn since(&self) -> Option<Instant> {
        Some(self.since)
    }

    fn is_intact(&self) -> bool {
        !self.is_late
    }

    fn pids(&self) -> Option<Vec<i32>> {
        self.pids.clone()
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        self.after_thaw.take().into_iter().for_each(|step| step());
    }
}

fn step(
    place: &Arc<Place>,
    step: impl FnOnce(&Place) -> Outcome + Send + 'static,
) -> Mutex<Option<Step>> {
    let place = Arc::clone(place);
    Mutex::new(Some(Box::new(move || step(&place).expect("the test's own step works"))))
}

impl Place {
    async fn live(&self, pod: &Arc<Pod>, pause_max: Duration) -> Result<DirectorySource> {
        let live = Live {
            writers: Box::new(Arc::clone(pod)),
            pause_max,
            spool_folder: self.at("."),
            reserve: Reserve::default(),
        };
        DirectorySource::live(vec![self.directory()], live).await
    }

    fn directory(&self) -> LiveDirectory {
        let path = self.at("from");
        LiveDirectory { name: path.display().to_string(), path, index_file: self.at("index") }
    }

    async fn copy_live(&self, pod: &Arc<Pod>) -> Result<Summary> {
        copy(&mut self.live(pod, limits::PAUSE_MAX).await?, &mut self.sink().await?, &|_| {}).await
    }
}

/// Waits until a file's `ctime` can be trusted.
fn wait_until_settled(path: PathBuf) -> Outcome {
    let (file, began) = (File::open(path)?, Instant::now());
    while !index::settle(&file, index::Stamp::of(&file.metadata()?))? {
        // On tmpfs it never is.
        if began.elapsed() > Duration::from_secs(4) {
            break;
        }
        std::thread::yield_now();
    }
    Ok(())
}

/// Writes `count` to each file in turn. It renames the folder of one, and replaces another.
fn write_generation(place: &Place, count: u64) -> std::io::Result<()> {
    let bytes = count.to_be_bytes();
    overwrite(place.at("from/a-large"), 0, &bytes)?;
    fs::rename(
        place.at(&format!("from/dir-{}", count - 1)),
        place.at(&format!("from/dir-{count}")),
    )?;
    fs::write(place.at("from/next"), bytes)?;
    fs::rename(place.at("from/next"), place.at("from/replaced"))?;
    // A link out of the volume takes the place of a directory for a moment.
    fs::rename(place.at("from/swapped"), place.at("from/aside"))?;
    symlink("../outside", place.at("from/swapped"))?;
    overwrite(place.at("from/a-large"), 2 * MIB, &bytes)?;
    fs::remove_file(place.at("from/swapped"))?;
    fs::rename(place.at("from/aside"), place.at("from/swapped"))
}

#[tokio::test]
async fn every_copy_beside_a_writer_is_one_of_its_states() -> Outcome {
    let (place, pod, done) =
        (Arc::new(Place::new()?), Arc::<Pod>::default(), Arc::new(AtomicBool::new(false)));
    for folder in ["from/dir-0", "from/swapped"] {
        fs::create_dir(place.at(folder))?;
        fs::write(place.at(folder).join("secret"), "public")?;
    }
    fs::write(place.at("from/a-large"), pattern(3 * MIB))?;
    write_generation(&place, 1)?;
    let (own, running, stop) = (Arc::clone(&place), Arc::clone(&pod.running), Arc::clone(&done));
    let writer = std::thread::spawn(move || {
        for count in (2..).take_while(|_| !stop.load(SeqCst)) {
            let runtime = tokio::runtime::Builder::new_current_thread().build()?;
            let _running = runtime.block_on(running.acquire());
            write_generation(&own, count)?;
        }
        std::io::Result::Ok(())
    });
    for _ in 0..5 {
        assert!(place.copy_live(&pod).await?.rounds >= 2);
        let (large, count) =
            (fs::read(place.at("to/a-large"))?, fs::read(place.at("to/replaced"))?);
        assert_eq!([&large[..8], &large[2 * CHUNK_BYTES..][..8]], [&count[..]; 2]);
        let folder = format!("to/dir-{}", u64::from_be_bytes(count[..].try_into()?));
        for folder in [&folder, "to/swapped"] {
            assert_eq!(fs::read(place.at(folder).join("secret"))?, b"public");
        }
        assert_eq!(fs::read_dir(place.at("to"))?.count(), 4);
    }
    done.store(true, SeqCst);
    Ok(writer.join().map_err(|_| "the writer has panicked")??)
}

#[tokio::test]
async fn what_a_pod_does_after_the_pause_does_not_reach_the_copy() -> Outcome {
    let place = Arc::new(Place::new()?);
    make_one_of_each(&place.at("from"))?;
    wait_until_settled(place.at("from/a/b"))?;
    let expected = Arc::new(Mutex::new(BTreeMap::new()));
    let seen = Arc::clone(&expected);
    let pod = Pod {
        // The files below keep their stamps, and the large one gets another first name.
        hook: step(&place, move |place| {
            fs::rename(place.at("from/a"), place.at("from/z"))?;
            fs::write(place.at("from/dump"), pattern(MIB + 1))?;
            File::options().write(true).open(place.at("from/dump"))?.set_len(4 * MIB + 1)?;
            *seen.lock() = describe(&place.at("from"));
            Ok(())
        }),
        after_thaw: step(&place, |place| {
            overwrite(place.at("from/large"), 0, b"later")?;
            fs::remove_file(place.at("from/dump"))?;
            Ok(fs::remove_dir_all(place.at("from/z"))?)
        }),
        ..Pod::default()
    };
    place.copy_live(&Arc::new(pod)).await?;
    assert_eq!(describe(&place.at("to")), *expected.lock());
    Ok(())
}

/// Maps the first byte of a file, and closes its descriptor.
#[expect(unsafe_code, reason = "only a mapping writes without a system call")]
fn map_first_byte(path: PathBuf) -> Outcome<&'static AtomicU8> {
    use nix::sys::mman::{MapFlags, ProtFlags, mmap};
    let file = File::options().read(true).write(true).open(path)?;
    let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
    // SAFETY: the file is not empty, and the mapping is never removed.
    unsafe {
        let page = mmap(None, 4096.try_into()?, access, MapFlags::MAP_SHARED, &file, 0)?;
        Ok(AtomicU8::from_ptr(page.as_ptr().cast()))
    }
}

#[tokio::test]
async fn a_write_to_a_mapped_page_that_was_dirty_before_is_seen() -> Outcome {
    let place = Arc::new(Place::new()?);
    fs::write(place.at("from/mapped"), pattern(4096))?;
    let byte = map_first_byte(place.at("from/mapped"))?;
    byte.store(b'1', SeqCst);
    // Only another file is waited for: settling this one would write its page back.
    fs::write(place.at("from/later"), "")?;
    wait_until_settled(place.at("from/later"))?;
    let hook = step(&place, |_| {
        byte.store(b'2', SeqCst);
        Ok(())
    });
    place.copy_live(&Arc::new(Pod { hook, ..Pod::default() })).await?;
    assert_eq!(fs::read(place.at("to/mapped"))?[0], b'2');
    Ok(())
}

#[tokio::test]
async fn a_pause_that_was_too_short_is_tried_again_and_then_names_the_remedy() -> Outcome {
    let place = Place::new()?;
    fs::write(place.at("from/file"), "x")?;
    let slow = Arc::new(Pod { late_pauses: 2, ..Pod::default() });
    assert_eq!(place.copy_live(&slow).await?.rounds, 4);
    place.assert_equal();

    let too_slow = Arc::new(Pod { late_pauses: 3, ..Pod::default() });
    let error = place.copy_live(&too_slow).await.err().ok_or("it gives up")?;
    assert!(error.kind == ErrorKind::PauseExceeded && error.message.contains("longer pause"));
    assert_eq!((too_slow.pauses.load(SeqCst), too_slow.running.available_permits()), (3, 1));
    for wrong in [Duration::ZERO, limits::PAUSE_MAX * 2] {
        assert!(place.live(&slow, wrong).await.is_err());
    }
    Ok(())
}

#[tokio::test]
async fn a_precopy_pauses_nothing_and_both_ends_remember_its_digests() -> Outcome {
    let (place, pod) = (Place::new()?, Arc::<Pod>::default());
    fs::write(place.at("from/file"), pattern(2 * MIB))?;
    wait_until_settled(place.at("from/file"))?;
    let mut sink = place.sink().await?.with_index(place.at("sink-index"));
    let mut source = place.live(&pod, limits::PAUSE_MAX).await?;
    assert_eq!(precopy(&mut source, &mut sink, &|_| {}).await?, 2 * MIB);
    drop(sink);
    assert_eq!(pod.pauses.load(SeqCst), 0);
    for (index, file) in [("index", "from/file"), ("sink-index", "to/file")] {
        let file = File::open(place.at(file))?;
        let stamp = index::Stamp::of(&file.metadata()?);
        let is_known = index::Index::load(&place.at(index)).get(b"file", stamp).is_some();
        assert!(is_known || !index::settle(&file, stamp)?, "{index}");
    }
    // Neither a change that keeps size and mtime, nor a damaged index, misleads the next copy.
    let modified = place.at("from/file").metadata()?.modified()?;
    overwrite(place.at("from/file"), MIB, b"changed")?;
    File::open(place.at("from/file"))?.set_modified(modified)?;
    overwrite(place.at("sink-index"), 110, b"damage")?;
    let mut sink = place.sink().await?.with_index(place.at("sink-index"));
    let mut source = place.live(&pod, limits::PAUSE_MAX).await?;
    assert_eq!(copy(&mut source, &mut sink, &|_| {}).await?.bytes_sent, MIB);
    place.assert_equal();
    Ok(())
}
