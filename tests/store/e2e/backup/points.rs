//! A restore gives the store as it was at a revision or a time.

use rand::seq::IndexedRandom as _;

use super::*;

const PHASES: i64 = 5;
const WRITERS: i64 = 4;
/// From this phase on clients must log in.
const AUTH_PHASE: i64 = 3;

fn log_in(client: &Client) -> Client {
    let answer = client.call("auth/authenticate", json!({"name": "root", "password": "p"}));
    Client { token: answer["token"].as_str().map(String::from), ..client.clone() }
}

/// Changes all that takes no revision, and so stays the same during a phase.
fn begin_phase(client: &mut Client, phase: i64, newest: i64) {
    client.call("lease/grant", json!({"ID": phase, "TTL": 3600}));
    client.call("auth/role/add", json!({"name": format!("role{phase}")}));
    if phase % 2 == 0 {
        client.call("kv/compaction", json!({"revision": newest - 5}));
    }
    if phase == AUTH_PHASE {
        client.call("auth/user/add", json!({"name": "root", "password": "p"}));
        client.call("auth/user/grant", json!({"user": "root", "role": "root"}));
        client.call("auth/enable", json!({}));
        *client = log_in(client);
    }
    if phase > 1 {
        // It has keys, so this makes the first revision of the phase.
        client.call("lease/revoke", json!({"ID": phase - 1}));
    }
}

/// Several of these at once share log entries.
fn write(client: &Client, phase: i64, writer: i64) {
    let key = |n: i64| encode(format!("key{}", (n * 7 + writer * 3 + phase) % 11));
    for n in 0..4 {
        let value = encode(noise([8, 800][usize::from(n == 1)]));
        let put = json!({"key": key(n), "value": value});
        client.call("kv/put", put.clone());
        client.call("kv/put", json!({"key": encode(format!("leased{writer}")), "lease": phase}));
        let transaction = json!({
            "compare": [{"key": key(n + 1), "target": "VERSION", "result": "GREATER", "version": 1}],
            "success": [{"request_delete_range": {"key": key(n + 1)}}, {"request_put": put}],
            "failure": [{"request_put": {"key": key(n + 2), "value": value}}],
        });
        client.call("kv/txn", transaction);
        client.call("kv/deleterange", json!({"key": key(n + 3), "range_end": encode("key3")}));
        client.try_call("kv/put", &json!({"key": key(n), "lease": 99})).expect_err("no such lease");
    }
}

/// Goal: restores to random revisions have the HashKV, leases, roles and authentication that the
/// store had then. The suite `store-backup` tries 100.
#[test]
fn random_revisions_come_back_as_they_were() {
    let site = Site::new();
    let mut server = site.start("data", "--backup-snapshot-interval=150ms");
    let mut client = Client::of(&server);
    let mut newest = client.save("first", "1");
    let mut recorded = Vec::new();
    for phase in 1..=PHASES {
        begin_phase(&mut client, phase, newest);
        let client = &client;
        std::thread::scope(|scope| {
            (0..WRITERS).for_each(|writer| drop(scope.spawn(move || write(client, phase, writer))));
        });
        let first = std::mem::replace(&mut newest, client.save("phase", "over")) + 1;
        recorded.extend((first..=newest).map(|revision| (phase, client.hash(revision))));
    }
    client.wait_for_metric("snapshots_total", 2.0);
    server.process.kill();
    assert_eq!(number(&site.json("backup verify")["hash"]), recorded[recorded.len() - 1].1.1);

    let count = std::env::var("BACKUP_RESTORES").map_or(5, |it| it.parse().expect("a number"));
    assert!(recorded.len() >= count);
    for (phase, (revision, hash)) in recorded.sample(&mut rand::rng(), count).copied() {
        let flags = format!("--revision={revision} --bump-revision=0");
        let server = site.restore(&flags).expect("it is restored");
        let mut client = Client::of(&server);
        let is_open = client.try_call("kv/range", &json!({"key": encode("first")})).is_ok();
        assert_eq!(is_open, phase < AUTH_PHASE, "revision {revision}");
        if !is_open {
            client = log_in(&client);
        }
        assert_eq!(client.hash(0), (revision, hash));
        let leases = client.call("lease/leases", json!({}));
        assert_eq!(leases["leases"], json!([{"ID": phase.to_string()}]), "revision {revision}");
        let roles = Vec::from_iter((1..=phase).map(|phase| format!("role{phase}")));
        assert_eq!(client.call("auth/role/list", json!({}))["roles"], json!(roles));
    }
}

