//! The next step for one volume. Pure.
//!
//! ```text
//! Pending ─▶ Copying ─▶ Holding ─▶ Stopping ─▶ Switching ─▶ Succeeded
//!    ▲        │  ▲                    │
//!    │        ▼  │                    │
//!    │       Blocked ◀────────────────┘   a disruption budget refuses
//!    └── a failed attempt; or else Failed, Cancelled. Never from Switching.
//! ```
//!
//! A move gives up after a few failed attempts, since its files are safe where they are. A restore
//! waits for as long as the cause may pass: a bucket or a node that is away, or a lack of [`room`].
//!
//! Three rules keep every write of a pod:
//!
//! - **No pod starts after the hold.** A kubelet reads the volume before it starts a container, and
//!   refuses a held one. So only pods that were bound before the hold can be running. They are
//!   evicted, and the last round begins when the node confirms that they have stopped.
//! - **Each attempt has directories of its own.** A copy that was interrupted, or that a deposed
//!   leader goes on with, may write at any later time. Its directory is never named by a volume.
//!   The next attempt keeps the files by renaming that directory, which ends the earlier copy.
//! - **One write decides.** Until the status is `Switching`, no volume of the group has changed.
//!   From then on all of them follow, whoever leads and whatever the user asks.

pub(crate) mod room;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::storage::generation;
use api::volume_requests::{
    Action, Damage, Directory, OldCopy, Phase, Request, Status, Transfer, Volume,
};

/// A user's request fails with this many failed attempts.
const FAILURES_MAX: u32 = 6;
/// Beyond so many, a volume forgets its oldest copies, and they stay where they are.
const OLD_COPIES_MAX: usize = 64;

/// What is known of a volume and its surroundings.
#[derive(Debug, Clone, Default)]
pub(crate) struct Facts {
    pub(crate) volume: Volume,
    /// The cache's revision, which makes hold ids and directory names unique.
    pub(crate) revision: u64,
    pub(crate) is_deleting: bool,
    /// Whether the volume's claim is gone.
    pub(crate) is_released: bool,
    /// The volumes that have to move together, this one among them.
    pub(crate) group: Vec<Volume>,
    /// The status of the volume whose request holds this one.
    pub(crate) holder: Option<Status>,
    /// The pods of the group that have not ended, as of the group's last change or later.
    pub(crate) pods: Vec<Pod>,
    /// The source, target and old-copy nodes that still exist, by name.
    pub(crate) nodes: BTreeMap<String, Node>,
    /// Whether this leader began the present attempt, and no copy of it was interrupted.
    pub(crate) is_own_attempt: bool,
    /// Why no attempt may begin now.
    pub(crate) queued: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Pod {
    pub(crate) uid: String,
    /// The pod's `NAMESPACE/NAME`.
    pub(crate) name: String,
    /// The pod's node; empty until it is scheduled.
    pub(crate) node: String,
    pub(crate) has_controller: bool,
    pub(crate) is_deleting: bool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Node {
    pub(crate) uid: String,
    pub(crate) is_ready: bool,
    /// The paths that the node was ordered to move to its trash, and has not yet.
    pub(crate) retiring: BTreeSet<String>,
}

/// What the controller does next for a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Nothing until something changes.
    Idle,
    /// Look again soon.
    Wait,
    /// Replace the first state of a volume by the second, unless it has changed meanwhile.
    Write(Box<(Volume, Volume)>),
    /// Delete a volume that was never filled.
    Delete,
    /// Run a task, and pass its [`Outcome`] to [`conclude`].
    Run(Task),
}

/// A step that needs more than a write to the volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Task {
    /// Order a node to put the old copy at this index into its trash.
    Retire(usize),
    /// Find the backups, and choose the node.
    Prepare,
    /// Fill the new directories, then check the budgets.
    Copy,
    CheckBudgets,
    /// Evict the pods with these uids.
    Evict(Vec<String>),
    /// Have the node confirm that no pod runs on the volumes, then copy their last changes.
    CopyLast,
    /// Remove the pods with these uids, which are bound to a node without the volumes.
    RemovePods(Vec<String>),
}

