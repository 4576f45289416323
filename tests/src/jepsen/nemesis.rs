//! Carries out the plan of faults, and heals each.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::client::{Client, Setting};
use super::history::{Fault as Told, Record, Request};
use super::network::Loss;
use super::operator;
use super::plan::{Delay, Fault, Shape, Step, Whom, group};
use super::resize::Resize;
use super::supervisor::Supervisor;

/// How long it may take until a new member votes.
const REPLACEMENT: Duration = Duration::from_secs(60);
/// How long a member may take to end after it has found its disk full.
const GIVING_UP: Duration = Duration::from_secs(15);
/// The least time between two faults.
const REST: Duration = Duration::from_millis(500);
/// How long a member runs on after its links have become slow, so that answers to it are under way.
const BEFORE_PAUSE: Duration = Duration::from_millis(250);

/// Who disturbs a cluster.
pub(super) struct Nemesis {
    /// Of its members, if the run has started them.
    pub(super) supervisor: Option<Arc<Supervisor>>,
    /// What it shares with clients.
    pub(super) setting: Setting,
    /// When the run began.
    pub(super) start: Instant,
}

impl Nemesis {
    /// Carries out one lane, and heals at once when the run is stopped. `client` asks for compactions,
    /// which are part of the history.
    pub(super) async fn run(self, lane: Vec<Step>, mut client: Client) {
        let mut healed = self.start;
        for step in lane {
            // Some take longer than was planned, and then the next is late too.
            if !self.wait((self.start + step.at).max(healed + REST)).await {
                return;
            }
            let from = self.setting.recorder.now();
            let what = self.inject(&step, &mut client).await;
            healed = Instant::now();
            let to = self.setting.recorder.now();
            self.setting.recorder.write(&Record::Fault(Told { from, to, what }));
        }
    }

    async fn wait(&self, until: Instant) -> bool {
        let mut stop = self.setting.stop.clone();
        tokio::select! {
            () = sleep_until(until) => true,
            _ = stop.wait_for(|stop| *stop) => false,
        }
    }

    pub(super) async fn find(&self, whom: Whom) -> usize {
        match whom {
            Whom::Member(member) => member,
            // Without a leader any will do.
            Whom::Leader => {
                operator::leader(&self.setting.urls).await.map_or(1, |(leader, _)| leader)
            }
        }
    }

    fn supervisor(&self) -> &Supervisor {
        self.supervisor.as_ref().expect("a cluster that ran before gets chores only")
    }

    /// Begins a fault, heals it when its time is over, and says what it was.
    pub(super) async fn inject(&self, step: &Step, client: &mut Client) -> String {
        let cluster = || &self.supervisor().cluster;
        let (count, end) = (self.setting.urls.len(), Instant::now() + step.lasts);
        match step.fault {
            Fault::Kill(whom, many) | Fault::Power(whom, many) => {
                let all = group(self.find(whom).await, many, count);
                all.iter().for_each(|member| cluster().kill(*member));
                let is_power = matches!(step.fault, Fault::Power(..));
                all.iter().filter(|_| is_power).for_each(|member| cluster().lose_power(*member));
                self.wait(end).await;
                all.iter().for_each(|member| cluster().launch(*member));
                format!("{} {}", if is_power { "cut the power of" } else { "kill" }, names(&all))
            }
            Fault::Restart(whom) => {
                let member = self.find(whom).await;
                cluster().terminate(member);
                self.wait(end).await;
                format!("restart n{member}")
            }
            Fault::Stall(whom, kill) => {
                let stall = |member, stalled: bool| {
                    if kill && !stalled {
                        cluster().kill(member);
                    }
                    cluster().stall(member, stalled);
                };
                let member = self.switch(whom, end, stall).await;
                cluster().launch(member);
                format!("stall the disk of n{member}{}", if kill { ", then kill it" } else { "" })
            }
            Fault::Slow(whom) => self.slow(self.find(whom).await, end).await,
            Fault::Full(whom) => {
                let fill = |member, full| {
                    self.supervisor().excuse(member, GIVING_UP);
                    cluster().fill(member, full);
                };
                format!("fill the disk of n{}", self.switch(whom, end, fill).await)
            }
            Fault::Clock(whom, seconds) => {
                let set = |member, wrong| cluster().set_clock(member, seconds * i64::from(wrong));
                format!("set the clock of n{} {seconds:+} s", self.switch(whom, end, set).await)
            }
            Fault::Replace(whom) => {
                let member = self.find(whom).await;
                self.replace(member).await;
                format!("replace n{member}")
            }
            Fault::Resize(whom, stall) => self.resize(self.find(whom).await, stall, client).await,
            Fault::Pause(whom) => {
                let pause = |member, paused| cluster().pause(member, paused);
                format!("pause n{}", self.switch(whom, end, pause).await)
            }
            Fault::Partition(whom, shape) => {
                self.partition(self.find(whom).await, shape, end).await
            }
            Fault::Loss(percent) => self.lose_some(percent, end).await,
            Fault::Mtu(whom, shape, bytes) => {
                self.lose_large(self.find(whom).await, shape, bytes, end).await
            }
            Fault::Delay(whom, ref delay) => {
                self.delay(self.find(whom).await, delay, step.lasts).await
            }
            Fault::Leader | Fault::Compact(_) | Fault::Defragment(_) | Fault::Snapshot(_) => {
                self.chore(&step.fault, client).await
            }
        }
    }

