//! History on a real store: long chains, clocks that jump, compaction, and a store that is full.

use std::time::Duration;

use api::kinds::CONFIG_MAP;
use api::{Object, time};
use jiff::{SignedDuration, Timestamp};
use registry::history::{ChangesOptions, History};
use registry::{Config, DeleteOptions, ListOptions, Subresource, WatchOptions, key};
use serde_json::{Value, json};
use store_client::{Range, Txn};
use tokio_util::sync::CancellationToken;

use super::{DEADLINE, World, config_map, in_a, next};

const HOUR: Duration = Duration::from_secs(3600);
const TICK: Duration = Duration::from_millis(10);

fn revision(object: &Object) -> i64 {
    object.resource_version().expect("stored")
}

/// Writes a stamp as a master would whose clock shows `time`.
async fn stamp(world: &World, time: Timestamp) -> i64 {
    let put = Txn::new().put(key::STAMP, json!({"t": time.as_microsecond()}).to_string());
    world.registry.store().txn(put).await.expect("written").revision
}

/// Compacts every [`TICK`] until the condition holds.
async fn compact_until(history: &History, condition: impl AsyncFn() -> bool) {
    let waiting = async {
        while !condition().await {
            tokio::time::sleep(TICK).await;
        }
    };
    tokio::select! {
        () = history.compact(TICK, CancellationToken::new()) => unreachable!("never cancelled"),
        met = tokio::time::timeout(DEADLINE, waiting) => met.expect("in time"),
    }
}

/// The types of all changes of a ConfigMap, and the number of pages.
async fn walk(history: &History, name: &str) -> (Vec<Value>, usize) {
    let (mut types, mut options) = (Vec::new(), ChangesOptions::default());
    for pages in 1.. {
        let page = history.changes(&CONFIG_MAP, &in_a(name), &options).await.expect("a page");
        types.extend(page.items.iter().map(|item| item["type"].clone()));
        options.from = page.next;
        if page.next.is_none() {
            return (types, pages);
        }
    }
    unreachable!("a walk ends")
}

