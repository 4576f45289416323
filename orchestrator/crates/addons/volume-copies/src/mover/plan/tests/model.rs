//! A cluster in which a pod writes to two volumes while the plan moves or restores them.
//!
//! The leader acts in three parts, between which anything may happen: it plans from a cache, does the
//! task, and writes by compare-and-swap. A directory's content is the number of writes that it has.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use api::volume_requests::Backup;

use crate::mover::plan::room::{self, Offer};
use crate::mover::plan::*;

pub(super) const VOLUMES: [&str; 2] = ["data", "log"];
/// The content of every backup.
pub(super) const BACKED_UP: u64 = 1_000_000;
/// The reads of the bucket that one backup takes.
pub(super) const PARTS: u64 = 5;
const GARBAGE: u64 = u64::MAX;

/// The objects at one revision.
#[derive(Debug, Clone, Default)]
pub(super) struct Objects {
    pub(super) volumes: BTreeMap<String, Volume>,
    pub(super) nodes: BTreeMap<String, Node>,
    pub(super) pod: Option<Pod>,
}

/// A safeguard outside the plan that is left out, to show that the model notices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Bug {
    KubeletIgnoresHold,
    NodeDoesNotConfirm,
    SuccessorReusesDirectories,
}

/// What stands in the way of a copy.
#[derive(Default)]
pub(super) struct Limits {
    /// The bucket fails after each read.
    pub(super) has_outages: bool,
    /// The directories that fit on a node's disk, if they are few.
    pub(super) capacity: BTreeMap<String, u64>,
    /// The nodes whose disks fill after one directory, whatever room they report.
    pub(super) filling: BTreeSet<String>,
}

enum Leader {
    Idle,
    Planned(Box<Facts>, Step),
    Writing(Box<(Volume, Volume)>),
}

pub(super) struct World {
    random: StdRng,
    bug: Option<Bug>,
    pub(super) now: Objects,
    history: Vec<Objects>,
    pub(super) disks: BTreeMap<Directory, u64>,
    /// By the uid of its pod, the directories that a container has mounted.
    pub(super) containers: BTreeMap<String, Vec<(String, Directory)>>,
    /// By the uid of a pod, the volumes as its kubelet read them last.
    last_known: BTreeMap<String, BTreeMap<String, Volume>>,
    /// What each volume must hold.
    expected: BTreeMap<String, u64>,
    leader: Leader,
    /// The leader's cache is at least at this revision.
    cached: usize,
    attempts: BTreeSet<u64>,
    /// Directories into which a deposed leader still copies.
    pub(super) deposed: Vec<Directory>,
    pub(super) budget_allows: bool,
    pub(super) limits: Limits,
    /// The reads of the bucket so far.
    pub(super) reads: u64,
}

impl World {
    pub(super) fn new(seed: u64, bug: Option<Bug>) -> Self {
        let node = |name: &str| Node { uid: name.into(), is_ready: true, ..Node::default() };
        let directory =
            |name: &str| Directory { node: "a".into(), path: format!("/storage/{name}_n_c") };
        let volume = |name: &str| Volume {
            name: name.into(),
            directory: Some(directory(name)),
            ..Volume::default()
        };
        let now = Objects {
            volumes: VOLUMES.map(|name| (name.into(), volume(name))).into(),
            nodes: ["a", "b"].map(|name| (name.into(), node(name))).into(),
            pod: None,
        };
        Self {
            random: StdRng::seed_from_u64(seed),
            bug,
            history: vec![now.clone()],
            now,
            disks: VOLUMES.map(|name| (directory(name), 0)).into(),
            containers: BTreeMap::new(),
            last_known: BTreeMap::new(),
            expected: VOLUMES.map(|name| (name.into(), 0)).into(),
            leader: Leader::Idle,
            cached: 0,
            attempts: BTreeSet::new(),
            deposed: Vec::new(),
            budget_allows: true,
            limits: Limits::default(),
            reads: 0,
        }
    }

