//! Gathers from the caches what the plan needs to know of a volume.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;

use api::Key;
use api::kinds::storage::generation;
use api::volume_requests::{self, Action, Phase, Status, Volume};
use controller_runtime::local_path::trash;
use controller_runtime::view::{Index, Node, PersistentVolume, PersistentVolumeClaim, Pod};

use crate::mover::plan::{self, Facts};
use crate::mover::{ACTIVE_MAX, Mover, is_concerned};

/// The keys of the mover's index of volumes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Watched {
    /// The volume's request has an attempt under way.
    Active,
    /// The volume has an old copy on this node.
    OldCopyOn(String),
}

impl Watched {
    pub(crate) fn by(volume: &PersistentVolume) -> Vec<Self> {
        if !is_concerned(volume) {
            return Vec::new();
        }
        let Some(volume) = parse(volume) else { return Vec::new() };

        let nodes = volume.old_copies.iter().map(|old| Self::OldCopyOn(old.directory.node.clone()));
        let mut keys = Vec::from_iter(nodes);
        if volume.active_status().is_some() {
            keys.push(Self::Active);
        }
        keys
    }
}

/// Reads the mover's annotations; `None` for a malformed, ephemeral or foreign volume.
pub(crate) fn parse(volume: &PersistentVolume) -> Option<Volume> {
    if volume.meta.malformed.is_some() {
        return None;
    }
    let path = volume.spec.local["path"].as_str()?;
    Volume::parse(&volume.meta.name, path, &|key| volume.meta.annotation(key))
}

pub(crate) fn is_ready(node: &Node) -> bool {
    node.condition("Ready").is_some_and(|ready| ready.status == "True")
}

/// The generation of an attempt's directories.
pub(crate) fn generation_of(status: &Status) -> Option<u64> {
    status.transfers.first().map(|transfer| generation(&transfer.path))
}

impl Mover {
    /// Gathers a volume's facts, once the caches of pods, claims and nodes are at least as recent
    /// as the volumes of its group. `None` if the volume is gone, or another provisioner's.
    pub(crate) async fn facts(&self, key: &Key) -> Option<Facts> {
        loop {
            let seen = self.pods.revision().min(self.claims.revision()).min(self.nodes.revision());
            let facts = self.gather(key)?;
            let members = facts.group.iter().filter_map(|member| self.view(&member.name));
            let newest = members.map(|member| member.meta.revision).max().unwrap_or(0);
            if newest <= seen {
                return Some(facts);
            }

            let pods = &self.pods;
            let claims = &self.claims;
            let nodes = &self.nodes;
            tokio::join!(pods.wait_for(newest), claims.wait_for(newest), nodes.wait_for(newest));
        }
    }

    fn gather(&self, key: &Key) -> Option<Facts> {
        let view = self.volumes.get(key)?;
        let volume = parse(&view)?;
        let group = self.group(&volume);
        let holder = volume.hold.as_deref().and_then(|hold| self.volume(plan::holder(hold)));
        let pods = self.pods_of(&group).into_iter().map(|pod| plan::Pod {
            uid: pod.meta.uid.clone(),
            name: pod.meta.key().to_string(),
            node: pod.node.clone(),
            has_controller: pod.meta.controller().is_some(),
            is_deleting: pod.meta.is_deleting(),
        });
        let attempt = volume.active_status().and_then(generation_of);

        Some(Facts {
            revision: self.volumes.revision().max(view.meta.revision).unsigned_abs(),
            is_deleting: view.meta.is_deleting(),
            is_released: view.status.phase == "Released",
            holder: holder.and_then(|holder| holder.status),
            pods: pods.collect(),
            nodes: self.nodes_of(&volume),
            is_own_attempt: self.attempts.lock().get(&volume.name).copied() == attempt,
            queued: self.queued(&volume, &group),
            group,
            volume,
        })
    }

    pub(crate) fn view(&self, name: &str) -> Option<Arc<PersistentVolume>> {
        self.volumes.get(&Key::cluster(name))
    }

    pub(crate) fn volume(&self, name: &str) -> Option<Volume> {
        parse(&*self.view(name)?)
    }

    /// The claim that names a volume.
    pub(crate) fn claim_of(&self, volume: &str) -> Option<Arc<PersistentVolumeClaim>> {
        let claim = self.claims.get(&self.view(volume)?.claim()?)?;
        (claim.spec.volume_name == volume).then_some(claim)
    }

    /// The pods that use a volume and have not ended.
    pub(crate) fn users(&self, volume: &str) -> Vec<Arc<Pod>> {
        let Some(claim) = self.claim_of(volume) else { return Vec::new() };
        let mut pods = self.pods.by(Index::Claim, &claim.meta.key().to_string());
        pods.retain(|pod| !pod.is_terminal());
        pods
    }