/// Goal: a time gives the last change before it, also across a restart; a watcher from the former
/// cluster learns that its revision is compacted; a point outside the backup is refused.
#[test]
fn a_time_is_restored_and_the_revision_never_goes_back() {
    let site = Site::new();
    let before_all = jiff::Timestamp::now();
    // Only the stop saves the second put.
    let mut server = site.start("data", "--backup-interval=1h");
    let client = Client::of(&server);
    client.wait_for_metric("saved_revision", 1.0);
    client.call("lease/grant", json!({"ID": 7, "TTL": 3600}));
    client.call("kv/put", json!({"key": encode("k"), "value": encode("right"), "lease": 7}));
    let moment = jiff::Timestamp::now();
    server.process.stop();
    server.restart();
    let newest = client.put("k", "wrong");
    server.process.stop();
    assert_eq!(site.windows(), [(1, newest)]);

    let restored = site.restore(&format!("--time={moment}")).expect("it is restored");
    let client = Client::of(&restored);
    assert_eq!(client.get("k").as_deref(), Some("right"));
    assert_eq!(client.put("other", ""), 2_000_000_000_001);
    let watch = json!({"create_request": {"key": encode("k"), "start_revision": newest + 1}});
    let mut answers = http::send(&client.endpoint, "POST", "/v3/watch", &[], &watch.to_string());
    let cancelled = std::iter::from_fn(|| answers.line()).find(|line| line.contains("canceled"));
    assert!(cancelled.expect("the watch ends").contains("2000000000000"));
    client.call("lease/revoke", json!({"ID": 7}));
    assert_eq!(client.get("k"), None);
    client.call("kv/compaction", json!({"revision": client.put("other", ""), "physical": true}));
    drop(restored);
    tests::world::run(
        Command::new(tools::ours("store"))
            .args(["verify", "--data-dir"])
            .arg(site.path("restored0")),
    );

    let now = jiff::Timestamp::now();
    for point in [format!("--time={before_all}"), format!("--time={now}"), "--revision=9".into()] {
        site.refuses(&point, &["does not hold", &format!("to revision {newest}")]);
    }
    site.refuses("--revision=2 --entry=2", &["cannot be used with"]);
    site.refuses("--bump-revision=9999999999999999999", &["cannot be bumped"]);
}

/// Goal: an ordinary snapshot file gives an earlier revision, whose leased keys can still expire.
#[test]
fn a_snapshot_file_gives_the_revisions_that_it_has_not_compacted() {
    let site = Site { place: String::new(), ..Site::new() };
    let mut server = Server::start(Program::Ours, &site.path("data"), &[]);
    let client = Client::of(&server);
    client.call("kv/compaction", json!({"revision": client.put("k", "first")}));
    client.call("lease/grant", json!({"ID": 7, "TTL": 3600}));
    client.call("kv/put", json!({"key": encode("k"), "value": encode("leased"), "lease": 7}));
    let hash = client.hash(0);
    client.call("lease/revoke", json!({"ID": 7}));
    server.process.stop();
    site.run("export --data-dir=data file.db").expect("it is exported");

    assert_eq!(site.restored_hash("file.db --revision=3"), hash);
    let restored = site.restore("file.db --revision=3").expect("it is restored");
    let client = Client::of(&restored);
    assert_eq!(client.get("k").as_deref(), Some("leased"));
    assert_eq!(revision(&client.call("lease/revoke", json!({"ID": 7}))), 2_000_000_000_001);
    assert_eq!(client.get("k"), None);
    for revision in [1, 5] {
        site.refuses(&format!("file.db --revision={revision}"), &["holds the revisions 2 to 4"]);
    }
}
