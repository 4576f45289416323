//! The adapters under openraft's own conformance suite.

use super::*;

/// The adapter as it is, but with snapshots that are installed by their place in the log alone: the
/// suite installs what was only named.
struct Installing(Machine<Recorder>);

impl RaftStateMachine<Types> for Installing {
    type SnapshotData = Contents<Recorder>;
    type SnapshotBuilder = Builder<Recorder>;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        self.0.applied_state().await
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        self.0.apply(entries).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Self::SnapshotBuilder> {
        self.0.try_create_snapshot_builder(force).await
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.0.get_snapshot_builder().await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        _: Contents<Recorder>,
    ) -> Result<(), io::Error> {
        let last = meta.last_log_id.expect("the suite applies something");
        let membership = meta.last_membership.clone();
        let raft_state =
            AppliedState { term: last.leader_id.term, membership, removed: Vec::new() }.encode();
        let recorder = Recorder::at(Checkpoint { index: last.index, raft_state });
        self.0 = Machine::new(recorder, Arc::new(Progress::new(ID)))?;
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<Types, Contents<Recorder>>>, io::Error> {
        let durable = self.0.checkpoints().durable();
        durable.map(|durable| snapshot(&durable, Contents::Named)).transpose()
    }
}

struct Stores;

impl StoreBuilder<Types, LogStore, Installing> for Stores {
    async fn build(&self) -> Result<((), LogStore, Installing), StorageError<Types>> {
        let progress = Arc::new(Progress::new(ID));
        let log = LogStore::new(open(&MemoryDisk::new(1)), progress.clone());
        let machine = Machine::new(Recorder::new(), progress).expect("an empty machine");
        Ok(((), log, Installing(machine)))
    }
}

#[tokio::test]
async fn openraft_conformance_suite() {
    Suite::test_all(Stores).await.expect("the adapters keep openraft's contract");
}