/// How a [`Task`] has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    Prepared {
        node: String,
        transfers: Vec<Transfer>,
    },
    /// The task cannot be done yet, for this reason.
    Waiting(String),
    /// The node has the volume's directory, so nothing was lost.
    FilesPresent,
    /// The volume got this directory after the moment that the cluster was restored to.
    NewerFiles(Directory),
    /// No node can take these `transfers` yet. They have no paths. The `full` nodes lack room.
    Unplaced {
        why: String,
        transfers: Vec<Transfer>,
        full: Vec<String>,
    },
    /// The cause will pass, as an outage or a restart does.
    Interrupted(String),
    /// The node's disk has filled during the copy.
    DiskFull(String),
    /// The cause is unknown, so another attempt may succeed.
    Errored(String),
    Damaged(Damage),
    Failed(String),
}

/// Decides the next step for a volume.
pub(crate) fn plan(facts: &Facts) -> Step {
    let volume = &facts.volume;

    // A hold that has outlived its attempt would keep pods from starting for ever.
    let is_held_rightly = |status: &Status| {
        Some(&status.hold) == volume.hold.as_ref()
            && matches!(status.phase, Phase::Holding | Phase::Stopping | Phase::Switching)
    };
    if volume.hold.is_some() && !facts.holder.as_ref().is_some_and(is_held_rightly) {
        return write(volume, Volume { hold: None, ..volume.clone() });
    }

    match (volume.active_status(), volume.open_request()) {
        (Some(status), _) if status.phase == Phase::Switching => switch(facts, status),
        (Some(status), _) => match obstacle(facts) {
            Some(ended) => write(volume, ended),
            None => proceed(facts, status),
        },
        (None, request) => retire(facts).unwrap_or_else(|| match request {
            Some(request) => begin(facts, request),
            None => rest(facts),
        }),
    }
}

/// The state to write to the volume after a task has ended with `outcome`.
pub(crate) fn conclude(facts: &Facts, task: &Task, outcome: Outcome) -> Volume {
    let mut volume = facts.volume.clone();
    let status = status_of(&volume);
    let next = |phase| Status { phase, message: String::new(), ..status.clone() };
    let is_recovery = matches!(action(&volume), Some(Action::Recover | Action::RecoverIfLost));

    volume.status = Some(match (task, outcome) {
        (Task::Retire(index), outcome) => {
            let copy = &mut volume.old_copies[*index];
            if outcome == Outcome::Done {
                copy.node_uid.clone_from(&facts.nodes[&copy.directory.node].uid);
            }
            return volume;
        }
        (Task::RemovePods(_), Outcome::Done) => {
            let message = status.damage.as_ref().map(Damage::warning).unwrap_or_default();
            Status { message, ..next(Phase::Succeeded) }
        }
        (Task::RemovePods(_), _) | (Task::Evict(_), Outcome::Done) => return volume,
        (_, Outcome::FilesPresent) => {
            return end(&volume, Phase::Succeeded, "its node has its files".to_owned());
        }
        (_, Outcome::NewerFiles(Directory { node, path })) => {
            let transfer = Transfer { volume: volume.name.clone(), path, ..Transfer::default() };
            Status { node, transfers: vec![transfer], ..next(Phase::Switching) }
        }
        (_, Outcome::Interrupted(why)) => return interrupt(&volume, why),
        (_, Outcome::Errored(why)) => return retry(&volume, why),
        (_, Outcome::DiskFull(why)) => {
            volume = interrupt(&volume, why);
            give_up_node(status_of(&volume))
        }
        // Nobody is there to ask for an older backup.
        (_, Outcome::Damaged(damage)) if action(&volume) == Some(Action::RecoverIfLost) => {
            volume = end(&volume, Phase::Pending, damage.warning());
            Status { damage: Some(damage), ..status_of(&volume) }
        }
        (_, Outcome::Damaged(Damage { cause: why, .. }) | Outcome::Failed(why)) => {
            return end(&volume, Phase::Failed, why);
        }
        (_, Outcome::Unplaced { why, transfers, full }) => {
            let status = if full.contains(&status.node) { give_up_node(status) } else { status };
            // The last attempt's transfers name the directories that the next may resume.
            let is_resumable = !status.full_nodes.contains(&status.node) && !status.node.is_empty();
            let transfers = if is_resumable { status.transfers.clone() } else { transfers };
            Status { message: why, transfers, ..status }
        }
        (_, Outcome::Prepared { node, transfers }) => {
            let mut status = Status { node, transfers, ..next(Phase::Copying) };
            status.full_nodes.retain(|full| *full != status.node);
            status
        }
        (Task::Prepare | Task::CopyLast, Outcome::Waiting(message)) => Status { message, ..status },
        (_, Outcome::Waiting(message)) => Status { message, ..next(Phase::Blocked) },
        (Task::Copy, Outcome::Done) if is_recovery => next(Phase::Switching),
        (Task::Copy, Outcome::Done) => {
            Status { hold: format!("{}/{}", volume.name, facts.revision), ..next(Phase::Holding) }
        }
        // What changed during the wait is copied beside the pods too.
        (Task::CheckBudgets, Outcome::Done) => next(Phase::Copying),
        (Task::CopyLast, Outcome::Done) => next(Phase::Switching),
        (Task::Prepare, Outcome::Done) => status,
    });
    volume
}

