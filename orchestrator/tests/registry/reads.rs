//! Lists and watches.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_come_in_consistent_pages() {
    let world = World::new().await;
    for nth in 0..7 {
        let mut value = config_map(&format!("c{nth}"));
        value["metadata"]["labels"] = json!({"odd": (nth % 2 == 1).to_string()});
        world.create(&kinds::CONFIG_MAP, value).await;
    }
    let names = |items: &[Object]| -> Vec<String> {
        items.iter().map(|object| object.name().to_owned()).collect()
    };
    let registry = &world.registry;
    let list = |options: ListOptions| async move {
        registry.list(&kinds::CONFIG_MAP, Some("a"), &options).await
    };
    let page = list(ListOptions { limit: 3, ..ListOptions::default() }).await.expect("a page");
    assert_eq!(names(&page.items), ["c0", "c1", "c2"]);
    assert_eq!(page.end.remaining, Some(4));
    // What is deleted meanwhile is still in the list that was begun.
    world.delete(&kinds::CONFIG_MAP, &in_a("c4"), &DeleteOptions::default()).await;
    let rest =
        ListOptions { continue_token: page.end.continue_token.clone(), ..ListOptions::default() };
    let rest_page = list(rest.clone()).await.expect("the rest");
    assert_eq!(names(&rest_page.items), ["c3", "c4", "c5", "c6"]);
    assert_eq!(rest_page.end.resource_version, page.end.resource_version);

    let labels = LabelSelector::parse("odd=true").expect("valid");
    let selector = Selector { labels, ..Selector::default() };
    let odd = list(ListOptions { selector, limit: 2, ..ListOptions::default() }).await;
    let odd = odd.expect("a page");
    assert_eq!((names(&odd.items), odd.end.remaining), (vec!["c1".into(), "c3".into()], None));
    let fields = FieldSelector::name("c5");
    let selector = Selector { fields, ..Selector::default() };
    let one = list(ListOptions { selector, ..ListOptions::default() }).await.expect("a page");
    assert_eq!(names(&one.items), ["c5"]);

    let newest = rest_page.end.resource_version + 1;
    world.registry.store().compact(newest).await.expect("compacted");
    let expired = list(rest).await.expect_err("history is gone");
    assert_eq!((expired.code, expired.reason), (410, "Expired"));
    let fresh = expired.continue_token.expect("a token to go on with");
    let later = list(ListOptions { continue_token: Some(fresh), ..ListOptions::default() }).await;
    assert_eq!(names(&later.expect("inconsistent, as told").items), ["c3", "c5", "c6"]);
    let future = ListOptions { resource_version: "999999".into(), ..ListOptions::default() };
    assert_eq!(list(future).await.expect_err("not yet").code, 504);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_tell_of_coming_changing_and_going() {
    let world = World::new().await;
    world.create(&kinds::POD, pod("old")).await;
    let labels = LabelSelector::parse("app=web").expect("valid");
    let selector = Selector { labels, ..Selector::default() };
    let options = WatchOptions { selector, ..WatchOptions::default() };
    let mut watch = world.registry.watch(&kinds::POD, Some("a"), options).await.expect("a watch");
    assert_eq!(next(&mut watch).await, "added old");
    world.create(&kinds::POD, pod("new")).await;
    assert_eq!(next(&mut watch).await, "added new");
    let key = in_a("new");
    let relabel = |value: &'static str| {
        let edit = move |pod: &mut Object| {
            pod.set_label("app", value);
            Ok(())
        };
        world.registry.modify(&world.actor, &kinds::POD, &key, Subresource::Main, edit)
    };
    relabel("db").await.expect("relabelled");
    assert_eq!(next(&mut watch).await, "deleted new");
    relabel("web").await.expect("relabelled");
    assert_eq!(next(&mut watch).await, "added new");
    let since = world.registry.get(&kinds::POD, &key).await.expect("there").resource_version();
    world.delete(&kinds::POD, &key, &DeleteOptions::default()).await;
    assert_eq!(next(&mut watch).await, "modified new");
    assert_eq!(next(&mut watch).await, "deleted new");

    let resumed = WatchOptions { since, ..WatchOptions::default() };
    let mut resumed = world.registry.watch(&kinds::POD, None, resumed).await.expect("a watch");
    assert_eq!(next(&mut resumed).await, "modified new");
    assert_eq!(next(&mut resumed).await, "deleted new");
    let last = world.create(&kinds::POD, pod("last")).await;
    assert_eq!(next(&mut resumed).await, "added last");
    world.registry.store().compact(last.resource_version().expect("set")).await.expect("compacted");
    let ancient = WatchOptions { since: Some(1), ..WatchOptions::default() };
    let mut ancient = world.registry.watch(&kinds::POD, None, ancient).await.expect("a stream");
    assert_eq!(next(&mut ancient).await, "error 410 Expired");
    assert_eq!(next(&mut ancient).await, "end");
    world.end().await;
}

/// Goal: watchers that read nothing stop neither writes nor other watchers. More is told to them than
/// the store keeps for one connection and than its flow control lets through.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sleeping_watchers_hold_up_nobody() {
    const SLEEPERS: usize = 20;
    const WRITES: usize = 20;
    let world = World::new().await;
    let made = world.create(&kinds::CONFIG_MAP, config_map("c")).await;
    let options = || WatchOptions { since: made.resource_version(), ..WatchOptions::default() };
    let watch = || world.registry.watch(&kinds::CONFIG_MAP, Some("a"), options());
    let sleepers = futures_util::future::try_join_all((0..SLEEPERS).map(|_| watch())).await;
    let mut sleepers = sleepers.expect("watches");
    let mut reader = watch().await.expect("a watch");
    let key = in_a("c");
    for nth in 0..WRITES {
        let fill = |config: &mut Object| {
            config.set("/data/fill", nth.to_string().repeat(100_000));
            Ok(())
        };
        let written =
            world.registry.modify(&world.actor, &kinds::CONFIG_MAP, &key, Subresource::Main, fill);
        tokio::time::timeout(DEADLINE, written).await.expect("in time").expect("written");
        assert_eq!(next(&mut reader).await, "modified c");
    }
    let mut cut_off = 0;
    for sleeper in &mut sleepers {
        cut_off += usize::from(sleeper.recv().await.is_none());
    }
    assert!(cut_off > 0, "what waits for them is bounded");
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_is_compacted_one_interval_behind() {
    let world = World::new().await;
    let first = world.create(&kinds::CONFIG_MAP, config_map("c")).await;
    let cancel = CancellationToken::new();
    let store = world.registry.store().clone();
    let compactor = tokio::spawn(compact::run(store, Duration::from_millis(20), cancel.clone()));
    let since = first.resource_version();
    let expired = async {
        loop {
            let options = WatchOptions { since: Some(1), ..WatchOptions::default() };
            let mut watch =
                world.registry.watch(&kinds::CONFIG_MAP, None, options).await.expect("a stream");
            if next(&mut watch).await == "error 410 Expired" {
                return;
            }
        }
    };
    tokio::time::timeout(DEADLINE, expired).await.expect("compacted in time");
    assert!(since.is_some());
    cancel.cancel();
    compactor.await.expect("ends when cancelled");
    world.end().await;
}
