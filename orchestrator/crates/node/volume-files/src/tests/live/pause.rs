//! A pause that looks at only some files, and sets aside only some chunks, misses no change.

use std::os::unix::fs::OpenOptionsExt as _;

use rustix::fs::RenameFlags;

use super::*;
use crate::source::TRACKED_ENTRIES_MIN;
use crate::tests::mounts::Tmpfs;

/// A place with so many files that never change.
fn with_files(count: usize) -> Outcome<Arc<Place>> {
    let place = Place::new()?;
    for nth in 0..count {
        let folder = place.at(&format!("from/still/{}", nth / 1000));
        fs::create_dir_all(&folder)?;
        File::create(folder.join(nth.to_string()))?;
    }
    Ok(Arc::new(place))
}

fn wait_until_all_settled(place: &Place) -> Outcome {
    fs::write(place.at("clock"), "x")?;
    wait_until_settled(place.at("clock"))
}

/// Tries one operation on a few short paths, which `seed` decides. Many of them fail.
fn change_at_random(place: &Place, seed: &str) -> std::io::Result<()> {
    let dice = Digest::of(seed.as_bytes()).0;
    let [path, other] = [&dice[1..5], &dice[5..9]].map(|dice| {
        let names = dice[1..].iter().map(|die| ["a", "a.b", "b", "c"][usize::from(die % 4)]);
        place.at("from").join(PathBuf::from_iter(names.take(1 + usize::from(dice[0] % 3))))
    });
    let offset = u64::from(dice[9] % 5) * MIB / 2;
    match dice[0] % 14 {
        0 | 1 => fs::create_dir_all(path.with_file_name("")).and_then(|()| fs::write(path, seed)),
        2 | 3 => overwrite(path, offset, seed.as_bytes()),
        4 => File::options().write(true).open(path)?.set_len(offset),
        5 => fs::rename(path, other),
        6 => Ok(rustix::fs::renameat_with(CWD, path, CWD, other, RenameFlags::EXCHANGE)?),
        7 | 8 => fs::hard_link(path, other),
        9 => fs::remove_file(path),
        10 => fs::remove_dir_all(&path).and_then(|()| fs::create_dir(path)),
        11 => Ok(rustix::fs::setxattr(path, "user.a", &dice, XattrFlags::empty())?),
        12 => fs::set_permissions(path, Permissions::from_mode(0o700 | u32::from(dice[9]))),
        _ => {
            fs::hard_link(path, place.at("outside/link"))?;
            overwrite(place.at("outside/link"), 0, seed.as_bytes())?;
            fs::remove_file(place.at("outside/link"))
        }
    }
}

/// Copies beside a writer, and compares each copy with the volume as it was in the pause.
async fn copy_beside_random_changes(copies: u32) -> Outcome {
    let place = with_files(TRACKED_ENTRIES_MIN)?;
    for copy in 0..copies {
        let change = move |place: &Place, phase: &str| {
            for nth in 0..30 {
                let _ = change_at_random(place, &format!("{copy} {phase} {nth}"));
            }
        };
        change(&place, "before");
        wait_until_all_settled(&place)?;

        // These changes race with the scan before the pause.
        let (sender, racer) = std::sync::mpsc::channel();
        let own = Arc::clone(&place);
        let hook = step(&place, move |_| {
            Ok(sender.send(std::thread::spawn(move || change(&own, "scan")))?)
        });
        let (sender, expected) = std::sync::mpsc::channel();
        let before_freeze = step(&place, move |place| {
            racer.recv()?.join().map_err(|_| "the writer has panicked")?;
            change(place, "freeze");
            Ok(sender.send(describe(&place.at("from")))?)
        });
        let after_thaw = step(&place, move |place| {
            change(place, "thaw");
            Ok(())
        });

        let pod = Arc::new(Pod { hook, before_freeze, after_thaw, ..Pod::default() });
        place.copy_live(&pod).await?;
        // Other programs can overflow the queue of events, and the pause is then repeated.
        let is_repeated = pod.pauses.load(SeqCst) > 1;
        let expected = if is_repeated { describe(&place.at("from")) } else { expected.recv()? };
        assert_eq!(describe(&place.at("to")), expected, "copy {copy}");
    }
    Ok(())
}

#[tokio::test]
async fn a_copy_of_many_files_is_the_state_in_its_pause() -> Outcome {
    copy_beside_random_changes(5).await
}

#[tokio::test]
#[ignore = "takes minutes"]
async fn hundreds_of_copies_are_the_states_in_their_pauses() -> Outcome {
    copy_beside_random_changes(400).await
}