fn large(name: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "a"}, "data": {"k": "x".repeat(100_000)}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_chain_is_walked_in_pages_and_past_other_deletions() {
    let world = World::new().await;
    let (history, store) = (History::new(world.registry.clone(), HOUR), world.registry.store());
    let mut object = world.create(&CONFIG_MAP, config_map("c")).await;
    object.set("/data/large", "x".repeat(500_000));
    for nth in 0..12 {
        object.set("/data/k", nth.to_string());
        object = world.update(&CONFIG_MAP, Subresource::Main, object).await.expect("updated");
    }
    world.delete(&CONFIG_MAP, &in_a("c"), &DeleteOptions::default()).await;
    let [bucket] = &world.keys("/orchestrator/history/deleted/").await[..] else { panic!("one") };
    let others = (0..1100).map(|_| store.txn(Txn::new().put(bucket.clone(), "another")));
    futures_util::future::try_join_all(others).await.expect("written");

    let (types, pages) = walk(&history, "c").await;
    assert_eq!(types, [&["DELETED"][..], &["MODIFIED"; 12], &["ADDED"]].concat());
    assert_eq!(pages, 3, "one ends for its steps, one for its bytes");
    let never = history.changes(&CONFIG_MAP, &in_a("d"), &ChangesOptions::default()).await;
    assert_eq!(never.expect_err("no such object").code, 404);
    drop(history);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn times_are_found_after_the_clock_was_set_back() {
    let world = World::new().await;
    let history = History::new(world.registry.clone(), HOUR);
    let now = Timestamp::now();
    let minute = |nth| now + SignedDuration::from_mins(nth);
    let mut revisions = Vec::new();
    for nth in [-50, -40, -30, 10, 11, 12, 13, 14, 15, 16, 17, 18, -9, -5] {
        revisions.push(stamp(&world, minute(nth)).await);
    }
    world.registry.store().compact(revisions[0]).await.expect("compacted");
    for (nth, expected) in [(-45, 0), (-35, 1), (-20, 2), (-7, 12), (0, 13)] {
        assert_eq!(history.revision_at(minute(nth)).await, Ok(revisions[expected]), "{nth}");
    }
    assert_eq!(history.revision_at(minute(-51)).await.expect_err("gone").code, 410);
    assert_eq!(history.revision_at(minute(11)).await.expect_err("to come").code, 400);

    world.registry.store().compact(revisions[3]).await.expect("compacted");
    assert_eq!(history.oldest().await.map(time::micros), Ok(time::micros(minute(-9))));
    drop(history);
    world.end().await;
}

/// After a restore, or a time under a release without history, the last stamp is long past.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stamp_from_before_the_compaction_dates_nothing() {
    let world = World::new().await;
    let (history, store) = (History::new(world.registry.clone(), HOUR), world.registry.store());
    let before = Timestamp::now();
    let unstamped = store.txn(Txn::new().put("other", "")).await.expect("written").revision;
    store.compact(unstamped).await.expect("compacted");
    assert_eq!(history.revision_at(before).await.expect_err("gone").code, 410);
    let created = world.create(&CONFIG_MAP, config_map("c")).await;
    let oldest = history.oldest().await.expect("a time");
    assert_eq!(history.revision_at(oldest).await, Ok(revision(&created)));
    drop(history);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_revisions_are_for_history_alone_until_the_retention_ends() {
    let world = World::new().await;
    let (history, registry) = (History::new(world.registry.clone(), HOUR), &world.registry);
    let first = revision(&world.create(&CONFIG_MAP, config_map("c")).await);
    world.create(&CONFIG_MAP, config_map("d")).await;
    world.delete(&CONFIG_MAP, &in_a("c"), &DeleteOptions::default()).await;
    let exact = ListOptions { resource_version: first.to_string(), limit: 1, ..Default::default() };
    let deleted = registry.newest_revision().await.expect("a revision");
    let is_expired = async || {
        let options = ListOptions { resource_version: deleted.to_string(), ..exact.clone() };
        registry.list(&CONFIG_MAP, None, &options).await.is_err_and(|it| it.is_expired())
    };
    compact_until(&history, is_expired).await;
    assert_eq!(registry.list(&CONFIG_MAP, None, &exact).await.expect_err("expired").code, 410);
    let since = WatchOptions { since: Some(first), ..WatchOptions::default() };
    let mut watch = registry.watch(&CONFIG_MAP, None, since).await.expect("a stream");
    assert_eq!(next(&mut watch).await, "error 410 Expired");
    history.get(&CONFIG_MAP, &in_a("c"), first).await.expect("it is kept");

    let short = History::new(registry.clone(), 5 * TICK);
    compact_until(&short, async || short.get(&CONFIG_MAP, &in_a("c"), first).await.is_err()).await;
    let ticks = async |revision| {
        let range = Range { revision, ..Range::key(key::COMPACT) };
        registry.store().range(&range).await.expect("read").entries[0].version
    };
    let oldest = short.revision_at(short.oldest().await.expect("a time")).await.expect("readable");
    assert!(ticks(0).await - ticks(oldest).await >= 5, "the last five ticks stay");
    drop((history, short, watch));
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_yields_to_the_quota() {
    let world = World::with_quota(Config::default(), Some(2 << 20)).await;
    let history = History::new(world.registry.clone(), HOUR);
    let before = history.oldest().await.expect("a time");
    for _ in 0..8 {
        world.create(&CONFIG_MAP, large("c")).await;
        world.delete(&CONFIG_MAP, &in_a("c"), &DeleteOptions::default()).await;
    }
    let bytes = async || world.registry.store().status().await.expect("a status").db_size_in_use;
    assert!(bytes().await > 1 << 19);
    compact_until(&history, async || bytes().await <= 1 << 19).await;
    assert_eq!(history.revision_at(before).await.expect_err("gone").code, 410);

    for nth in 0.. {
        if let Err(error) = world.try_create(&CONFIG_MAP, large(&format!("c{nth}"))).await {
            assert!(error.contains("database space exceeded"), "{error}");
            break;
        }
    }
    world.delete(&CONFIG_MAP, &in_a("c0"), &DeleteOptions::default()).await;
    drop(history);
    world.end().await;
}