    /// Switches something on for a member, and off at `end`. Returns the member.
    async fn switch(&self, whom: Whom, end: Instant, set: impl Fn(usize, bool)) -> usize {
        let member = self.find(whom).await;
        set(member, true);
        self.wait(end).await;
        set(member, false);
        member
    }

    /// Stalls a member's disk again and again, with time for a few syncs in between.
    async fn slow(&self, member: usize, end: Instant) -> String {
        while Instant::now() < end {
            for (stalled, millis) in [(true, 100), (false, 10)] {
                self.supervisor().cluster.stall(member, stalled);
                sleep(Duration::from_millis(millis)).await;
            }
        }
        format!("slow the disk of n{member}")
    }

    /// Cuts links around a member. One that hears nobody wins no pre-vote, so it must not hold
    /// election after election: its term would depose the leader when it is back.
    async fn partition(&self, member: usize, shape: Shape, end: Instant) -> String {
        let (cluster, urls) = (&self.supervisor().cluster, &self.setting.urls);
        cluster.lose(&shape.links(member, urls.len()), Loss::All);
        let before = operator::term(&urls[member - 1]).await;
        self.wait(end).await;
        if matches!(shape, Shape::Alone | Shape::Deaf)
            && let Some((before, after)) = before.zip(operator::term(&urls[member - 1]).await)
            && after > before + 1
            && after > operator::highest_term_but(urls, member).await.saturating_add(1)
        {
            let what =
                format!("n{member} hears nobody and raises its term from {before} to {after}");
            self.setting.recorder.failure(what);
        }
        cluster.reconnect();
        format!("partition {shape:?} n{member}").to_lowercase()
    }

    /// Loses a part of the packets between all members.
    async fn lose_some(&self, percent: u8, end: Instant) -> String {
        let count = self.setting.urls.len();
        let links = (1..=count).flat_map(|from| (1..=count).map(move |to| (from, to)));
        self.lose(&links.collect::<Vec<_>>(), Loss::Percent(percent), end).await;
        format!("lose {percent} % between members")
    }

    /// Loses the large packets around a member.
    async fn lose_large(&self, member: usize, shape: Shape, bytes: u16, end: Instant) -> String {
        let links = shape.links(member, self.setting.urls.len());
        self.lose(&links, Loss::LargerThan(bytes), end).await;
        format!("lose packets over {bytes} bytes, {shape:?} n{member}").to_lowercase()
    }

    async fn lose(&self, links: &[(usize, usize)], loss: Loss, end: Instant) {
        let cluster = &self.supervisor().cluster;
        cluster.lose(links, loss);
        self.wait(end).await;
        cluster.reconnect();
    }

    /// Delays the connections around a member.
    async fn delay(&self, member: usize, delay: &Delay, lasts: Duration) -> String {
        let Delay { shape, percent, pause } = delay;
        let cluster = &self.supervisor().cluster;
        let delays = cluster.delays().expect("the cluster was started for this fault");
        let (least, most) = (lasts * percent.start / 100, lasts * percent.end / 100);
        let start = Instant::now();
        delays.set(&shape.links(member, cluster.count()), least..most);
        if *pause {
            self.wait(start + BEFORE_PAUSE).await;
            cluster.pause(member, true);
            self.wait(start + least).await;
            cluster.pause(member, false);
        }
        self.wait(start + lasts).await;
        delays.clear();
        let paused = if *pause { ", and pause it" } else { "" };
        format!("delay {shape:?} n{member} by {least:.1?} to {most:.1?}{paused}").to_lowercase()
    }

