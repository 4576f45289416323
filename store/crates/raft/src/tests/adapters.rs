//! The log and the state machine as openraft calls them.

use super::*;

/// Goal: whatever a crash leaves of a log beside a snapshot that was just installed, the log goes on after
/// the snapshot, and what belongs there stays.
#[tokio::test]
async fn the_log_follows_an_installed_snapshot() {
    let id = |term, index| log_id(wal::LogId { term, index });
    for (terms, snapshot, purged, last) in [
        // It ends before the snapshot, goes another way, or has the same entry.
        (vec![1, 1, 1], id(2, 7), Some(id(2, 7)), id(2, 7)),
        (vec![1, 1, 1, 1], id(2, 2), Some(id(2, 2)), id(2, 2)),
        (vec![1], id(2, 0), Some(id(2, 0)), id(2, 0)),
        (vec![1, 1, 2, 2], id(2, 2), None, id(2, 3)),
    ] {
        let disk = MemoryDisk::new(1);
        let wal = open(&disk);
        let mut log = LogStore::new(wal.clone(), Arc::new(Progress::new(ID)));
        let entries = (0..)
            .zip(&terms)
            .map(|(index, term)| Entry { log_id: id(*term, index), payload: EntryPayload::Blank });
        log.append(entries, IOFlushed::noop()).await.expect("the log takes them");
        log.align_with_snapshot(snapshot).await.expect("the log follows");
        log.align_with_snapshot(snapshot).await.expect("it has followed");
        wal.submit_wait(Vec::new()).expect("all of it is on the disk");
        let mut log = LogStore::new(open(&disk.power_cut()), Arc::new(Progress::new(ID)));
        let state = log.get_log_state().await.expect("a state");
        assert_eq!(
            (state.last_purged_log_id, state.last_log_id),
            (purged, Some(last)),
            "{terms:?}"
        );
    }
}

/// Goal: the entries that openraft reads ahead hold no commands, and apply finds all of those, in
/// segments and in the cache.
#[tokio::test]
async fn committed_commands_wait_in_the_log() {
    let (wal, progress) = (open(&MemoryDisk::new(1)), Arc::new(Progress::new(ID)));
    let mut log = LogStore::new(wal.clone(), progress.clone());
    let mut expected = Vec::new();
    for number in 0..200 {
        if number == 150 {
            wal.submit_wait(Vec::new()).expect("all of it is on the disk");
            log = LogStore::new(wal.clone(), progress.clone());
        }
        let mut payload = EntryPayload::Blank;
        if number % 7 != 0 {
            let command = long_put(number, 16 << 10);
            expected.push(command.clone());
            payload = EntryPayload::Normal(Batch::new(vec![command], None));
        }
        let log_id = log_id(wal::LogId { term: 1, index: number as u64 });
        log.append([Entry { log_id, payload }], IOFlushed::noop()).await.expect("the log takes it");
    }
    let ahead: Vec<_> = log.entries_stream(0..200).await.map(Result::unwrap).collect().await;
    assert!(ahead.iter().all(|entry| types::to_wal(entry).body.is_empty()));
    let recorder = Recorder::new();
    let mut machine = Machine::new(recorder.clone(), progress).expect("empty").with_log(log);
    machine.apply(stream::iter(ahead).map(|entry| Ok((entry, None)))).await.expect("it applies");
    assert!(recorder.commands() == expected);
}

/// Goal: the watchdog excuses the wait for a pending delete, but no other backpressure.
#[tokio::test]
async fn waiting_for_a_long_entry_to_be_written_counts_as_applying_it() {
    for is_writing in [false, true] {
        let recorder = Recorder::new();
        recorder.recorded.lock().unwrap().backpressure = Some(Duration::from_millis(1));
        recorder.recorded.lock().unwrap().is_writing_long_entry = is_writing;
        let progress = Arc::new(Progress::new(ID));
        let mut machine = Machine::new(recorder.clone(), progress.clone()).expect("empty");

        let log_id = log_id(wal::LogId { term: 1, index: 0 });
        let entry = Entry { log_id, payload: EntryPayload::Blank };
        let mut applying = Box::pin(machine.apply(stream::iter([Ok((entry, None))])));
        assert!(applying.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!(progress.watchdog.is_applying_long(), is_writing);

        recorder.recorded.lock().unwrap().backpressure = None;
        applying.await.expect("it applies");
        assert!(!progress.watchdog.is_applying_long());
    }
}