    pub(super) fn change(&mut self, change: impl FnOnce(&mut Objects)) {
        change(&mut self.now);
        self.history.push(self.now.clone());
    }

    pub(super) fn request(&mut self, action: Option<Action>) {
        let id = self.history.len().to_string();
        self.change(|objects| {
            let volume = objects.volumes.get_mut(VOLUMES[0]).expect("exists");
            let from = volume.node().to_owned();
            volume.request =
                action.map(|action| Request { id, action, from, ..Request::default() });
        });
    }

    pub(super) fn set_ready(&mut self, node: &str, is_ready: bool) {
        self.change(|objects| objects.nodes.get_mut(node).expect("exists").is_ready = is_ready);
    }

    /// One random event. Fails if a container starts without all writes.
    pub(super) fn disturb(&mut self) -> Result<(), String> {
        match self.random.random_range(0..200) {
            0 => self.crash(),
            1 => self.request(None),
            2..=4 => self.budget_allows ^= true,
            5..=7 => self.containers.clear(),
            8..=11 => self.change(|objects| objects.pod = None),
            12..=15 => self.write_as_deposed(),
            16..=19 => self.stop_containers(),
            20..=23 => self.empty_nodes_orders(),
            24..=43 => {
                let lag = self.random.random_range(0..20);
                self.schedule(lag);
            }
            44..=63 => {
                let is_cut_off = self.random.random_bool(0.3);
                self.start_container(is_cut_off)?;
            }
            64..=93 => self.write_files(),
            _ => {
                let (volume, lag) =
                    (self.random.random_range(0..2), self.random.random_range(0..3));
                self.lead(VOLUMES[volume], lag);
            }
        }
        Ok(())
    }

    /// Every actor but the leader takes one undisturbed step.
    pub(super) fn advance(&mut self) -> Result<(), String> {
        self.write_files();
        self.stop_containers();
        self.empty_nodes_orders();
        self.schedule(0);
        self.start_container(false)
    }

    /// The leader is deposed, whatever it is doing.
    pub(super) fn crash(&mut self) {
        if let Leader::Planned(facts, Step::Run(Task::Copy | Task::CopyLast)) = &self.leader {
            self.deposed.extend(targets(&facts.volume).into_iter().map(|(_, target)| target));
        }
        self.leader = Leader::Idle;
        self.cached = self.history.len() - 1;
        if self.bug != Some(Bug::SuccessorReusesDirectories) {
            self.attempts.clear();
        }
    }

    pub(super) fn write_as_deposed(&mut self) {
        self.disks.extend(self.deposed.iter().map(|directory| (directory.clone(), GARBAGE)));
    }

    /// The pod's controller, and a scheduler whose cache of volumes lags.
    fn schedule(&mut self, lag: usize) {
        let seen = &self.history[(self.history.len() - 1).saturating_sub(lag)].volumes;
        let node = seen[VOLUMES[0]].node().to_owned();
        let fits = seen.values().all(|volume| volume.hold.is_none() && volume.node() == node);
        let uid = self.history.len().to_string();
        match self.now.pod.clone() {
            None => {
                let pod = Pod { uid, has_controller: true, ..Pod::default() };
                self.change(|objects| objects.pod = Some(pod));
            }
            Some(pod) if pod.node.is_empty() && fits && self.now.nodes[&node].is_ready => {
                self.change(|objects| objects.pod = Some(Pod { node, ..pod }));
            }
            Some(_) => {}
        }
    }

