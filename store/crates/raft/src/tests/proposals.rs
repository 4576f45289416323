//! Commands on their way into entries and to the state machine.

use super::*;

/// Goal: commands that wait together share entries, and each caller gets its own outcomes.
#[tokio::test]
async fn proposals_share_entries() {
    let (disk, recorder) = (MemoryDisk::new(1), Recorder::new());
    let handle = serve(&disk, &recorder).await;
    let before = recorder.recorded.lock().unwrap().entries;
    let mut callers = tokio::task::JoinSet::new();
    for number in 0..1_000 {
        let handle = handle.clone();
        callers.spawn(async move {
            let commands = vec![put(number), put(number)];
            let outcomes = handle.propose_many(commands).await.expect("a healthy member");
            assert_eq!(outcomes[0].revision.next(), outcomes[1].revision);
            outcomes[0].revision
        });
    }
    let mut revisions: Vec<_> = callers.join_all().await;
    revisions.sort_unstable();
    revisions.dedup();
    assert_eq!(revisions.len(), 1_000);
    let entries = recorder.recorded.lock().unwrap().entries - before;
    assert!(entries < 100, "{entries} entries for 2,000 commands");
    handle.shutdown().await;
}

#[tokio::test]
async fn a_command_larger_than_an_entry_is_refused() {
    let (disk, recorder) = (MemoryDisk::new(1), Recorder::new());
    let handle = serve(&disk, &recorder).await;
    let refused = handle.propose(long_put(0, 200 << 10)).await;
    assert!(matches!(refused, Err(Unavailable::TooLarge { .. })), "{refused:?}");
    handle.propose(put(1)).await.expect("others go on");
    handle.shutdown().await;
}

/// Goal: commands that are long by other parts than a value fill entries, too, and none fails because
/// of those beside it.
#[tokio::test]
async fn long_keys_share_entries_as_far_as_they_fit() {
    let (disk, recorder) = (MemoryDisk::new(1), Recorder::new());
    let handle = serve(&disk, &recorder).await;
    let range = KeyRange::Key(Bytes::from(vec![b'k'; 30 << 10]));
    let delete = Command::Delete(DeleteRange { range, prev_kv: false });
    let mut callers = tokio::task::JoinSet::new();
    for _ in 0..50 {
        let (handle, delete) = (handle.clone(), delete.clone());
        callers.spawn(async move { handle.propose(delete).await });
    }
    for outcome in callers.join_all().await {
        outcome.expect("it fits into an entry");
    }
    handle.shutdown().await;
}

/// Goal: the whole path with the real engine: what is proposed is applied, observed, and read back,
/// and the engine's own checkpoints let the log be purged.
#[tokio::test]
async fn the_engine_applies_what_is_proposed() {
    let disk = MemoryDisk::new(1);
    let identity = Identity::default();
    let engine = Engine::open(EngineConfig::new(Storage::memory(), identity)).expect("opens");
    let reader = engine.reader();
    let (recorded, mut events) = tokio::sync::mpsc::channel(2_000);
    let applier = Applier::new(engine, move |_: &[Command], applied: &mut Applied, _: Duration| {
        applied.events.iter().for_each(|revised| recorded.try_send(revised.revision).unwrap());
    });
    let handle = start(config(), open(&disk), applier, NoPeers).await.expect("the member starts");
    handle.ready().await.expect("a single voter leads");
    let oldest_segment =
        || disk.list().unwrap().into_iter().filter(|name| name.ends_with(".wal")).min();
    // Taken first: on a slow machine a timed spill purges the log during the writes.
    let first = oldest_segment();
    for number in 0..1_200 {
        let outcome = handle.propose(put(number)).await.expect("a healthy member");
        assert!(outcome.result.is_ok());
        assert_eq!(events.try_recv(), Ok(outcome.revision), "told before it is answered");
    }
    assert_eq!(reader.view().revision(), Revision(1_201));
    reader.request_checkpoint();
    let deadline = Instant::now() + Duration::from_secs(10);
    while oldest_segment() == first {
        assert!(Instant::now() < deadline, "the log was not purged");
        handle.propose(put(0)).await.expect("a healthy member");
    }
    handle.shutdown().await;
}
