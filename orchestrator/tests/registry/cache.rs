//! The watch cache, held against the store.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use registry::{Item, Match, codec, key};
use store_client::Txn;

use super::*;

impl World {
    async fn watch_cached(&self, since: Option<i64>, selector: &Selector) -> Watch {
        let options = WatchOptions {
            selector: selector.clone(),
            since,
            cached: true,
            tell_complete: true,
            ..WatchOptions::default()
        };
        self.registry.watch(&kinds::CONFIG_MAP, Some("a"), options).await.expect("a watch")
    }

    /// Creates or replaces a ConfigMap, and answers the revision.
    async fn put(&self, key: &Key, colour: &str, data: &str) -> i64 {
        let mut object = Object::new(&kinds::CONFIG_MAP, key);
        object.set_label("colour", colour);
        object.set("/data/a", data);
        let written = match self.update(&kinds::CONFIG_MAP, Subresource::Main, object.clone()).await
        {
            Ok(written) => written,
            Err(_) => self.create(&kinds::CONFIG_MAP, object.into_value()).await,
        };
        written.resource_version().expect("a revision")
    }

    /// Stores pods, each on the node `n` followed by its number's last digit. Returns the revision.
    async fn store_pods(&self, numbers: std::ops::Range<usize>) -> i64 {
        let txn = numbers.fold(Txn::new(), |txn, nth| {
            let mut pod = Object::new(&kinds::POD, &in_a(&format!("p{nth}")));
            pod.set("/spec/nodeName", format!("n{}", nth % 10));
            txn.put(key::object(&kinds::POD, &pod.key()), codec::encode(&pod))
        });
        self.registry.store().txn(txn).await.expect("stored").revision
    }

    /// All pages of a list, each with the count of what remains.
    async fn pages(&self, mut options: ListOptions) -> Vec<(Vec<Object>, Option<i64>)> {
        let mut pages = Vec::new();
        loop {
            let page = self.registry.list(&kinds::CONFIG_MAP, Some("a"), &options).await;
            let page = page.expect("a page");
            pages.push((page.items, page.end.remaining));
            let continue_token @ Some(_) = page.end.continue_token else { return pages };
            let resource_version = String::new();
            options =
                ListOptions { continue_token, resource_version, version_match: None, ..options };
        }
    }
}

async fn told(watch: &mut Watch) -> Result<Event<Item>, u16> {
    let told = tokio::time::timeout(DEADLINE, watch.recv_item()).await.expect("in time");
    told.expect("no end").map_err(|status| status.code)
}