    fn start_container(&mut self, is_cut_off: bool) -> Result<(), String> {
        let Some(pod) = self.now.pod.clone().filter(|pod| !pod.node.is_empty()) else {
            return Ok(());
        };
        if self.containers.contains_key(&pod.uid) || !self.now.nodes[&pod.node].is_ready {
            return Ok(());
        }
        if !is_cut_off {
            self.last_known.insert(pod.uid.clone(), self.now.volumes.clone());
        }
        let mut mounts = Vec::new();
        for volume in self.last_known.get(&pod.uid).into_iter().flat_map(BTreeMap::values) {
            let path = volume.directory.clone().unwrap_or_default().path;
            let directory = Directory { node: pod.node.clone(), path };
            let is_held = volume.hold.is_some() && self.bug != Some(Bug::KubeletIgnoresHold);
            match self.disks.get(&directory).filter(|_| !is_held) {
                None => return Ok(()),
                Some(content) if *content == self.expected[&volume.name] => {}
                Some(content) => return Err(format!("{directory:?} is served with {content}")),
            }
            mounts.push((volume.name.clone(), directory));
        }
        self.containers.extend((!mounts.is_empty()).then_some((pod.uid, mounts)));
        Ok(())
    }

    fn write_files(&mut self) {
        // A recovery gives up what a returning node writes before it has stopped the pod.
        let is_recovery = action(&self.now.volumes[VOLUMES[0]]) == Some(Action::Recover);
        let is_given_up = |(volume, directory): &(String, Directory)| {
            is_recovery && self.now.volumes[volume].node() != directory.node
        };
        let mounts = self.containers.values().flatten().filter(|mount| !is_given_up(mount));
        for (volume, directory) in mounts.filter(|(_, it)| self.now.nodes[&it.node].is_ready) {
            self.disks
                .entry(directory.clone())
                .and_modify(|writes| *writes = writes.wrapping_add(1));
            self.expected.entry(volume.clone()).and_modify(|writes| *writes += 1);
        }
    }

    /// A kubelet stops the containers of a deleted pod, and then removes its object.
    fn stop_containers(&mut self) {
        let is_away = |pod: &Pod| self.now.nodes.get(&pod.node).is_some_and(|it| !it.is_ready);
        let kept = self.now.pod.clone().filter(|pod| !pod.is_deleting || is_away(pod));
        self.containers.retain(|uid, _| kept.as_ref().is_some_and(|pod| pod.uid == *uid));
        if kept != self.now.pod {
            self.change(|objects| objects.pod = None);
        }
    }

    fn empty_nodes_orders(&mut self) {
        for (name, node) in self.now.nodes.clone() {
            if node.is_ready && !node.retiring.is_empty() {
                self.disks.retain(|it, _| it.node != name || !node.retiring.contains(&it.path));
                let node = Node { retiring: BTreeSet::new(), ..node };
                self.change(|objects| _ = objects.nodes.insert(name, node));
            }
        }
    }

    /// The next third of a step. A new one is for `volume`, from a cache that is `lag` behind.
    pub(super) fn lead(&mut self, volume: &str, lag: usize) {
        self.leader = match std::mem::replace(&mut self.leader, Leader::Idle) {
            Leader::Idle => {
                self.cached = self.cached.max((self.history.len() - 1).saturating_sub(lag));
                let facts = self.facts(volume);
                let step = plan(&facts);
                Leader::Planned(Box::new(facts), step)
            }
            Leader::Planned(facts, Step::Run(task)) => {
                let after = conclude(&facts, &task, self.run(&facts, &task));
                Leader::Writing(Box::new((facts.volume, after)))
            }
            Leader::Planned(_, Step::Write(change)) => Leader::Writing(change),
            Leader::Planned(..) => Leader::Idle,
            Leader::Writing(change) => {
                self.commit(&change.0, change.1);
                Leader::Idle
            }
        };
    }

    fn commit(&mut self, before: &Volume, after: Volume) {
        if self.now.volumes[&before.name] != *before || *before == after {
            return;
        }
        if before.directory != after.directory && self.is_from_backup(&after) {
            self.expected.insert(after.name.clone(), BACKED_UP);
        }
        self.change(|objects| _ = objects.volumes.insert(after.name.clone(), after));
        self.cached = self.history.len() - 1;
    }

    fn is_from_backup(&self, volume: &Volume) -> bool {
        let mut transfers = self.now.volumes[VOLUMES[0]].status.iter().flat_map(|it| &it.transfers);
        transfers.any(|it| it.volume == volume.name && it.backup.is_some())
    }