/// If the present attempt cannot go on, the state of the volume that ends it. A running copy checks
/// this too.
pub(crate) fn obstacle(facts: &Facts) -> Option<Volume> {
    let volume = &facts.volume;
    let status = volume.active_status()?;
    let Some(request) = volume.request.as_ref().filter(|request| request.id == status.id) else {
        return Some(end(volume, Phase::Cancelled, String::new()));
    };
    if let Some(why) = refusal(facts, request) {
        return Some(end(volume, Phase::Failed, why));
    }

    // Another attempt may overcome the remaining obstacles.
    let listed = BTreeSet::from_iter(status.transfers.iter().map(|it| &it.volume));
    let why = if !facts.is_own_attempt {
        "the master that carried it out was interrupted".to_owned()
    } else if !is_ready(facts, &status.node) {
        format!("node {} is not ready", status.node)
    } else if listed != BTreeSet::from_iter(facts.group.iter().map(|member| &member.name)) {
        "the claims that its pods use have changed".to_owned()
    } else {
        return None;
    };
    Some(interrupt(volume, why))
}

/// The directories of interrupted attempts whose files the request may still take over, each with
/// the name of its volume. Of two for one volume the newer is first. They stay out of the trash.
pub(crate) fn resumable(volume: &Volume) -> Vec<(&str, Directory)> {
    let Some(status) = volume.answer() else { return Vec::new() };
    if status.phase.is_final() || status.full_nodes.contains(&status.node) {
        return Vec::new();
    }

    let mut found = Vec::new();
    for transfer in &status.transfers {
        // An attempt may have ended before it could rename the directory that it was to resume.
        let paths = std::iter::once(&transfer.path).chain(&transfer.resumes);
        for path in paths.filter(|path| !path.is_empty()) {
            let directory = Directory { node: status.node.clone(), path: path.clone() };
            found.push((transfer.volume.as_str(), directory));
        }
    }
    found
}

/// The backups and sizes that the request has found before, if they still hold. So a restore that
/// waits asks its bucket nothing, and does not take a backup that was made meanwhile.
pub(crate) fn known_transfers(facts: &Facts) -> Option<Vec<Transfer>> {
    let status = facts.volume.answer()?;
    let listed = status.transfers.iter().map(|transfer| &transfer.volume);
    let is_same_group = listed.eq(facts.group.iter().map(|member| &member.name));

    let mut backups = status.transfers.iter().filter_map(|transfer| transfer.backup.as_ref());
    let is_damaged = status.damage.as_ref().is_some_and(|damage| {
        // Both times have one format, which sorts as text.
        backups.any(|backup| backup.time >= damage.time)
    });

    let is_move = action(&facts.volume) == Some(Action::Move);
    if is_move || !is_same_group || is_damaged || status.failures > 0 {
        return None;
    }
    let without_paths =
        |it: &Transfer| Transfer { path: String::new(), resumes: None, ..it.clone() };
    Some(status.transfers.iter().map(without_paths).collect())
}

