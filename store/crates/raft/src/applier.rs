//! The engine as Raft's state machine.

use super::machine::{Checkpoint, Checkpoints, Failure, StateMachine};
use super::snapshots::{Incoming, Outgoing};
use bytes::Bytes;
use std::time::Duration;
use tokio::sync::watch;

use parking_lot::Mutex;
use store_engine::command::{Command, Outcome};
use store_engine::engine::transfer::{Head, Position, Received, Receiving};
use store_engine::engine::{ConsistentSnapshot, Durable, Engine, Observer, Reader};
use store_engine::fault::Fault;
use store_engine::logging;

/// An engine and its observer.
pub struct Applier<O> {
    engine: Engine,
    /// Only accessed through `&mut`; the mutex is there to make the type `Sync`.
    observer: Mutex<O>,
}

impl<O: Observer> Applier<O> {
    pub fn new(engine: Engine, observer: O) -> Self {
        Self { engine, observer: Mutex::new(observer) }
    }
}

impl<O: Observer> StateMachine for Applier<O> {
    type Checkpoints = EngineCheckpoints;

    fn applied(&self) -> Option<Checkpoint> {
        let (index, raft_state) = self.engine.applied();
        index.map(|index| Checkpoint { index, raft_state })
    }

    fn backpressure(&mut self) -> Option<Duration> {
        self.engine.backpressure()
    }

    fn is_writing_long_entry(&self) -> bool {
        self.engine.has_pending_delete()
    }

    fn apply(
        &mut self,
        index: u64,
        raft_state: Option<Bytes>,
        commands: &[Command],
    ) -> Result<Vec<Outcome>, Failure> {
        Ok(self.engine.apply_observed(index, raft_state, commands, self.observer.get_mut())?)
    }

    fn checkpoints(&self) -> EngineCheckpoints {
        let reader = self.engine.reader();
        let durable = reader.durable();
        let seen = durable.borrow().index;
        EngineCheckpoints { seen, durable, fault: reader.fault(), reader }
    }

    fn stay_behind(&self, log: &store_engine::wal::Wal) {
        self.engine.stay_behind(log);
    }

    fn install(&mut self, snapshot: Received) -> Result<(), Failure> {
        self.engine.install(snapshot)?;
        self.observer.get_mut().installed();
        Ok(())
    }

    fn is_as_installed(&self) -> bool {
        self.engine.installed().is_some()
    }
}

impl Outgoing for ConsistentSnapshot {
    fn head(&self) -> Bytes {
        Self::head(self).to_bytes()
    }

    fn send(&self, from: Bytes, take: &mut dyn FnMut(Bytes) -> bool) -> Result<(), Failure> {
        let from = Position::decode(from)?;
        let sent = Self::send(self, from, &mut |chunk| match take(chunk) {
            true => Ok(()),
            false => Err(SendError::Refused),
        });
        match sent {
            Ok(()) | Err(SendError::Refused) => Ok(()),
            Err(SendError::Failed(fault)) => Err(fault.into()),
        }
    }
}

/// Why sending a snapshot stopped early.
enum SendError {
    Refused,
    Failed(Fault),
}

impl From<Fault> for SendError {
    fn from(fault: Fault) -> Self {
        Self::Failed(fault)
    }
}

/// The receiver of a snapshot logs a line after so many bytes.
const PROGRESS_BYTES: u64 = 1 << 30;

impl Incoming for Receiving {
    type Whole = Received;

    fn next(&self) -> Bytes {
        Self::next(self).encode()
    }

    fn take(&mut self, chunk: Bytes) -> Result<(), Failure> {
        let (before, _) = self.progress();
        Self::take(self, chunk)?;

        let (received, retained) = self.progress();
        if received / PROGRESS_BYTES > before / PROGRESS_BYTES {
            let [received, retained] = [received, retained].map(base::size::binary);
            logging::info!(received, "db-size-in-use" = retained, "receiving a snapshot");
        }
        Ok(())
    }

    fn is_complete(&self) -> bool {
        Self::is_complete(self)
    }

    fn finish(self) -> Result<(Checkpoint, Received), Failure> {
        let received = Self::finish(self)?;
        let index = received.applied().ok_or("the snapshot is empty")?;
        Ok((Checkpoint { index, raft_state: received.raft() }, received))
    }
}

/// The engine's checkpoints.
#[derive(Clone)]
pub struct EngineCheckpoints {
    reader: Reader,
    /// Index of the last checkpoint that `next` reported.
    seen: Option<u64>,
    durable: watch::Receiver<Durable>,
    fault: watch::Receiver<Option<Fault>>,
}

impl EngineCheckpoints {
    /// Waits for a durable checkpoint that `enough` accepts.
    async fn wait(&mut self, enough: impl Fn(&Durable) -> bool) -> Result<(), Failure> {
        tokio::select! {
            reached = self.durable.wait_for(enough) => Ok(reached.map(drop)?),
            fault = self.fault.wait_for(Option::is_some) => {
                Err(fault?.clone().expect("was waited for").into())
            }
        }
    }
}

impl Checkpoints for EngineCheckpoints {
    type Outgoing = ConsistentSnapshot;
    type Incoming = Receiving;

    fn snapshot(&self) -> Option<(Checkpoint, ConsistentSnapshot)> {
        let snapshot = self.reader.consistent_snapshot();
        let index = snapshot.applied?;
        let raft_state = snapshot.raft.clone();
        Some((Checkpoint { index, raft_state }, snapshot))
    }

    fn receive(&self, head: Bytes, before: Option<Receiving>) -> Result<Receiving, Failure> {
        Ok(self.reader.receive(Head::from_bytes(head)?, before)?)
    }

    fn durable(&self) -> Option<Checkpoint> {
        let durable = self.durable.borrow();
        durable.index.map(|index| Checkpoint { index, raft_state: durable.raft.clone() })
    }

    fn steps(&self) -> u64 {
        self.reader.steps()
    }

    fn read_ahead(&self, key: &Bytes) {
        self.reader.read_ahead(key);
    }

    async fn next(&mut self) -> Result<(), Failure> {
        let seen = self.seen;
        self.wait(|durable| durable.index > seen).await?;
        self.seen = self.durable.borrow().index;
        Ok(())
    }

    async fn force(&self) -> Result<(), Failure> {
        let wanted = self.reader.request_spill();
        self.clone().wait(|durable| durable.index >= wanted).await
    }
}
