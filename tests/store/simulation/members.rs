//! The members: each a whole [`Node`] in a simulated process, with two disks.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use rand::RngExt as _;
use store::Node;
use store::config::{Config, Request};
use store::engine::{Devices, EngineConfig};
use store::logging::in_full;
use store::wal::memory::{Fault, MemoryDisk};
use tests::jepsen::cluster::Cluster;
use tests::jepsen::delay::Delays;
use tests::jepsen::network::Loss;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::disk::Slow;
use crate::network::{Network, OWN};
use crate::scheduler::{self, random};

pub(crate) struct Members {
    machines: Vec<Mutex<Machine>>,
    listed: Mutex<Vec<usize>>,
    /// The member whose bits are flipped.
    rotting: Mutex<Option<usize>>,
    network: Network,
    program: Arc<dyn Program>,
}

/// The program that a member is part of.
pub(crate) trait Program: Send + Sync {
    /// Flags of the store that override the usual ones.
    fn flags(&self) -> Vec<String>;
    /// The size of a file of the store's log.
    fn segment_bytes(&self) -> u64;
    /// Chooses the sizes of the store's engine.
    fn tune(&self, engine: &mut EngineConfig);
    /// Where it listens, beside the store.
    fn address(&self, member: usize) -> Option<String>;
    /// Runs beside the store. Says why it ended, unless `terminate` asked it to.
    fn run<'a>(
        &'a self,
        member: usize,
        node: &'a Node,
        terminate: &'a Notify,
    ) -> LocalBoxFuture<'a, Option<String>>;
}

/// The binary `store`, with further flags.
struct StoreAlone(&'static [&'static str]);

impl Program for StoreAlone {
    fn flags(&self) -> Vec<String> {
        self.0.iter().map(|flag| (*flag).to_owned()).collect()
    }

    fn segment_bytes(&self) -> u64 {
        16 << 10
    }

    fn tune(&self, engine: &mut EngineConfig) {
        shrink(engine);
    }

    fn address(&self, _: usize) -> Option<String> {
        None
    }

    fn run<'a>(
        &'a self,
        _: usize,
        _: &'a Node,
        terminate: &'a Notify,
    ) -> LocalBoxFuture<'a, Option<String>> {
        Box::pin(terminate.notified().map(|()| None))
    }
}

struct Machine {
    /// For the log, and for the database.
    disks: [Slow<MemoryDisk>; 2],
    is_founder: bool,
    running: Option<Running>,
}

struct Running {
    main: JoinHandle<Option<String>>,
    terminate: Arc<Notify>,
}

impl Machine {
    fn new(is_founder: bool) -> Self {
        Self { disks: [Slow::new(), Slow::new()], is_founder, running: None }
    }
}

impl Members {
    pub(crate) fn start(count: usize, is_wide: bool) -> Self {
        Self::start_in(Arc::new(StoreAlone(&[])), count, || Network::new(count, is_wide))
    }