/// The name of the volume whose request has set a hold.
pub(crate) fn holder(hold: &str) -> &str {
    hold.split_once('/').map_or(hold, |(volume, _)| volume)
}

/// The generation of an attempt's directories. None of the group has had it, also not before the
/// cluster was restored, since that raises the revision.
pub(crate) fn next_generation(facts: &Facts) -> u64 {
    let present = facts.group.iter().filter_map(|member| member.directory.as_ref());
    let tried = facts.volume.status.iter().flat_map(|status| &status.transfers);
    let paths = present.map(|it| &it.path).chain(tried.map(|it| &it.path));
    paths.map(|path| generation(path).saturating_add(1)).fold(facts.revision, u64::max)
}

/// The state of `member` once it points to its new directory. `None` if it has switched already, or
/// is not part of the attempt.
pub(crate) fn switched(member: &Volume, status: &Status) -> Option<Volume> {
    let path = &status.transfers.iter().find(|it| it.volume == member.name)?.path;
    if member.directory.as_ref().is_some_and(|now| generation(&now.path) >= generation(path)) {
        return None;
    }

    let mut after = Volume { hold: None, ..member.clone() };
    let former =
        after.directory.replace(Directory { node: status.node.clone(), path: path.clone() });
    add_old_copies(&mut after, former);
    Some(after)
}

/// Whether two requests for claims of one set ask for the same backup.
pub(crate) fn is_same_restore(one: &Request, other: &Request) -> bool {
    let is_by_time = |it: &Request| it.action == Action::Restore && it.version.is_none();
    is_by_time(one) && is_by_time(other) && one.at == other.at && one.location == other.location
}

/// The step for an open request that has no attempt under way.
fn begin(facts: &Facts, request: &Request) -> Step {
    let volume = &facts.volume;
    let node = volume.node();
    let is_there = match (request.action, &request.to) {
        (Action::Restore, _) => false,
        (Action::Move, Some(to)) => to == node,
        // It has gone with another volume of its pods.
        _ => node != request.from,
    };
    if is_there {
        return write(volume, end(volume, Phase::Succeeded, format!("it is on node {node}")));
    }
    if let Some(why) = refusal(facts, request) {
        return write(volume, end(volume, Phase::Failed, why));
    }

    let status = status_of(volume);
    if request.action == Action::Restore && !node.is_empty() && !is_ready(facts, node) {
        let message = if_gone(node, "is not ready");
        if status.message == message {
            return Step::Wait;
        }
        return write(volume, end(volume, Phase::Pending, message));
    }

    let Some(why) = &facts.queued else { return Step::Run(Task::Prepare) };
    if status.message == *why {
        return Step::Wait;
    }
    let status = Some(Status { message: why.clone(), ..status });
    write(volume, Volume { status, ..volume.clone() })
}

/// Why a request cannot be carried out at all.
fn refusal(facts: &Facts, request: &Request) -> Option<String> {
    let node = facts.volume.node();
    // Pods that are being stopped were accepted before, and later ones do not start.
    let is_stopping = facts.volume.active_status().is_some_and(|it| it.phase == Phase::Stopping);
    let is_checked = !request.force && !is_stopping && request.action != Action::RecoverIfLost;
    let is_bare = |pod: &&Pod| !pod.has_controller && !pod.node.is_empty() && !pod.is_deleting;
    let bare_pod = if is_checked { facts.pods.iter().find(is_bare) } else { None };

    Some(match (request.action, bare_pod) {
        _ if facts.is_deleting => "the volume is being deleted".to_owned(),
        (Action::Restore, _) if node.is_empty() && facts.is_released => {
            "its claim was deleted".to_owned()
        }
        (Action::Move | Action::Recover, _) if node.is_empty() => {
            "the volume has no files yet".to_owned()
        }
        (Action::Move, _) if !is_ready(facts, node) => if_gone(node, "is not ready"),
        (Action::Restore, _) if !node.is_empty() && !facts.nodes.contains_key(node) => {
            if_gone(node, "is deleted")
        }
        (Action::Restore, _) if !node.is_empty() && request.to.is_some() => {
            "a volume is restored on its own node".to_owned()
        }
        (Action::Recover, _) if is_ready(facts, node) => {
            format!("node {node} is ready; move or restore the volume instead")
        }
        (_, Some(pod)) => format!(
            "pod {} has no controller, so nothing would make it again; --force deletes it",
            pod.name
        ),
        _ => return None,
    })
}