    /// The pods that use any volume of `group`, sorted by name.
    pub(crate) fn pods_of(&self, group: &[Volume]) -> Vec<Arc<Pod>> {
        let pods = group.iter().flat_map(|member| self.users(&member.name));
        BTreeMap::from_iter(pods.map(|pod| (pod.meta.key(), pod))).into_values().collect()
    }

    /// A pod's volumes of the built-in provisioner.
    pub(crate) fn volumes_of(&self, pod: &Pod) -> Vec<Volume> {
        let claims = pod.claims.iter().map(|used| Key::namespaced(&pod.meta.namespace, &used.name));
        claims.filter_map(|key| self.volume(&self.claims.get(&key)?.spec.volume_name)).collect()
    }

    /// The volumes that go with this one. Those of the last attempt stay in the group, since the pod
    /// that connects them may have been evicted.
    fn group(&self, volume: &Volume) -> Vec<Volume> {
        let status =
            volume.active_status().or_else(|| volume.answer().filter(|it| !it.phase.is_final()));
        let listed = status.iter().flat_map(|status| &status.transfers);
        let mut members = Vec::from_iter(listed.filter_map(|it| self.volume(&it.volume)));
        // While their node exists, only the volumes that may be lost too are recovered together.
        let may_be_lost =
            |it: &Volume| it.open_request().is_some_and(|it| it.action == Action::RecoverIfLost);
        let is_only_lost =
            may_be_lost(volume) && self.nodes.get(&Key::cluster(volume.node())).is_some();
        let is_beside =
            |other: &Volume| other.node() == volume.node() && (!is_only_lost || may_be_lost(other));
        let is_switching = status.is_some_and(|status| status.phase == Phase::Switching);
        members.retain(|member| is_switching || is_beside(member));

        // Other volumes have to follow only if this one may change its node.
        let changes_node = volume.open_request().is_some_and(|it| it.action != Action::Restore);
        if !changes_node && volume.active_status().is_none() {
            members.clear();
        }

        // Add, transitively, the volumes on the same node that share a pod with a member.
        let beside = |name: &str| {
            let pods = if changes_node && !is_switching { self.users(name) } else { Vec::new() };
            let volumes = pods.iter().flat_map(|pod| self.volumes_of(pod));
            volumes.filter(is_beside).map(|other| other.name).collect()
        };
        let first = members.into_iter().map(|member| member.name).chain([volume.name.clone()]);
        let names = volume_requests::group(first, &beside);
        let member = |name: String| {
            if name == volume.name { Some(volume.clone()) } else { self.volume(&name) }
        };
        names.into_iter().filter_map(member).collect()
    }

    /// Computes [`Facts::nodes`].
    fn nodes_of(&self, volume: &Volume) -> BTreeMap<String, plan::Node> {
        let old = || volume.old_copies.iter().map(|copy| &copy.directory);
        let target = volume.active_status().map(|status| status.node.as_str());
        let names = old().map(|directory| directory.node.as_str()).chain([volume.node()]);

        let node = |name: &str| {
            let node = self.nodes.get(&Key::cluster(name))?;
            let paths = old().map(|directory| directory.path.clone());
            let retiring = paths.filter(|path| trash::is_retiring(&node.meta, path.as_ref()));
            let uid = node.meta.uid.clone();
            let is_ready = is_ready(&node);
            Some((name.to_owned(), plan::Node { uid, is_ready, retiring: retiring.collect() }))
        };
        names.chain(target).filter_map(node).collect()
    }

    /// The statuses of all attempts.
    pub(crate) fn active(&self) -> Vec<Status> {
        let volumes = self.index.get(&Watched::Active).into_iter();
        volumes.filter_map(|key| self.volume(&key.name)?.active_status().cloned()).collect()
    }

    /// Why no attempt may begin for a volume now.
    pub(crate) fn queued(&self, volume: &Volume, group: &[Volume]) -> Option<String> {
        if volume.open_request().is_none() || volume.active_status().is_some() {
            return None;
        }

        let active = self.active();
        let mut taken = active.iter().flat_map(|status| &status.transfers);
        let pause = self.pauses.lock().get(&volume.name).map(|pause| pause.end);
        // Of several requests for one group, the one that has begun goes on, and keeps its files.
        let has_begun = |it: &Volume| {
            it.answer()
                .is_some_and(|status| !status.phase.is_final() && !status.transfers.is_empty())
        };
        let first = if has_begun(volume) { None } else { group.iter().find(|it| has_begun(it)) };
        if pause.is_some_and(|end| end > Instant::now()) {
            // The status already says why the last attempt has ended.
            volume.answer().map(|status| status.message.clone())
        } else if let Some(it) =
            taken.find(|it| group.iter().any(|member| member.name == it.volume))
        {
            Some(format!("another request is working on {}", it.volume))
        } else if let Some(first) = first {
            Some(format!("another request is working on {}", first.name))
        } else if active.iter().filter(|it| it.phase != Phase::Blocked).count() >= ACTIVE_MAX {
            Some(format!("{ACTIVE_MAX} other requests are being carried out"))
        } else {
            None
        }
    }
}