    pub(crate) fn start_with_flags(count: usize, flags: &'static [&'static str]) -> Self {
        Self::start_in(Arc::new(StoreAlone(flags)), count, || Network::new(count, false))
    }

    pub(crate) fn start_in(
        program: Arc<dyn Program>,
        count: usize,
        network: impl FnOnce() -> Network,
    ) -> Self {
        let machines = (0..count).map(|_| Mutex::new(Machine::new(true))).collect();
        let listed = Mutex::new((1..=count).collect());
        let members =
            Self { machines, listed, rotting: Mutex::default(), network: network(), program };
        (1..=count).for_each(|member| members.launch(member));
        members
    }

    /// Makes each sync of a member's database take so much longer.
    pub(crate) fn slow_database(&self, member: usize, millis: u64) {
        self.machine(member).disks[1].slow_down(millis);
    }

    /// Makes the first read of each page of the databases take so long.
    pub(crate) fn slow_reads(&self, miss: Duration) {
        for machine in &self.machines {
            machine.lock().unwrap().disks[1].drop_page_cache(miss);
        }
    }

    /// Flips a bit in a member's history now and then, and heals those that are left in the end.
    pub(crate) async fn rot(&self, member: usize, lasts: Duration) {
        *self.rotting.lock().unwrap() = Some(member);
        let end = Instant::now() + lasts;
        while Instant::now() < end {
            sleep(Duration::from_millis(random(|random| random.random_range(100..2000)))).await;
            self.machine(member).disks[1].flip_bit();
        }
        self.machine(member).disks[1].heal();
    }

    /// Whether a member may end for this reason.
    fn is_excused(&self, member: usize, reason: &str) -> bool {
        let is_of_rot = reason == Node::REPAIR || reason.contains(".history has a damaged block");
        is_of_rot && *self.rotting.lock().unwrap() == Some(member)
    }

    fn machine(&self, member: usize) -> MutexGuard<'_, Machine> {
        self.machines[member - 1].lock().unwrap()
    }

    fn config(&self, member: usize, machine: &Machine) -> Config {
        let mut flags = self.flags(member, machine.is_founder);
        flags.extend([
            format!("--listen-peer-urls={}{OWN}", self.peer_url(member)),
            format!("--listen-client-urls={}{OWN}", self.url(member)),
            format!("--snapshot-count={}", 4 << random(|random| random.random_range(0..6))),
            format!(
                "--snapshot-catchup-entries={}",
                1 << random(|random| random.random_range(0..10))
            ),
            "--watch-progress-notify-interval=1s".to_owned(),
        ]);
        flags.extend(self.program.flags());
        let parsed = Config::parse(flags.into_iter(), std::iter::empty());
        let Ok(Request::Run(mut config, _)) = parsed else { panic!("{parsed:?}") };
        let [log, database] = machine.disks.clone().map(Arc::new);
        let program = Arc::clone(&self.program);
        let tune = Arc::new(move |engine: &mut EngineConfig| program.tune(engine));
        config.devices =
            Some(Devices { log, database, segment_bytes: self.program.segment_bytes(), tune });
        *config
    }
}

/// So small that a run of some hundred writes sees many checkpoints, files, merges and steps of compaction.
fn shrink(engine: &mut EngineConfig) {
    random(|random| {
        engine.memtable_bytes = 4096 << random.random_range(0..5);
        engine.run.versions = 16 << random.random_range(0..5);
        engine.run.bytes = 8192 << random.random_range(0..5);
        engine.age = Duration::from_secs(random.random_range(1..20));
        engine.compact_slice = random.random_range(20..200);
        engine.bucket_keys = random.random_range(4..64);
    });
}

/// What the binary's `main` does. Says why it ended, unless it was asked to.
fn main(
    program: &dyn Program,
    member: usize,
    config: Config,
    terminate: &Notify,
) -> Option<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let reason = runtime.block_on(async {
        let node = tokio::select! {
            started = Node::start(config) => match started {
                Ok(node) => node,
                Err(error) => return Some(in_full(&error)),
            },
            () = terminate.notified() => return None,
        };
        let reason = tokio::select! {
            reason = node.failed() => Some(reason),
            reason = program.run(member, &node, terminate) => reason,
        };
        node.shutdown().await;
        reason
    });
    runtime.shutdown_background();
    tracing::info!(reason, "ended");
    reason
}

impl Cluster for Members {
    fn count(&self) -> usize {
        self.machines.len()
    }

    fn url(&self, member: usize) -> String {
        format!("unix://n{member}.client")
    }

    fn peer_url(&self, member: usize) -> String {
        format!("unix://n{member}.peer")
    }

    fn listed(&self) -> Vec<usize> {
        self.listed.lock().unwrap().clone()
    }

    fn set_listed(&self, members: &[usize]) {
        *self.listed.lock().unwrap() = members.to_vec();
    }