    pub(super) fn facts(&self, name: &str) -> Facts {
        let seen = &self.history[self.cached];
        let volume = seen.volumes[name].clone();
        let size = match volume.active_status() {
            Some(status) => status.transfers.len(),
            None if action(&volume) == Some(Action::Restore) => 1,
            None => VOLUMES.len(),
        };
        let first = volume.active_status().and_then(|status| status.transfers.first());
        Facts {
            revision: self.cached as u64,
            group: seen.volumes.values().take(size).cloned().collect(),
            holder: volume.hold.as_ref().and_then(|it| seen.volumes[holder(it)].status.clone()),
            pods: seen.pod.iter().cloned().collect(),
            nodes: seen.nodes.clone(),
            is_own_attempt: first.is_some_and(|it| self.attempts.contains(&generation(&it.path))),
            volume,
            ..Facts::default()
        }
    }

    fn run(&mut self, facts: &Facts, task: &Task) -> Outcome {
        let budget = if self.budget_allows { Outcome::Done } else { Outcome::Waiting("no".into()) };
        let is_among = |uids: &[String]| self.now.pod.iter().any(|pod| uids.contains(&pod.uid));
        let is_used = !self.containers.is_empty() && self.bug != Some(Bug::NodeDoesNotConfirm);
        match task {
            Task::Prepare => return self.prepare(facts),
            Task::Retire(index) => {
                let Directory { node, path } = facts.volume.old_copies[*index].directory.clone();
                self.change(|it| {
                    _ = it.nodes.get_mut(&node).expect("exists").retiring.insert(path)
                });
            }
            Task::CopyLast if is_used => return Outcome::Waiting("in use".into()),
            Task::Copy | Task::CopyLast => {
                for (transfer, target) in targets(&facts.volume) {
                    if let Err(outcome) = self.fill(facts, &transfer, target) {
                        return outcome;
                    }
                }
                if *task == Task::Copy && !facts.volume.is_recovering() {
                    return budget;
                }
            }
            Task::Evict(uids) if self.budget_allows && is_among(uids) => {
                self.change(|objects| objects.pod.iter_mut().for_each(|it| it.is_deleting = true));
            }
            Task::CheckBudgets | Task::Evict(_) => return budget,
            Task::RemovePods(uids) if is_among(uids) => self.change(|objects| objects.pod = None),
            Task::RemovePods(_) => {}
        }
        Outcome::Done
    }

    /// Fills one new directory. An unfinished restore holds `BACKED_UP` less the parts that it lacks.
    fn fill(
        &mut self,
        facts: &Facts,
        transfer: &Transfer,
        target: Directory,
    ) -> Result<(), Outcome> {
        if let Some(path) = transfer.resumes.clone()
            && !self.disks.contains_key(&target)
            && let Some(content) = self.disks.remove(&Directory { path, ..target.clone() })
        {
            self.disks.insert(target.clone(), content);
        }

        let used = self.used(&target.node) + u64::from(!self.disks.contains_key(&target));
        let capacity = self.limits.capacity.get(&target.node);
        assert!(capacity.is_none_or(|capacity| used <= *capacity), "{target:?} does not fit");
        if self.limits.filling.contains(&target.node) && used > 1 {
            return Err(Outcome::DiskFull("the disk is full".into()));
        }

        if transfer.backup.is_none() {
            let member = facts.group.iter().find(|member| member.name == transfer.volume);
            let present = member.and_then(|it| self.disks.get(it.directory.as_ref()?));
            self.disks.insert(target, *present.expect("the source exists"));
            return Ok(());
        }

        let content = self.disks.entry(target).or_insert(GARBAGE);
        if *content > BACKED_UP {
            *content = BACKED_UP - PARTS;
        }
        while *content < BACKED_UP {
            *content += 1;
            self.reads += 1;
            if self.limits.has_outages {
                return Err(Outcome::Interrupted("the bucket is away".into()));
            }
        }
        Ok(())
    }

