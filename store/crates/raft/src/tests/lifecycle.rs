//! A single member starts, fails, stops and comes back.

use super::*;

/// Goal: a single member serves within moments of its start, fresh or restarted, and a restart
/// applies again whatever the state machine had not made durable.
#[tokio::test]
async fn a_single_member_serves_at_once_and_comes_back() {
    let mut disk = MemoryDisk::new(1);
    let mut expected = Vec::new();
    for life in 0..5 {
        let recorder = Recorder::new();
        let election_timeout = Duration::from_secs(60);
        let config = RaftConfig { election_timeout, ..config() };
        let began = Instant::now();
        let handle =
            start(config, open(&disk), recorder.clone(), NoPeers).await.expect("it starts");
        handle.ready().await.expect("a single voter leads");
        assert!(began.elapsed() < election_timeout / 2, "waited for an election timeout");
        assert_eq!(recorder.commands(), expected, "life {life}");
        for number in 0..20 {
            let outcome = handle.propose(put(number)).await.expect("a healthy member");
            expected.push(put(number));
            let revision = i64::try_from(expected.len()).unwrap();
            assert_eq!(outcome.revision, Revision(revision));
        }
        handle.read_index().await.expect("it leads");
        assert!(
            handle.progress.is_ready_sole_voter(),
            "life {life}: a lone voter reads without asking"
        );
        let status = handle.status();
        assert!(status.is_leader && status.leader == Some(ID) && status.term == life + 1);
        assert_eq!((status.applied, status.committed), (status.last, status.last));
        // Half of the time the power goes instead of a proper stop.
        if life % 2 == 0 {
            assert_eq!(handle.shutdown().await, Stop::Asked);
            assert_eq!(handle.propose(put(0)).await, Err(Unavailable::Stopped));
            disk = disk.power_cut();
        } else {
            disk = disk.power_cut();
            drop(handle);
        }
    }
}

/// Goal: after the disk refuses a write nothing is acknowledged any more, and the reason is
/// reported.
#[tokio::test]
async fn a_failing_disk_stops_the_member() {
    let (disk, recorder) = (MemoryDisk::new(1), Recorder::new());
    let handle = serve(&disk, &recorder).await;
    handle.propose(put(1)).await.expect("a healthy member");
    let mut acknowledged = 1;
    let refused = loop {
        // A spare that cannot be filled is borne, and may have met the fault; the log's own write
        // meets the next one.
        if acknowledged % 50 == 1 {
            disk.fail_after(3, DiskFault::Io);
        }
        assert!(acknowledged < 10_000, "the disk fails and nothing stops");
        match handle.propose(put(2)).await {
            Ok(_) => acknowledged += 1,
            Err(refused) => break refused,
        }
    };
    assert!(matches!(refused, Unavailable::Unknown | Unavailable::Stopped), "{refused}");
    let Stop::Failed(reason) = handle.stopped().await else { panic!("it was not asked to stop") };
    assert!(reason.contains("injected device error"), "{reason}");
    assert!(handle.propose(put(3)).await.is_err());
    let recorder = Recorder::new();
    let handle = serve(&disk.power_cut(), &recorder).await;
    assert!(recorder.commands().len() >= acknowledged);
    handle.shutdown().await;
}

/// Goal: the log is purged behind durable checkpoints only, and then keeps nothing behind them, for a
/// few entries may be large.
#[tokio::test]
async fn checkpoints_let_the_log_go() {
    let (disk, recorder) = (MemoryDisk::new(1), Recorder::new());
    let handle = serve(&disk, &recorder).await;
    for number in 0..40 {
        handle.propose(long_put(number, 16 << 10)).await.expect("a healthy member");
    }
    let segments = || disk.list().unwrap().iter().filter(|name| name.ends_with(".wal")).count();
    let full = segments();
    assert!(full >= 2, "{full} segments");
    recorder.checkpoint();
    // The purge follows in the background; each further write lets the log thread see it.
    let deadline = Instant::now() + Duration::from_secs(10);
    while segments() >= full {
        assert!(Instant::now() < deadline, "the log was not purged");
        handle.propose(put(0)).await.expect("a healthy member");
    }
    handle.shutdown().await;
    // A restart needs the checkpoint now: without it the member says so, with it it serves.
    let error = start(config(), open(&disk), Recorder::new(), NoPeers).await.err();
    assert!(matches!(error, Some(StartError::DataBehind { .. })), "{error:?}");
    let applied = recorder.recorded.lock().unwrap().durable.clone().expect("was made");
    let restarted = Recorder::at(applied);
    let handle = serve(&disk, &restarted).await;
    handle.propose(put(1)).await.expect("a healthy member");
    handle.shutdown().await;
}

#[tokio::test]
async fn data_ahead_of_the_log_are_refused() {
    let (disk, recorder) = (MemoryDisk::new(1), Recorder::new());
    let handle = serve(&disk, &recorder).await;
    handle.propose(put(1)).await.expect("a healthy member");
    handle.shutdown().await;
    let error = start(config(), open(&MemoryDisk::new(2)), recorder, NoPeers).await.err();
    assert!(matches!(error, Some(StartError::LogBehind { .. })), "{error:?}");
}

#[tokio::test]
async fn who_is_not_a_member_cannot_form_a_cluster() {
    let config = RaftConfig { members: BTreeMap::from([(9, Peer::default())]), ..config() };
    let error = start(config, open(&MemoryDisk::new(1)), Recorder::new(), NoPeers).await.err();
    assert!(matches!(error, Some(StartError::NotMember { id: ID })), "{error:?}");
}

/// Goal: a start that nobody waits for any more leaves no member behind.
#[tokio::test]
async fn a_start_that_is_given_up_ends_the_member() {
    let given_up = loop {
        let wal = open(&MemoryDisk::new(1));
        let mut starting = Box::pin(start(config(), wal.clone(), Recorder::new(), NoPeers));
        // The thread may be that fast, if this one was interrupted.
        if starting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            break wal;
        }
    };
    let deadline = Instant::now() + Duration::from_secs(10);
    while given_up.submit_wait(Vec::new()).is_ok() {
        assert!(Instant::now() < deadline, "the member goes on");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}