    fn launch(&self, member: usize) {
        let mut machine = self.machine(member);
        if machine.running.is_some() {
            return;
        }
        tracing::info!(member, "launch");
        let own = self.program.address(member);
        for url in [self.url(member), self.peer_url(member)].into_iter().chain(own) {
            self.network.open(member, url.trim_start_matches("unix://"));
        }
        let (config, terminate) = (self.config(member, &machine), Arc::<Notify>::default());
        let (program, told) = (Arc::clone(&self.program), Arc::clone(&terminate));
        let main = scheduler::spawn(member, move || main(&*program, member, config, &told));
        machine.running = Some(Running { main, terminate });
    }

    fn kill(&self, member: usize) {
        tracing::info!(member, "kill");
        scheduler::kill(member);
        self.network.close(member);
        let mut machine = self.machine(member);
        machine.running = None;
        machine.disks.iter_mut().for_each(|disk| disk.inner = disk.inner.killed());
    }

    fn terminate(&self, member: usize) {
        tracing::info!(member, "terminate");
        self.machine(member).running.iter().for_each(|running| running.terminate.notify_one());
    }

    fn pause(&self, member: usize, paused: bool) {
        tracing::info!(member, paused, "pause");
        scheduler::change(member, |process| process.is_paused = paused);
    }

    fn ended(&self) -> Vec<(usize, Option<String>)> {
        let ended = |member| {
            let running = self.machine(member).running.take_if(|one| one.main.is_finished())?;
            let reason = running.main.join().expect("a panic ends the simulation");
            self.kill(member);
            Some((member, reason.filter(|reason| !self.is_excused(member, reason))))
        };
        (1..=self.count()).filter_map(ended).collect()
    }

    fn wipe(&self, member: usize) {
        tracing::info!(member, "wipe");
        *self.machine(member) = Machine::new(false);
    }

    fn lose_power(&self, member: usize) {
        tracing::info!(member, "power cut");
        self.machine(member).disks.iter_mut().for_each(|disk| disk.inner = disk.inner.power_cut());
    }

    /// Either disk, or both.
    fn stall(&self, member: usize, stalled: bool) {
        let spared = random(|random| random.random_range(0..3));
        self.stall_log(member, stalled && spared != 0);
        self.stall_database(member, stalled && spared != 1);
    }

    fn stall_log(&self, member: usize, stalled: bool) {
        tracing::info!(member, stalled, "stall the log");
        self.machine(member).disks[0].stall(stalled);
    }

    fn stall_database(&self, member: usize, stalled: bool) {
        tracing::info!(member, stalled, "stall the database");
        self.machine(member).disks[1].stall(stalled);
    }

    fn ballast_bytes(&self) -> usize {
        7 << 10
    }

    /// One of the next writes or syncs of each disk fails.
    fn fill(&self, member: usize, full: bool) {
        tracing::info!(member, full, "fill");
        for (disk, within) in self.machine(member).disks.iter().zip([200, 40]) {
            let after =
                if full { random(|random| random.random_range(0..within)) } else { u64::MAX };
            disk.inner.fail_after(after, Fault::NoSpace);
        }
    }

    /// A wrong clock is slow too. (With a fast one leases end early by any design.)
    fn set_clock(&self, member: usize, seconds: i64) {
        let speed = if seconds == 0 { 100 } else { random(|random| random.random_range(50..100)) };
        tracing::info!(member, seconds, speed, "set the clock");
        scheduler::change(member, |process| (process.offset, process.speed) = (seconds, speed));
    }

    /// Where a part of the packets is lost, clients lose some too.
    fn lose(&self, links: &[(usize, usize)], loss: Loss) {
        tracing::info!(?links, ?loss, "lose packets");
        let mut losses: BTreeMap<_, _> = links.iter().map(|link| (*link, loss)).collect();
        if let Loss::Percent(percent) = loss {
            let of_clients = (1..=self.count()).flat_map(|member| [(0, member), (member, 0)]);
            losses.extend(of_clients.map(|link| (link, Loss::Percent(percent / 2))));
        }
        self.network.set_losses(1..=self.count(), losses);
    }

    fn reconnect(&self) {
        tracing::info!("lose no packets");
        self.network.set_losses(1..=self.count(), BTreeMap::new());
    }

    fn delays(&self) -> Option<&Delays> {
        Some(&self.network.delays)
    }
}
