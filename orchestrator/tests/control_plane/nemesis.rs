//! The faults of each scenario. Each function returns when its faults are healed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use clap::ValueEnum as _;
use rand::random_range;
use rand::seq::IndexedRandom as _;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::cluster::Cluster;
use crate::master::NODE_GRACE;
use crate::seeded::Bug;
use crate::tap::{Lag, LagEnd};
use crate::{progress, scheduler};
use tests::jepsen::cluster::Cluster as _;
use tests::jepsen::network::Loss;
use tests::jepsen::orchestrator::history::{Fault, Record};
use tests::jepsen::plan::{self, Kind, Shape, Step};

/// For how long faults begin.
const STORM: Duration = Duration::from_secs(12);
const CRASHES: usize = 3;
const SHAPES: [Shape; 3] = [Shape::Alone, Shape::Mute, Shape::Deaf];

fn one_of<T: Copy>(all: &[T]) -> T {
    all[random_range(0..all.len())]
}

async fn wait_ms(range: Range<u64>) {
    sleep(Duration::from_millis(random_range(range))).await;
}

pub(crate) struct Nemesis<'a>(pub(crate) &'a Cluster);

impl Nemesis<'_> {
    /// The store's three lanes of faults, and one each for caches and nodes.
    pub(crate) async fn storm(&self) {
        let Self(cluster) = self;
        let kinds = Vec::from_iter(Kind::value_variants().sample(&mut rand::rng(), 8).copied());
        let [members, chores, network] =
            plan::draw(cluster.plan.seed, &kinds, true, cluster.plan.masters, STORM);
        let start = Instant::now();
        let lane = async |steps: Vec<Step>| {
            for step in steps {
                sleep_until(start + step.at).await;
                self.record(cluster.injector.inject(&step)).await;
            }
        };
        tokio::join!(
            lane(members),
            lane(chores),
            lane(network),
            self.repeat(async || self.disturb_tap().await),
            self.repeat(async || self.disturb_node().await),
        );
    }

    pub(crate) async fn crashes(&self) {
        for _ in 0..CRASHES {
            self.record(self.crash()).await;
            wait_ms(0..2000).await;
        }
    }

    /// The victim is mostly a master with a role.
    pub(crate) async fn half_failure(&self) {
        let Self(cluster) = self;
        let is_seeded = cluster.plan.bug == Some(Bug::KeepRole);
        let victim = match random_range(0..4) {
            0 if !is_seeded => cluster.injector.leader().await,
            1 if !is_seeded => random_range(1..=cluster.plan.masters),
            _ => cluster.leader().await,
        };
        let fault = async {
            let what = self.fail_by_half(victim, if is_seeded { 0 } else { random_range(0..7) });
            let what = format!("{what} of n{victim}");
            progress::check(cluster, victim % cluster.plan.masters + 1, &what).await;
            cluster.members.stall(victim, false);
            cluster.network.set_losses(1..=cluster.plan.machines(), BTreeMap::new());
            what
        };
        self.record(fault).await;
    }

    fn fail_by_half(&self, victim: usize, kind: usize) -> String {
        let Self(cluster) = self;
        if let Some(disks) = ["both disks", "the log", "the database"].get(kind) {
            cluster.members.stall_log(victim, kind != 2);
            cluster.members.stall_database(victim, kind != 1);
            return format!("stall {disks}");
        }
        let (shape, loss) = (one_of(&SHAPES), one_of(&[Loss::All, Loss::LargerThan(1000)]));
        let among = one_of(&[cluster.plan.masters, cluster.plan.machines()]);
        let losses = shape.links(victim, among).into_iter().map(|link| (link, loss));
        cluster.network.set_losses(1..=among, losses.collect());
        tracing::info!(victim, ?loss, ?shape, among, "lose packets");
        format!("lose {loss:?} among {among} machines on the links {shape:?}")
    }

    /// A machine is frozen, suspended or off. Once the others have acted on that, their clocks jump.
    pub(crate) async fn absence(&self) {
        let Self(cluster) = self;
        let is_master = cluster.plan.masters > 1 && rand::random_ratio(2, 3);
        let absent = if is_master { cluster.leader().await } else { self.any_node() };
        let how = one_of(&["frozen", "suspended", "off"][..2 + usize::from(is_master)]);
        let hours = Duration::from_hours(random_range(2..48));
        let fault = async {
            cluster.members.pause(absent, true);
            if how == "off" {
                cluster.members.kill(absent);
                cluster.members.lose_power(absent);
            }
            sleep(if is_master { STORM } else { NODE_GRACE + STORM }).await;
            tracing::info!(?hours, "time passes");
            for machine in 1..=cluster.plan.machines() {
                scheduler::change(machine, |process| {
                    match machine == absent && how == "suspended" {
                        true => process.offset += hours.as_secs().cast_signed(),
                        false => process.clock += hours,
                    }
                });
            }
            sleep(STORM).await;
            let compact = Step { at: Duration::ZERO, lasts: STORM, fault: plan::Fault::Compact(0) };
            cluster.injector.inject(&compact).await;
            cluster.members.pause(absent, false);
            if is_master {
                cluster.members.launch(absent);
            }
            format!("n{absent} is {how} for {hours:?}")
        };
        wait_ms(0..5000).await;
        self.record(fault).await;
    }

    async fn repeat(&self, fault: impl AsyncFn() -> String) {
        let end = Instant::now() + STORM;
        wait_ms(0..4000).await;
        while Instant::now() < end {
            self.record(fault()).await;
            wait_ms(100..3000).await;
        }
    }

    async fn record(&self, fault: impl Future<Output = String>) {
        let log = &self.0.log;
        let from = log.now();
        let what = Box::pin(fault).await;
        tracing::info!("healed: {what}");
        log.write(&Record::Fault(Fault { from, to: log.now(), what }));
    }

    /// Kills the controllers' master just before or after one of its next writes. Its clock
    /// may be wrong until then.
    async fn crash(&self) -> String {
        let Self(cluster) = self;
        let (master, point) = (cluster.leader().await, random_range(1..60));
        let tap = cluster.tap(master);
        let skew = one_of(&[0, 0, 3600, -3600]);
        cluster.members.set_clock(master, skew);
        *tap.crash_in.lock() = Some(point);
        let _ = timeout(STORM, tap.crashed.notified()).await;
        *tap.crash_in.lock() = None;
        cluster.members.kill(master);
        cluster.members.pause(master, false);
        cluster.members.set_clock(master, 0);
        if rand::random() {
            cluster.members.lose_power(master);
        }
        // One of several may be away until another has taken over.
        wait_ms(if cluster.plan.masters > 1 { 1..7000 } else { 1..1000 }).await;
        cluster.members.launch(master);
        format!("crash n{master} at point {point}, with its clock at {skew:+} s")
    }

    async fn disturb_tap(&self) -> String {
        let Self(cluster) = self;
        let master = one_of(&[cluster.leader().await, random_range(1..=cluster.plan.masters)]);
        let tap = cluster.tap(master);
        let end = one_of(&[LagEnd::Delivered, LagEnd::Broken, LagEnd::Compacted]);
        let lag = Lag { watches: rand::random::<u64>() & rand::random::<u64>(), end };
        let lost_answers = one_of(&[0.0, 0.0, 0.2]);
        tracing::info!(master, ?lag, lost_answers, "disturb the connection to the store");
        tap.lag.send_replace(Some(lag));
        *tap.lost_answers.lock() = lost_answers;
        wait_ms(300..5000).await;
        tap.lag.send_replace(None);
        *tap.lost_answers.lock() = 0.0;
        format!("stale caches of n{master}, events {end:?}, {lost_answers} of answers lost")
    }

    async fn disturb_node(&self) -> String {
        let Self(cluster) = self;
        let (node, what) = (self.any_node(), one_of(&["pause", "set the clock of", "cut off"]));
        match what {
            "pause" => cluster.members.pause(node, true),
            "cut off" => {
                let loss = one_of(&[Loss::All, Loss::LargerThan(1000), Loss::Percent(30)]);
                let losses = one_of(&SHAPES).links(node, node).into_iter().map(|link| (link, loss));
                cluster.network.set_losses(node..=node, losses.collect());
            }
            _ => cluster.members.set_clock(node, random_range(-100_000..100_000)),
        }
        // Now and then its pods are evicted.
        wait_ms(if rand::random_ratio(1, 20) { 20_000..35_000 } else { 300..4000 }).await;
        cluster.members.pause(node, false);
        cluster.members.set_clock(node, 0);
        cluster.network.set_losses(node..=node, BTreeMap::new());
        format!("{what} n{node}")
    }

    fn any_node(&self) -> usize {
        random_range(self.0.plan.masters + 1..=self.0.plan.machines())
    }
}