    /// The number of directories on a node.
    pub(super) fn used(&self, node: &str) -> u64 {
        self.disks.keys().filter(|directory| directory.node == node).count() as u64
    }

    /// Chooses the node as the mover does. Each directory takes one byte.
    fn prepare(&mut self, facts: &Facts) -> Outcome {
        let action = action(&facts.volume);
        let home = facts.volume.node();
        let last = facts.volume.answer().cloned().unwrap_or_default();
        let mut begun = resumable(&facts.volume);
        begun.retain(|(_, directory)| self.disks.contains_key(directory));
        begun.dedup_by_key(|(volume, _)| *volume);

        let stays = action == Some(Action::Restore);
        let nodes = facts.nodes.iter().filter(|(name, it)| it.is_ready && (*name == home) == stays);
        let offer = |node: &String| Offer {
            node: node.clone(),
            free: self.limits.capacity.get(node).map(|capacity| capacity - self.used(node)),
            incoming: 0,
            held: if *node == last.node { begun.len() as u64 } else { 0 },
        };
        let offers: Vec<_> = nodes.map(|(name, _)| offer(name)).collect();

        let transfer = |member: &Volume| Transfer {
            volume: member.name.clone(),
            backup: (action != Some(Action::Move)).then(Backup::default),
            ..Transfer::default()
        };
        let mut transfers: Vec<_> = facts.group.iter().map(transfer).collect();
        let needed = transfers.len() as u64;
        let Some(node) = room::rank(&offers, needed, home, &last).concat().into_iter().next()
        else {
            let why = room::shortage(&offers, needed).unwrap_or_default();
            if action == Some(Action::Move) {
                return Outcome::Failed(why);
            }
            let full = offers.into_iter().map(|offer| offer.node).collect();
            return Outcome::Unplaced { why, transfers, full };
        };

        let generation = next_generation(facts);
        self.attempts.insert(generation);
        for transfer in &mut transfers {
            transfer.path = format!("/storage/{}_n_c_{generation}", transfer.volume);
            let own = begun.iter().find(|(name, it)| *name == transfer.volume && it.node == node);
            transfer.resumes = own.map(|(_, directory)| directory.path.clone());
        }
        Outcome::Prepared { node, transfers }
    }

    /// Runs without faults to the end, and checks what is left.
    pub(super) fn settle(&mut self) -> Result<(), String> {
        self.budget_allows = true;
        for round in 0..300 {
            self.advance()?;
            self.lead(VOLUMES[usize::from(round / 3 % 4 == 0)], 0);
            self.lead(VOLUMES[round / 5 % 2], 0);
        }
        self.write_as_deposed();
        let node = self.now.volumes[VOLUMES[0]].node();
        for volume in self.now.volumes.values() {
            let content = volume.directory.as_ref().and_then(|it| self.disks.get(it));
            let is_open = volume.open_request().is_some() || volume.active_status().is_some();
            if content != Some(&self.expected[&volume.name]) {
                return Err(format!("{} has lost writes: {content:?}", volume.name));
            } else if is_open || volume.hold.is_some() || volume.node() != node {
                return Err(format!("{volume:?} is not at rest"));
            }
        }
        let is_named = |it: &Directory| {
            self.now.volumes.values().any(|volume| volume.directory.as_ref() == Some(it))
        };
        let mut reachable = self.disks.keys().filter(|it| self.now.nodes[&it.node].is_ready);
        let left = reachable.find(|it| !is_named(it) && !self.deposed.contains(it));
        left.map_or(Ok(()), |directory| Err(format!("{directory:?} is left over")))
    }
}

fn targets(volume: &Volume) -> Vec<(Transfer, Directory)> {
    let Status { node, transfers, .. } = volume.status.clone().unwrap_or_default();
    let target = |it: &Transfer| Directory { node: node.clone(), path: it.path.clone() };
    transfers.iter().map(|transfer| (transfer.clone(), target(transfer))).collect()
}
