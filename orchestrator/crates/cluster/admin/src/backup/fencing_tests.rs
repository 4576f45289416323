//! Exact copies of a cluster meet in one place. Two ids in a real store stand for their two stores.

use std::collections::BTreeSet;
use std::path::Path;

use futures_util::future::try_join_all;
use jiff::Timestamp;

use backup_state::catalog::{
    self, Catalog, Content, Entry, Fenced, Files, HEARTBEAT_INTERVAL, Heartbeat, Mirror, Origin,
    Stored,
};
use bucket::Location;
use store_client::Store;

use crate::datastore::maintenance::with_stopped_store;

async fn add(catalog: &Catalog, id: u32) -> anyhow::Result<Entry> {
    let files = Files { volume: "v".into(), id: id.to_string(), ..Files::default() };
    catalog
        .add(Entry::new(
            &catalog.timeline,
            Origin::Request,
            Timestamp::now(),
            Content::Files(files),
        ))
        .await
}

#[tokio::test]
async fn of_two_copies_one_keeps_the_timeline_and_its_own_writers_never_fence_it()
-> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let race = with_stopped_store(dir.path().join("store"), async |store| {
        let mirror = Mirror::new(&Location::folder(dir.path().join("place")), None);
        mirror.create_place_id(None).await?;
        let first = Heartbeat::default().child(catalog::token()?, Timestamp::now());
        let mut copies = Vec::new();
        for id in ["original", "clone"] {
            let stored = Stored::new(store, id);
            stored.begin(first.clone(), &[]).await?;
            copies.push(Catalog::open(stored, mirror.clone(), None).await?);
        }

        let (winner, loser, error) = match tokio::join!(add(&copies[0], 0), add(&copies[1], 0)) {
            (Ok(_), Err(error)) => (&copies[0], &copies[1], error),
            (Err(error), Ok(_)) => (&copies[1], &copies[0], error),
            both => panic!("{both:?}"),
        };
        assert!(error.is::<Fenced>(), "{error:#}");

        let added = try_join_all((1..=12).map(|id| add(winner, id))).await?;
        assert_eq!(BTreeSet::from_iter(added.iter().map(|entry| entry.sequence)).len(), 12);
        assert_eq!(mirror.entries(&first.timeline).await?, winner.stored.entries().await?);

        let fork = Catalog::open(loser.stored.clone(), mirror.clone(), None).await?;
        add(&fork, 99).await?;
        let forked = mirror.heartbeat(&fork.timeline).await?;
        assert_eq!(forked.parent, Some(first.timeline));
        assert_eq!(forked.overtaken_by, forked.parent);
        assert_eq!(winner.listed_by_others().await?, ["99".to_owned()].into());
        winner.ensure_owned().await?;

        // Beneath a mount point there may be a heartbeat of ours, but not the id of the place.
        std::fs::remove_file(dir.path().join("place/timelines/place-id"))?;
        assert!(add(winner, 13).await.is_err_and(|error| !error.is::<Fenced>()));
        Ok(())
    });
    Box::pin(race).await
}

#[tokio::test]
async fn an_entry_stays_in_the_store_while_the_disk_with_its_mirror_is_unmounted()
-> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let (place, unmounted) = (dir.path().join("place"), dir.path().join("unmounted"));
    let outage = with_stopped_store(dir.path().join("store"), async |store| {
        let mirror = Mirror::new(&Location::folder(place.clone()), None);
        let stored = Stored::new(store, &mirror.create_place_id(None).await?);
        stored.begin(Heartbeat::default().child(catalog::token()?, Timestamp::now()), &[]).await?;
        let catalog = Catalog::open(stored, mirror, None).await?;

        // Only the store's copy of an entry has this mark.
        let marked = [Entry { is_being_pruned: true, ..add(&catalog, 0).await? }];
        catalog.stored.put_entries(&marked).await?;

        std::fs::rename(&place, &unmounted)?;
        let removed = catalog.remove(&marked[0]).await;
        std::fs::rename(&unmounted, &place)?;

        catalog.synchronize().await?;
        assert_eq!(catalog.stored.entries().await?, marked);
        assert!(removed.is_err());

        catalog.remove(&marked[0]).await?;
        catalog.synchronize().await?;
        assert_eq!(catalog.stored.entries().await?, []);
        Ok(())
    });
    Box::pin(outage).await
}

/// Opens `first` as the timeline of the copy `id`, in the folder `dir/place`.
async fn open(store: &Store, id: &str, dir: &Path, first: &Heartbeat) -> anyhow::Result<Catalog> {
    let mirror = Mirror::new(&Location::folder(dir.join("place")), None);
    mirror.create_place_id(None).await?;
    let stored = Stored::new(store, id);
    stored.begin(first.clone(), &[]).await?;
    Catalog::open(stored, mirror, None).await
}

fn first_heartbeat() -> anyhow::Result<Heartbeat> {
    Ok(Heartbeat::default().child(catalog::token()?, Timestamp::now()))
}