    /// Does what an operator would, and says what came of it.
    async fn chore(&self, fault: &Fault, client: &mut Client) -> String {
        let urls = &self.setting.urls;
        match *fault {
            Fault::Compact(back) => {
                // Never beyond what observers have heard: they keep the list of all that was written.
                let observed = &self.setting.recorder.observed;
                let revision = observed.load(Ordering::Relaxed) - back;
                if revision > 1 {
                    client.call(Request::Compact { revision }).await;
                }
                format!("compact to {revision}")
            }
            Fault::Defragment(whom) => {
                let member = self.find(whom).await;
                let outcome = operator::defragment(&urls[member - 1]).await;
                told(format!("defragment n{member}"), outcome)
            }
            Fault::Snapshot(whom) => {
                let member = self.find(whom).await;
                let outcome = operator::snapshot(&urls[member - 1]).await;
                told(format!("read a snapshot of n{member}"), outcome)
            }
            _ => match operator::leader(urls).await {
                None => "transfer of leadership: nobody leads".to_owned(),
                Some((leader, ids)) => {
                    let target = leader % urls.len();
                    let outcome = operator::transfer(&urls[leader - 1], ids[target]).await;
                    told(format!("transfer leadership from n{leader} to n{}", target + 1), outcome)
                }
            },
        }
    }

    /// Shrinks the cluster to one member, and grows it again.
    async fn resize(&self, survivor: usize, stall: bool, client: &mut Client) -> String {
        let resize = Resize { supervisor: self.supervisor(), setting: &self.setting, survivor };
        let mut what = format!("shrink to n{survivor}");
        let steps = async {
            if resize.shrink(stall).await? {
                what += " while its apply is stalled";
            }
            // Or the ballast of a long run would fill the disks.
            self.chore(&Fault::Compact(0), client).await;
            if resize.grow().await? {
                what += ", lose a newcomer without data";
            }
            Ok(())
        };
        steps.await.unwrap_or_else(|failure| self.setting.recorder.failure(failure));
        what + ", and grow again"
    }

    /// Puts a new member in the place of one whose machine is gone for good. Each round does what is to
    /// be done next: a cluster that was disturbed refuses changes of its members for some seconds.
    async fn replace(&self, member: usize) {
        let cluster = &self.supervisor().cluster;
        cluster.kill(member);
        cluster.wipe(member);
        // It cannot join while it reaches nobody who knows of it.
        self.supervisor().excuse(member, REPLACEMENT);
        let peer_url = cluster.peer_url(member);
        let others = (1..).zip(self.setting.urls.iter()).filter(|(other, _)| *other != member);
        let deadline = Instant::now() + REPLACEMENT;
        let mut gone = None;
        for (_, url) in others.cycle().take_while(|_| Instant::now() < deadline) {
            sleep(Duration::from_millis(200)).await;
            let Ok(all) = operator::members(url).await else { continue };
            let one = all.iter().find(|one| one.peer_ur_ls.contains(&peer_url));
            let gone = *gone.get_or_insert_with(|| one.map_or(0, |one| one.id));
            // What is refused now is asked for again in the next round.
            let _ = match one {
                None => operator::add(url, peer_url.clone(), true).await,
                Some(one) if one.id == gone => operator::remove(url, one.id).await,
                Some(one) if one.is_learner => {
                    cluster.launch(member);
                    operator::promote(url, one.id).await
                }
                Some(_) => return self.supervisor().excuse(member, Duration::ZERO),
            };
        }
        self.setting.recorder.failure(format!("n{member} cannot be replaced"));
    }
}

fn names(members: &[usize]) -> String {
    members.iter().map(|member| format!("n{member}")).collect::<Vec<_>>().join(", ")
}

fn told(what: String, outcome: Result<(), tonic::Status>) -> String {
    match outcome {
        Ok(()) => what,
        Err(status) => format!("{what}: {}", status.message()),
    }
}
