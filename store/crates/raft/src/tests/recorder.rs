//! The state machine of these tests.

use super::*;

/// A state machine that records what it applies, and is durable when the test says so.
#[derive(Clone)]
pub(super) struct Recorder {
    pub(super) recorded: Arc<Mutex<Recorded>>,
    durable: watch::Sender<u64>,
    seen: watch::Receiver<u64>,
}

#[derive(Default)]
pub(super) struct Recorded {
    applied: Option<Checkpoint>,
    pub(super) durable: Option<Checkpoint>,
    commands: Vec<Command>,
    pub(super) entries: u64,
    pub(super) backpressure: Option<Duration>,
    pub(super) is_writing_long_entry: bool,
}

impl Recorder {
    pub(super) fn new() -> Self {
        let (durable, seen) = watch::channel(0);
        Self { recorded: Arc::default(), durable, seen }
    }

    pub(super) fn at(checkpoint: Checkpoint) -> Self {
        let recorder = Self::new();
        recorder.recorded.lock().unwrap().applied = Some(checkpoint.clone());
        recorder.recorded.lock().unwrap().durable = Some(checkpoint);
        recorder
    }

    pub(super) fn checkpoint(&self) -> u64 {
        let mut recorded = self.recorded.lock().unwrap();
        recorded.durable = recorded.applied.clone();
        let index = recorded.durable.as_ref().map_or(0, |durable| durable.index);
        self.durable.send_replace(index);
        index
    }

    pub(super) fn commands(&self) -> Vec<Command> {
        self.recorded.lock().unwrap().commands.clone()
    }
}

impl StateMachine for Recorder {
    type Checkpoints = Self;

    fn applied(&self) -> Option<Checkpoint> {
        self.recorded.lock().unwrap().applied.clone()
    }

    fn backpressure(&mut self) -> Option<Duration> {
        self.recorded.lock().unwrap().backpressure
    }

    fn is_writing_long_entry(&self) -> bool {
        self.recorded.lock().unwrap().is_writing_long_entry
    }

    fn apply(
        &mut self,
        index: u64,
        raft_state: Option<Bytes>,
        commands: &[Command],
    ) -> Result<Vec<Outcome>, Failure> {
        let mut recorded = self.recorded.lock().unwrap();
        let before = recorded.applied.take().map(|applied| applied.raft_state);
        let raft_state = raft_state.or(before).expect("the first entry brings a state");
        recorded.applied = Some(Checkpoint { index, raft_state });
        recorded.entries += 1;
        let outcomes = commands.iter().map(|command| {
            recorded.commands.push(command.clone());
            let revision = Revision(i64::try_from(recorded.commands.len()).unwrap());
            Outcome { revision, result: Ok(Response::Put(PutResult { revision, prev: None })) }
        });
        Ok(outcomes.collect())
    }

    fn checkpoints(&self) -> Self {
        self.clone()
    }

    fn install(&mut self, snapshot: Never) -> Result<(), Failure> {
        match snapshot {}
    }

    fn stay_behind(&self, _: &Wal) {}

    fn is_as_installed(&self) -> bool {
        false
    }
}

/// A recorder has no snapshots for other members.
pub(super) enum Never {}

impl Outgoing for Never {
    fn head(&self) -> Bytes {
        match *self {}
    }

    fn send(&self, _: Bytes, _: &mut dyn FnMut(Bytes) -> bool) -> Result<(), Failure> {
        match *self {}
    }
}

impl Incoming for Never {
    type Whole = Self;

    fn next(&self) -> Bytes {
        match *self {}
    }

    fn take(&mut self, _: Bytes) -> Result<(), Failure> {
        match *self {}
    }

    fn is_complete(&self) -> bool {
        match *self {}
    }

    fn finish(self) -> Result<(Checkpoint, Self), Failure> {
        match self {}
    }
}

impl Checkpoints for Recorder {
    type Outgoing = Never;
    type Incoming = Never;

    fn snapshot(&self) -> Option<(Checkpoint, Never)> {
        None
    }

    fn receive(&self, _: Bytes, _: Option<Never>) -> Result<Never, Failure> {
        Err("a recorder receives nothing".into())
    }

    fn durable(&self) -> Option<Checkpoint> {
        self.recorded.lock().unwrap().durable.clone()
    }

    async fn next(&mut self) -> Result<(), Failure> {
        Ok(self.seen.changed().await?)
    }

    async fn force(&self) -> Result<(), Failure> {
        self.checkpoint();
        Ok(())
    }
}