/// Says that a node with volumes is in this `state`, and how to get them back without it.
pub(crate) fn if_gone(node: &str, state: &str) -> String {
    format!(
        "node {node} {state}; if it is gone for good, `{}` on a master brings its volumes back \
         from their backups",
        advice::for_client!("node remove {}", node)
    )
}

/// The step for an attempt that has no obstacle, and is not `Switching` yet.
fn proceed(facts: &Facts, status: &Status) -> Step {
    let bound = facts.pods.iter().filter(|pod| !pod.node.is_empty());
    let lacks_hold = |member: &&Volume| member.hold.as_ref() != Some(&status.hold);
    match (status.phase, facts.group.iter().find(lacks_hold)) {
        (Phase::Copying, _) => retire(facts).unwrap_or(Step::Run(Task::Copy)),
        (Phase::Blocked, _) => Step::Run(Task::CheckBudgets),
        (Phase::Holding, Some(member)) => {
            write(member, Volume { hold: Some(status.hold.clone()), ..member.clone() })
        }
        (Phase::Holding, None) => {
            let pods = bound.map(|pod| pod.uid.clone()).collect();
            let status = Some(Status { phase: Phase::Stopping, pods, ..status.clone() });
            write(&facts.volume, Volume { status, ..facts.volume.clone() })
        }
        // The remaining phase is `Stopping`.
        (_, Some(member)) => {
            let why = format!("the hold on {} was removed", member.name);
            write(&facts.volume, retry(&facts.volume, why))
        }
        (_, None) => {
            let mut left = bound.filter(|pod| status.pods.contains(&pod.uid)).peekable();
            if left.peek().is_none() {
                return Step::Run(Task::CopyLast);
            }
            let running =
                Vec::from_iter(left.filter(|it| !it.is_deleting).map(|it| it.uid.clone()));
            if running.is_empty() { Step::Wait } else { Step::Run(Task::Evict(running)) }
        }
    }
}

/// Points each volume of the group to its new directory, then removes the pods on other nodes.
fn switch(facts: &Facts, status: &Status) -> Step {
    for member in &facts.group {
        if let Some(mut after) = switched(member, status) {
            // If the lost machine returns, its files may be newer than the backup.
            if action(&facts.volume) == Some(Action::RecoverIfLost) {
                after.old_copies.clone_from(&member.old_copies);
            }

            // Its own request would restore all of them a second time.
            if let (Some(own), Some(ours)) = (member.open_request(), &facts.volume.request)
                && member.name != facts.volume.name
                && member.active_status().is_none()
                && is_same_restore(own, ours)
            {
                let Status { node, transfers, .. } = status.clone();
                let id = own.id.clone();
                let phase = Phase::Succeeded;
                after.status = Some(Status { id, phase, node, transfers, ..Status::default() });
            }
            return write(member, after);
        }
    }

    let elsewhere = facts.pods.iter().filter(|pod| !pod.node.is_empty() && pod.node != status.node);
    Step::Run(Task::RemovePods(elsewhere.map(|pod| pod.uid.clone()).collect()))
}

