//! An idle store writes nothing, and a bucket may lock its objects.

use std::sync::Arc;

use super::mock_s3::{Fate, MockS3};
use super::*;

/// Goal: bookkeeping causes no write and no listing, and travels with the next change. A moment of
/// the idle time can be restored.
#[test]
fn an_idle_store_only_looks_for_probes() {
    let s3 = MockS3::start();
    let site = Site::in_s3(&s3.flag);
    let server = site.start("data", "");
    let client = Client::of(&server);
    let revision = client.save("k", "idle");

    // Returns the writes and listings that come before the third look for a probe.
    let paid_requests = || {
        let counts = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
        let shared = Arc::clone(&counts);
        s3.set(move |request| {
            let is_paid = !request.starts_with("GET") || request.contains("list-type");
            shared[0].fetch_add(is_paid.into(), Ordering::Relaxed);
            shared[1].fetch_add(request.contains("/probes/").into(), Ordering::Relaxed);
            Fate::Served
        });
        client.call("lease/grant", json!({"TTL": 3600}));
        client.call("kv/deleterange", json!({"key": encode("absent")}));
        eventually("three looks", || (counts[1].load(Ordering::Relaxed) >= 3).then_some(()));
        counts[0].load(Ordering::Relaxed)
    };
    client.call("kv/compaction", json!({"revision": revision}));
    let moment = jiff::Timestamp::now();
    // The first round may meet the check that follows a snapshot.
    assert!(paid_requests() == 0 || paid_requests() == 0);
    assert_eq!(client.metric("lag_seconds"), 0.0);
    assert_eq!(value(&site, &format!("--time={moment}")), "idle");

    let hash = client.hash(client.save("k", "busy"));
    assert_eq!(site.restored_hash(""), hash);
}

/// Goal: restarts, lost answers and refused deletions overwrite nothing, and stop nothing. Expired
/// files go once the lock has ended.
#[test]
fn a_locked_bucket_is_an_ordinary_one() {
    let s3 = MockS3::start();
    let site = Site::in_s3(&s3.flag);
    let mut puts = 0;
    s3.set(move |request| {
        puts += usize::from(request.starts_with("PUT"));
        match request.split(' ').next() {
            Some("DELETE") => Fate::Refused,
            Some("PUT") if puts % 4 == 0 => Fate::AnswerLost,
            _ => Fate::Served,
        }
    });
    let mut server = site.start("data", "--backup-retention=50ms --backup-snapshot-interval=50ms");
    let client = Client::of(&server);
    let first = client.save("k", "first");
    server.process.stop();
    server.restart();
    client.save("k", "second");
    server.process.kill();
    server.restart();
    let last = client.save("k", "last");

    server.process.wait_for("keeps its expired files", 0);
    eventually("the backup is well", || (client.metric("failing") == 0.0).then_some(()));
    assert_eq!(value(&site, &format!("--revision={first}")), "first");

    s3.set(|_| Fate::Served);
    eventually("all before expires", || (site.windows() == [(last, last)]).then_some(()));
    assert_eq!(s3.overwrites(), [""; 0]);
}