#[tokio::test]
async fn mapped_and_direct_writes_just_before_the_pause_are_seen() -> Outcome {
    #[repr(align(4096))]
    struct Block([u8; 4096]);

    // Only the audit finds the mapping of a process that is not known as a writer.
    for pids in [vec![std::process::id().cast_signed()], Vec::new()] {
        let place = with_files(TRACKED_ENTRIES_MIN)?;
        for name in ["from/mapped", "from/direct"] {
            fs::write(place.at(name), pattern(2 * MIB))?;
        }
        let byte = map_first_byte(place.at("from/mapped"))?;
        let mut options = File::options();
        let direct =
            options.write(true).custom_flags(nix::libc::O_DIRECT).open(place.at("from/direct"))?;
        wait_until_all_settled(&place)?;

        let descriptor = direct.try_clone()?;
        let before_freeze = step(&place, move |_| {
            byte.store(b'2', SeqCst);
            Ok(descriptor.write_all_at(&Box::new(Block([7; _])).0, MIB)?)
        });
        // A file that is gone is beyond the audit.
        let is_known = !pids.is_empty();
        let (sender, expected) = std::sync::mpsc::channel();
        let after_thaw = step(&place, move |place| {
            sender.send(describe(&place.at("from")))?;
            if is_known {
                fs::remove_file(place.at("from/mapped"))?;
            }
            Ok(())
        });
        let pod = Pod { before_freeze, after_thaw, pids: Some(pids), ..Pod::default() };
        place.copy_live(&Arc::new(pod)).await?;
        assert_eq!(describe(&place.at("to")), expected.recv()?);
    }
    Ok(())
}

#[tokio::test]
async fn a_chunk_that_changes_back_after_it_could_not_be_sent_is_set_aside() -> Outcome {
    let place = with_files(0)?;
    fs::write(place.at("from/db"), pattern(2 * MIB))?;
    let hook = step(&place, |place| Ok(overwrite(place.at("from/db"), 0, &pattern(1))?));
    let pod = Arc::new(Pod { hook, ..Pod::default() });
    let change_after_listing = |progress: Progress| {
        if progress.round == 1 {
            overwrite(place.at("from/db"), 0, b"x").expect("it is there");
        }
    };
    let mut source = place.live(&pod, limits::PAUSE_MAX).await?;
    copy(&mut source, &mut place.sink().await?, &change_after_listing).await?;
    place.assert_equal();
    Ok(())
}

/// Changes so many chunks of a file before every pause.
struct Database {
    file: PathBuf,
    chunks: u64,
    pod: Arc<Pod>,
}

#[async_trait]
impl Writers for Database {
    async fn prepare(&self) -> Result<()> {
        Ok(())
    }

    async fn pause(&self, bound: Duration) -> Result<Box<dyn Paused>> {
        let text = format!("{:?}", Instant::now());
        for chunk in 0..self.chunks {
            overwrite(self.file.clone(), (17 - chunk) * MIB, text.as_bytes())?;
        }
        self.pod.pause(bound).await
    }
}

#[tokio::test]
async fn a_busy_file_needs_room_only_for_its_changes_and_reclaims_all_of_it_or_none() -> Outcome {
    if !::tests::root("a_busy_file_needs_room_only_for_its_changes") {
        return Ok(());
    }
    let place = Place::new()?;
    let _disk = Tmpfs::at(place.at("outside"), "size=4m")?;
    fs::write(place.at("from/db"), pattern(18 * MIB))?;

    for (chunks, lacking) in [(3, 0), (18, 14 * MIB)] {
        let reclaim: Reclaim = Arc::new(move |bytes, _| {
            assert_eq!(bytes, lacking);
            false
        });
        let disk = Some(place.at("outside"));
        let live = Live {
            writers: Box::new(Database { file: place.at("from/db"), chunks, pod: Arc::default() }),
            pause_max: limits::PAUSE_MAX,
            spool_folder: place.at("outside"),
            reserve: Reserve { disk, reclaim: Some(reclaim), ..Reserve::default() },
        };
        let mut source = DirectorySource::live(vec![place.directory()], live).await?;
        let copied = copy(&mut source, &mut place.sink().await?, &|_| {}).await;
        if lacking == 0 {
            copied?;
            place.assert_equal();
        } else {
            assert_eq!(copied.map_err(|error| error.kind), Err(ErrorKind::NoSpace));
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "measures; run by hand"]
async fn measure_pauses() -> Outcome {
    for (files, mebibytes) in [(20_000, 1), (200_000, 1), (0, 100), (0, 1024)] {
        let place = with_files(files)?;
        fs::write(place.at("from/db"), pattern(mebibytes * MIB))?;
        let write = |place: &Place| Ok(overwrite(place.at("from/db"), 9, b"changed")?);

        let mut pauses = Vec::new();
        for _ in 0..3 {
            overwrite(place.at("from/db"), 9, b"initial")?;
            let pod = Arc::new(Pod { before_freeze: step(&place, write), ..Pod::default() });
            let mut source = place.live(&pod, limits::PAUSE_MAX).await?;
            let last_round = loop {
                if let Some(state) = source.list().await?.state {
                    break state;
                }
            };
            pauses.push(last_round.pause);
        }
        eprintln!("{files} unchanged files, and a small write to {mebibytes} MiB: {pauses:.1?}");
    }
    Ok(())
}