/// The next step towards the trash for the volume's old copies.
fn retire(facts: &Facts) -> Option<Step> {
    let volume = &facts.volume;
    let resumable = resumable(volume);
    for (index, copy) in volume.old_copies.iter().enumerate() {
        if resumable.iter().any(|(_, directory)| *directory == copy.directory) {
            continue;
        }
        let Some(node) = facts.nodes.get(&copy.directory.node) else { continue };
        let is_present = volume.directory.as_ref() == Some(&copy.directory);
        if node.uid != copy.node_uid && !is_present {
            return Some(Step::Run(Task::Retire(index)));
        }

        // The node has no open order for the copy, so the volume may forget it.
        if !node.retiring.contains(&copy.directory.path) {
            let mut after = volume.clone();
            after.old_copies.remove(index);
            return Some(write(volume, after));
        }
    }
    None
}

/// The step for a volume without an open request, whose nodes have all their orders.
fn rest(facts: &Facts) -> Step {
    let volume = &facts.volume;
    match &volume.status {
        Some(status) if status.phase == Phase::Pending => {
            write(volume, end(volume, Phase::Cancelled, String::new()))
        }
        _ if facts.is_deleting && !volume.old_copies.is_empty() => {
            write(volume, Volume { old_copies: Vec::new(), ..volume.clone() })
        }
        Some(_) if volume.directory.is_none() && facts.is_released && !facts.is_deleting => {
            Step::Delete
        }
        _ => Step::Idle,
    }
}

/// Gives up the attempt for a cause that will pass. Only a move counts that as a failure.
fn interrupt(volume: &Volume, why: String) -> Volume {
    if action(volume) == Some(Action::Move) {
        return retry(volume, why);
    }
    end(volume, Phase::Pending, why)
}

/// Marks the last attempt's node as full, so that its directories there go to the trash.
fn give_up_node(mut status: Status) -> Status {
    if !status.full_nodes.contains(&status.node) {
        status.full_nodes.push(status.node.clone());
    }
    status
}

/// Gives up the attempt, and the request if that was its last.
fn retry(volume: &Volume, why: String) -> Volume {
    let failures = status_of(volume).failures + 1;
    // Nobody is there to ask again for the volumes of a restored cluster.
    let is_last = failures >= FAILURES_MAX && action(volume) != Some(Action::RecoverIfLost);
    let mut after = end(volume, if is_last { Phase::Failed } else { Phase::Pending }, why);
    after.status.iter_mut().for_each(|status| status.failures = failures);
    after
}

/// Ends the attempt, if there is one. Its directories become old copies.
fn end(volume: &Volume, phase: Phase, message: String) -> Volume {
    let mut after = volume.clone();
    if let Some(Status { node, transfers, .. }) = volume.active_status() {
        let directory = |it: &Transfer| Directory { node: node.clone(), path: it.path.clone() };
        add_old_copies(&mut after, transfers.iter().map(directory));
    }
    let status = Status { phase, message, ..status_of(volume) };
    after.status = Some(Status { hold: String::new(), pods: Vec::new(), ..status });
    after
}

fn add_old_copies(volume: &mut Volume, directories: impl IntoIterator<Item = Directory>) {
    let copies = &mut volume.old_copies;
    copies.drain(..copies.len().saturating_sub(OLD_COPIES_MAX));
    let copy = |directory| OldCopy { directory, node_uid: String::new() };
    copies.extend(directories.into_iter().map(copy));
}

/// The status that the next one is derived from: the attempt's, or else the present request's.
fn status_of(volume: &Volume) -> Status {
    match (volume.active_status().or_else(|| volume.answer()), &volume.request) {
        (Some(status), _) => status.clone(),
        (None, Some(request)) => Status { id: request.id.clone(), ..Status::default() },
        (None, None) => volume.status.clone().unwrap_or_default(),
    }
}

fn action(volume: &Volume) -> Option<Action> {
    volume.request.as_ref().map(|request| request.action)
}

fn is_ready(facts: &Facts, node: &str) -> bool {
    facts.nodes.get(node).is_some_and(|node| node.is_ready)
}

fn write(before: &Volume, after: Volume) -> Step {
    Step::Write(Box::new((before.clone(), after)))
}
