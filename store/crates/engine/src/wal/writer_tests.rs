//! The order of writes by the writer thread and by callers that write inline.

use super::memory::{Fault as DiskFault, MemoryDisk};
use super::{Config, Entry, Fault, LogId, Record, Wal};
use bytes::Bytes;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

const CONFIG: Config = Config { segment_bytes: 64 << 10, cluster: 1, node: 2, salt: 9 };

fn entry(index: u64) -> Record {
    let body = Bytes::from(index.to_le_bytes().to_vec());
    Record::Entry(Entry { id: LogId { term: 1, index }, tag: 1, body })
}

fn open(disk: &MemoryDisk) -> Wal {
    Wal::open(Arc::new(disk.clone()), CONFIG).expect("a sound disk")
}

/// Writes here until the log's thread has gone to sleep, as it does soon after each start.
fn write_here_by_myself(wal: &Wal, next: &mut u64) {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        let (sender, receiver) = mpsc::channel();
        let done = move |outcome: Result<(), Fault>| {
            outcome.expect("a healthy disk");
            sender.send(thread::current().id()).expect("somebody listens");
        };
        wal.write_here(vec![entry(*next)], Box::new(done));
        *next += 1;
        if receiver.recv().expect("is called") == thread::current().id() {
            return;
        }
        assert!(Instant::now() < deadline, "the log's thread never sleeps");
    }
}

#[test]
fn a_probe_uses_the_disk_and_a_power_cut_during_it_loses_nothing() {
    for seed in 0..8 {
        let disk = MemoryDisk::new(seed);
        let wal = open(&disk);
        wal.submit_wait(vec![entry(0)]).unwrap();
        disk.fail_after(seed % 2, DiskFault::PowerCut);
        wal.probe();
        wal.barrier()().unwrap_err();
        assert_eq!(open(&disk.power_cut()).read(0, 1, usize::MAX).unwrap().len(), 1);
    }
}

/// Goal: a caller writes inline when the thread sleeps, and what is reported durable is durable.
#[test]
fn a_lone_caller_writes_by_itself() {
    let disk = MemoryDisk::new(3);
    let wal = open(&disk);
    let mut next = 0;
    for _ in 0..100 {
        write_here_by_myself(&wal, &mut next);
        assert_eq!(wal.completed(), next, "counted when it is done");
    }
    let found = open(&disk.power_cut());
    assert_eq!(found.state().last, Some(LogId { term: 1, index: next - 1 }));
}

/// Goal: however writes here and submissions race, records reach the disk in the order of their
/// numbers. Method: two threads take turns under a lock, so that the order is known; the log itself
/// refuses an index out of order.
#[test]
fn both_ways_keep_one_order() {
    let disk = MemoryDisk::new(4);
    let wal = open(&disk);
    let next = Arc::new(std::sync::Mutex::new(0));
    let threads: Vec<_> = (0..4)
        .map(|nth| {
            let (wal, next) = (wal.clone(), next.clone());
            thread::spawn(move || {
                for _ in 0..500 {
                    let (sender, receiver) = mpsc::channel();
                    let done = Box::new(move |outcome| drop(sender.send(outcome)));
                    let mut next = next.lock().expect("nobody panics");
                    let record = vec![entry(*next)];
                    *next += 1;
                    if nth % 2 == 0 {
                        wal.write_here(record, done);
                    } else {
                        wal.submit(record, Some(done));
                    }
                    drop(next);
                    receiver.recv().expect("is called").expect("in order, on a healthy disk");
                }
            })
        })
        .collect();
    threads.into_iter().for_each(|thread| thread.join().expect("nobody panics"));
    assert_eq!(wal.completed(), 2_000);
    let found = open(&disk.power_cut());
    assert_eq!(found.state().last, Some(LogId { term: 1, index: 1_999 }));
    assert_eq!(found.read(0, 2_000, usize::MAX).expect("sound").len(), 2_000);
}

/// Goal: a disk that fails under a write here fails the log foreverybody, for good.
#[test]
fn a_failure_here_is_final_everywhere() {
    let disk = MemoryDisk::new(5);
    let wal = open(&disk);
    let mut next = 0;
    write_here_by_myself(&wal, &mut next);
    disk.fail_after(0, DiskFault::Io);
    let (sender, receiver) = mpsc::channel();
    wal.write_here(vec![entry(next)], Box::new(move |outcome| drop(sender.send(outcome))));
    assert!(receiver.recv().expect("is called").is_err());
    assert!(wal.submit_wait(vec![entry(next)]).is_err());
    let (sender, receiver) = mpsc::channel();
    wal.write_here(vec![entry(next)], Box::new(move |outcome| drop(sender.send(outcome))));
    assert!(receiver.recv().expect("is called").is_err());
    assert_eq!(wal.completed(), next, "nothing more became durable");
}

/// Goal: the hint of what is committed is not written before the entries that it speaks of. Method: while
/// the thread is held, more is queued than one write takes.
#[test]
fn the_committed_hint_overtakes_nothing() {
    let config = Config { segment_bytes: 16 << 20, ..CONFIG };
    let wal = Wal::open(Arc::new(super::VolatileDisk::default()), config).expect("a sound disk");
    let id = |index| LogId { term: 1, index };
    let large =
        move |index| Record::Entry(Entry { id: id(index), tag: 1, body: vec![0; 5 << 20].into() });
    let (hint, hints) = mpsc::channel();
    let log = wal.clone();
    let queue_more = move |_| {
        for index in [1, 2] {
            let (hint, reader) = (hint.clone(), log.clone());
            let done = move |_| hint.send(reader.state().committed).expect("the test listens");
            log.submit(vec![large(index)], Some(Box::new(done)));
        }
        log.hint_committed(id(2));
    };
    wal.submit(vec![entry(0)], Some(Box::new(queue_more)));
    assert_eq!(hints.iter().collect::<Vec<_>>(), [None, Some(id(2))]);
}
