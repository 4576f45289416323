//! Exact copies of a cluster meet in one place. Two ids in a real store stand for their two stores.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use jiff::Timestamp;

use backup_state::catalog::{
    self, Catalog, Content, Entry, Fenced, Files, Heartbeat, Mirror, Origin, Stored,
};
use bucket::Location;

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