/// Random writes, with the cache starting half way. At every revision the cache lists what the store
/// lists, and that list with the events behind it is the last list.
#[tokio::test(flavor = "multi_thread")]
async fn list_then_watch_equals_list() {
    let (world, seed) = (World::new().await, rand::random());
    world.create(&kinds::NAMESPACE, json!({"metadata": {"name": "ab"}})).await;
    let (mut random, mut revisions) = (StdRng::seed_from_u64(seed), Vec::new());
    for step in 0..60 {
        if step == 20 {
            world.watch_cached(None, &Selector::default()).await;
        }
        let namespace = if random.random_bool(0.8) { "a" } else { "ab" };
        let key = Key::namespaced(namespace, random.random_range(0..8).to_string());
        let colour = if random.random() { "red" } else { "blue" };
        revisions.push(world.put(&key, colour, &step.to_string()).await);
        if random.random_bool(0.3) {
            world.delete(&kinds::CONFIG_MAP, &key, &DeleteOptions::default()).await;
        }
        let cached = world.pages(ListOptions { cached: true, ..ListOptions::default() }).await;
        assert_eq!(cached, world.pages(ListOptions::default()).await, "seed {seed}");
    }
    world.put(&Key::namespaced("a", "last"), "red", "").await;
    for revision in revisions {
        let mut draw = |text| if random.random() { text } else { "" };
        let selector = Selector {
            labels: LabelSelector::parse(draw("colour=red")).expect("valid"),
            fields: FieldSelector::parse(&kinds::CONFIG_MAP, draw("metadata.name!=3"))
                .expect("valid"),
        };
        let now = ListOptions { selector: selector.clone(), ..ListOptions::default() };
        let then = ListOptions {
            resource_version: revision.to_string(),
            version_match: Some(Match::Exact),
            limit: 3,
            ..now.clone()
        };
        let pages = world.pages(ListOptions { cached: true, ..then.clone() }).await;
        assert_eq!(pages, world.pages(then).await, "seed {seed}");
        let listed = pages.into_iter().flat_map(|page| page.0);
        let mut known: BTreeMap<_, _> = listed.map(|one| (one.name().to_owned(), one)).collect();
        let (mut watch, mut reached) =
            (world.watch_cached(Some(revision), &selector).await, revision);
        while !known.contains_key("last") {
            let (was, is, object) = match told(&mut watch).await.expect("no error") {
                Event::Added(item) => (false, true, item.into_object()),
                Event::Modified(item) => (true, true, item.into_object()),
                Event::Deleted(item) => (true, false, item.into_object()),
                other => panic!("{other:?}"),
            };
            let before = std::mem::replace(&mut reached, object.resource_version().unwrap_or(0));
            assert!(
                before < reached && known.remove(object.name()).is_some() == was,
                "seed {seed}"
            );
            known.extend(is.then(|| (object.name().to_owned(), object)));
        }
        assert!(known.values().eq(&world.pages(now).await[0].0), "seed {seed}");
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_share_events_and_a_slow_one_is_cut_off() {
    let (world, key, all) = (World::new().await, Key::namespaced("a", "x"), Selector::default());
    let first = world.put(&in_a("gone"), "red", "").await;
    world.delete(&kinds::CONFIG_MAP, &in_a("gone"), &DeleteOptions::default()).await;
    let before = world.put(&key, "red", "a").await;
    world.put(&key, "red", "b").await;
    let mut slow = world.watch_cached(None, &all).await;
    assert!(matches!(told(&mut slow).await, Ok(Event::Added(Item::Encoded(_)))));
    assert!(matches!(told(&mut slow).await, Ok(Event::Complete(_))));
    // This one begins before the cache did, which is extended for it.
    let mut quick = world.watch_cached(Some(before), &all).await;
    assert!(matches!(told(&mut quick).await, Ok(Event::Modified(Item::Encoded(_)))));
    let large = "x".repeat(1_000_000);
    for nth in 0..19 {
        world.put(&key, &nth.to_string(), &large).await;
        assert!(matches!(told(&mut quick).await, Ok(Event::Modified(Item::Encoded(_)))));
    }
    assert_eq!(told(&mut slow).await.err(), Some(410));
    // Now that the cache has dropped changes, a watch from before it reads from the store.
    let gone = Selector { fields: FieldSelector::name("gone"), ..Selector::default() };
    let mut late = world.watch_cached(Some(first), &gone).await;
    assert!(matches!(told(&mut late).await, Ok(Event::Deleted(Item::Decoded(_)))));
    drop((slow, quick, late));
    world.end().await;
}

/// Goal: after a restart, no node makes the server read all pods from the store for it alone.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_wait_for_the_cache_and_resume_from_before_it() {
    let world = World::new().await;
    let early = world.store_pods(0..100).await;
    world.store_pods(100..200).await;
    let newest = world.store_pods(200..300).await;
    let fields = FieldSelector::parse(&kinds::POD, "spec.nodeName=n1").expect("valid");
    let selector = Selector { fields, ..Selector::default() };
    let options = ListOptions { selector, cached: true, ..ListOptions::default() };
    let list = async || {
        let listing = world.registry.listing(&kinds::POD, None, &options).await;
        let (mut listing, mut pods) = (listing.expect("a list"), Vec::new());
        while let Some(Item::Encoded(pod)) = listing.next_item().await.expect("no error") {
            pods.push(pod);
        }
        pods
    };
    let (one, other) = tokio::join!(list(), list());
    assert_eq!(one.iter().zip(&other).filter(|(one, other)| Arc::ptr_eq(one, other)).count(), 30);

    let restarted = Registry::new(world.registry.store().clone(), Config::default());
    let watch = async |since| {
        let selector = options.selector.clone();
        let options = WatchOptions { selector, since, cached: true, ..WatchOptions::default() };
        restarted.watch(&kinds::POD, None, options).await.expect("a watch")
    };
    assert_eq!(next(&mut watch(Some(early)).await).await, "added p101");
    let mut current = watch(Some(newest)).await;
    world.store_pods(300..302).await;
    assert_eq!(next(&mut current).await, "added p301");
    drop((current, restarted));
    world.end().await;
}

/// Goal: admission reads the cache, and still sees the write that came just before.
#[tokio::test(flavor = "multi_thread")]
async fn admission_sees_the_writes_of_its_process() {
    let world = World::new().await;
    for nth in 1..=30 {
        let limits = json!([{"type": "Container", "default": {"cpu": nth.to_string()}}]);
        let range =
            json!({"metadata": {"name": "r", "namespace": "a"}, "spec": {"limits": limits}});
        world.create(&kinds::LIMIT_RANGE, range).await;
        let limited = world.create(&kinds::POD, pod(&format!("limited-{nth}"))).await;
        world.delete(&kinds::LIMIT_RANGE, &in_a("r"), &DeleteOptions::default()).await;
        let free = world.create(&kinds::POD, pod(&format!("free-{nth}"))).await;
        let cpu = "/spec/containers/0/resources/limits/cpu";
        assert_eq!((limited.text(cpu), free.text(cpu)), (Some(&*nth.to_string()), None));
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn gets_that_share_a_call_get_their_own_objects() {
    let world = World::new().await;
    for name in ["0", "2", "3"] {
        world.put(&in_a(name), "red", "").await;
    }
    let keys: Vec<_> = (0..100).map(|nth| in_a(&(nth % 5).to_string())).collect();
    let gets = keys.iter().map(|key| world.registry.find(&kinds::CONFIG_MAP, key));
    for (key, found) in keys.iter().zip(futures_util::future::join_all(gets).await) {
        let expected = (!matches!(&*key.name, "1" | "4")).then(|| key.clone());
        assert_eq!(found.expect("read").map(|object| object.key()), expected);
    }
    world.end().await;
}