#[tokio::test]
async fn an_idle_cluster_ages_in_its_store_and_beats_only_when_it_must() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let idle = with_stopped_store(dir.path().join("store"), async |store| {
        let catalog = open(store, "production", dir.path(), &first_heartbeat()?).await?;
        let tick = async |age| {
            catalog.tick(age).await?;
            assert_eq!(catalog.stored.heartbeat().await?.map(|own| own.age), Some(age));
            catalog.mirror.heartbeat(&catalog.timeline).await
        };
        let due = HEARTBEAT_INTERVAL.as_secs();
        assert_eq!(tick(due - 1).await?.sequence, 1);
        let second = tick(due).await?;
        assert_eq!((second.sequence, second.age), (2, due));

        // A drill takes production for lost, and is proved wrong by the next tick.
        let mut drill = second.child(catalog::token()?, Timestamp::now());
        drill.supersedes.insert(catalog.timeline.clone(), second.sequence);
        open(store, "drill", dir.path(), &drill).await?;
        assert!(!drill.covers(&catalog.timeline, tick(due + 1).await?.sequence));
        assert_eq!(tick(due + 2).await?.sequence, 3);

        let last = format!("place/timelines/{}/heartbeats/{:020}", catalog.timeline, 3);
        std::fs::write(dir.path().join(last), "rotten")?;
        assert_eq!(tick(due + 3).await?.sequence, 4);
        Ok(())
    });
    Box::pin(idle).await
}

#[tokio::test]
async fn an_older_copy_is_fenced_however_far_the_other_has_gone() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let rollback = with_stopped_store(dir.path().join("store"), async |store| {
        let first = first_heartbeat()?;
        let original = open(store, "original", dir.path(), &first).await?;
        let early = open(store, "early", dir.path(), &first).await?;
        let late = open(store, "late", dir.path(), &first).await?;

        original.advance(&|next| next.age = 60).await?;
        assert!(early.tick(1).await.is_err_and(|error| error.is::<Fenced>()));
        let fork = Catalog::open(early.stored, early.mirror, None).await?;
        let forked = fork.mirror.heartbeat(&fork.timeline).await?;
        assert!(forked.overtaken_by.is_none() && !forked.covers(&first.timeline, 2));

        for _ in 0..40 {
            original.advance(&|next| next.age = 61).await?;
            assert!(late.ensure_owned().await.is_err_and(|error| error.is::<Fenced>()));
        }
        let left = original.mirror.heartbeat_sequences(&first.timeline).await?;
        assert_eq!(left, (17..=42).collect::<Vec<_>>());

        let fork = Catalog::open(late.stored, late.mirror, None).await?;
        assert_eq!(fork.mirror.heartbeat(&fork.timeline).await?.overtaken_by, Some(first.timeline));
        Ok(())
    });
    Box::pin(rollback).await
}

#[tokio::test]
async fn a_clone_that_writes_first_has_not_overtaken_its_idle_original() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let cloning = with_stopped_store(dir.path().join("store"), async |store| {
        let first = first_heartbeat()?;
        let original = open(store, "original", dir.path(), &first).await?;
        let clone = open(store, "clone", dir.path(), &first).await?;

        original.tick(30).await?;
        add(&clone, 0).await?;

        let fork = Catalog::open(original.stored, original.mirror, None).await?;
        let forked = fork.mirror.heartbeat(&fork.timeline).await?;
        assert_eq!((forked.parent, forked.overtaken_by), (Some(first.timeline), None));
        Ok(())
    });
    Box::pin(cloning).await
}

#[tokio::test]
async fn a_timeline_is_found_and_continued_without_its_heartbeats() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let loss = with_stopped_store(dir.path().join("store"), async |store| {
        let catalog = open(store, "production", dir.path(), &first_heartbeat()?).await?;
        let Catalog { timeline, stored, mirror } = catalog.clone();
        catalog.advance(&|next| next.changes = vec!["changes".into()]).await?;
        let entry = add(&catalog, 0).await?;

        let folder = dir.path().join("place/timelines").join(&timeline);
        std::fs::remove_dir_all(folder.join("heartbeats"))?;
        let rebuilt = mirror.heartbeat(&timeline).await?;
        assert_eq!((rebuilt.sequence, rebuilt.changes), (entry.sequence, vec!["changes".into()]));

        // As version 0.3.0 leaves it.
        std::fs::remove_dir_all(folder.join("milestones"))?;
        assert_eq!(mirror.heartbeat(&timeline).await?.sequence, entry.sequence);

        let child = Catalog::open(stored, mirror.clone(), None).await?.timeline;
        let successor = mirror.heartbeat(&child).await?;
        assert!(successor.covers(&timeline, entry.sequence) && successor.covers("changes", 1));

        // Inherited entries alone are a beginning that was cut short.
        for name in ["heartbeats", "milestones"] {
            std::fs::remove_dir_all(folder.with_file_name(&child).join(name))?;
        }
        assert_eq!(mirror.find_heartbeat(&child).await?, None);
        Ok(())
    });
    Box::pin(loss).await
}
