//! Begins an attempt: finds and measures its sources, and names the new directories.

use std::path::Path;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use api::Key;
use api::kinds::storage::generation;
use api::kinds::{JOB, REPLICA_SET, REPLICATION_CONTROLLER, STATEFUL_SET};
use api::volume_requests::{Action, Backup, Directory, Request, Transfer, Volume};
use controller_runtime::local_path::{self, ROOT_ANNOTATION};
use controller_runtime::{Error, Next};
use master_runtime::Api;

use crate::mover::Mover;
use crate::mover::copy::{name_of, restore_failure};
use crate::mover::place::{NoPlace, Place};
use crate::mover::plan::{self, Facts, Outcome, Step, Task};

/// The result of one part of a task. An `Err` ends the task early with that outcome.
pub(crate) type TaskResult<T> = Result<T, Outcome>;

impl Mover {
    /// Runs [`Task::Prepare`].
    pub(crate) async fn prepare(&self, facts: &Facts, api: &Api) -> Result<Next, Error> {
        let request = facts.volume.request.clone().unwrap_or_default();
        let find = async {
            self.check_preconditions(facts, &request, api).await?;
            // Only the catalog tells which volumes a restore brings along.
            let fellows = self.fellows(&facts.volume, &request).await?;
            let group = self.group_with(&facts.group, &facts.volume, &fellows);
            let facts = Facts { group, ..facts.clone() };
            let transfers = self.find_sources(&facts, &request).await?;
            TaskResult::Ok((fellows, facts.group, transfers))
        };
        let (fellows, group, transfers) = match find.await {
            Ok(found) => found,
            Err(outcome) => return self.conclude(facts, &Task::Prepare, outcome, api).await,
        };

        // Requests choose their nodes one at a time, so that each sees the choices before it. The
        // facts may have changed during the wait.
        let _choosing = self.choosing.lock().await;
        let again = self.facts(&Key::cluster(&facts.volume.name)).await;
        let is_same =
            |now: &Facts| now.group == facts.group && plan::plan(now) == Step::Run(Task::Prepare);
        let Some(facts) = again.filter(is_same) else { return Ok(Next::After(Duration::ZERO)) };

        let facts = Facts { group, ..facts };
        let to = request.to.clone().or_else(|| self.node_of_fellows(&facts.volume, &fellows));
        let outcome = match self.queued(&facts.volume, &facts.group) {
            Some(why) => Outcome::Waiting(why),
            None => self.place(&facts, &Request { to, ..request }, transfers, api).await,
        };
        self.conclude(&facts, &Task::Prepare, outcome, api).await
    }

    /// Chooses the node for `transfers`, and gives them their paths there.
    async fn place(
        &self,
        facts: &Facts,
        request: &Request,
        mut transfers: Vec<Transfer>,
        api: &Api,
    ) -> Outcome {
        let begun = match self.find_begun(&facts.volume).await {
            Ok(begun) => begun,
            Err(error) => return Outcome::Interrupted(error.to_string()),
        };
        let has_node = facts.nodes.contains_key(facts.volume.node());
        let may_leave = match request.action {
            Action::Restore if has_node => false,
            // Lost files go to another node if their own has no room, and their pods can follow.
            Action::RecoverIfLost if has_node => {
                !facts.pods.is_empty() && self.refuse_pinned_pods(facts, api).await.is_ok()
            }
            _ => true,
        };

        let needed = transfers.iter().map(|transfer| transfer.bytes).sum();
        let chosen = self.choose_node(facts, request, needed, &begun, may_leave).await;
        let Place { node, root } = match chosen {
            Ok(place) => place,
            Err(NoPlace { why, full }) => {
                let is_unknown = |name: &String| self.nodes.get(&Key::cluster(name)).is_none();
                if request.action == Action::Move || request.to.as_ref().is_some_and(is_unknown) {
                    return Outcome::Failed(why);
                }
                return Outcome::Unplaced { why, transfers, full };
            }
        };

        let generation = plan::next_generation(facts);
        self.attempts.lock().insert(facts.volume.name.clone(), generation);
        let is_resumed = facts.volume.answer().is_some_and(|last| last.node == node);
        for transfer in &mut transfers {
            let view = self.view(&transfer.volume).unwrap_or_default();
            let present = Path::new(view.spec.local["path"].as_str().unwrap_or_default());
            let path = local_path::generation_path(&root, present, generation);
            transfer.path = path.display().to_string();
            if is_resumed {
                transfer.resumes = begun.paths.get(&transfer.volume).cloned();
            }
        }
        Outcome::Prepared { node, transfers }
    }

    async fn check_preconditions(
        &self,
        facts: &Facts,
        request: &Request,
        api: &Api,
    ) -> TaskResult<()> {
        let volume = &facts.volume;
        if request.action == Action::RecoverIfLost {
            self.ensure_no_newer_files(volume).await?;
        }
        match request.action {
            Action::Move | Action::Recover => self.refuse_pinned_pods(facts, api).await?,
            Action::RecoverIfLost if facts.nodes.contains_key(volume.node()) => {
                self.ensure_all_lost(facts).await?;
            }
            // Without a pod's constraints, the volume could end up where that pod cannot run.
            Action::RecoverIfLost if facts.pods.is_empty() => {
                let why = "its node is gone, and no pod needs it yet";
                return Err(Outcome::Waiting(why.to_owned()));
            }
            Action::Restore
                if volume.directory.is_none()
                    && !self.claim_of(&volume.name).is_some_and(|claim| claim.is_bound()) =>
            {
                return Err(Outcome::Waiting("its claim is not bound yet".to_owned()));
            }
            Action::Restore | Action::RecoverIfLost => {}
        }
        Ok(())
    }

    /// A transfer without a path for each volume of the group.
    async fn find_sources(&self, facts: &Facts, request: &Request) -> TaskResult<Vec<Transfer>> {
        if let Some(transfers) = plan::known_transfers(facts) {
            return Ok(transfers);
        }

        let backups = match request.action {
            Action::Move => vec![None; facts.group.len()],
            _ => self.find_sound_backups(facts, request).await?,
        };
        let mut transfers = Vec::new();
        for (member, backup) in facts.group.iter().zip(backups) {
            let bytes = self.measure(member, backup.as_ref(), request).await?;
            let volume = member.name.clone();
            transfers.push(Transfer { volume, backup, bytes, ..Transfer::default() });
        }
        Ok(transfers)
    }

    /// The backups of the group: those that were asked for, or else those before a damaged one.
    async fn find_sound_backups(
        &self,
        facts: &Facts,
        request: &Request,
    ) -> TaskResult<Vec<Option<Backup>>> {
        let volume = &facts.volume;
        let Some(damage) = volume.answer().and_then(|status| status.damage.as_ref()) else {
            let found = self.find_backups(&facts.group, request).await;
            // On their own node, a volume without a backup fails alone, and leaves the group.
            if let Err(Outcome::Failed(why)) = &found
                && request.action == Action::RecoverIfLost
                && facts.nodes.contains_key(volume.node())
                && self.find_backups(std::slice::from_ref(volume), request).await.is_ok()
            {
                return Err(Outcome::Waiting(why.clone()));
            }
            return found;
        };

        let time: Timestamp = api::time::parse(&damage.time).unwrap_or_default();
        let at = time.checked_sub(SignedDuration::from_nanos(1)).ok();
        let earlier = Request { version: None, at, ..request.clone() };
        let asking = |member: &Volume| Volume { request: Some(earlier.clone()), ..member.clone() };
        let group: Vec<_> = facts.group.iter().map(asking).collect();
        match self.find_backups(&group, &earlier).await {
            Err(Outcome::Failed(why)) => Err(Outcome::Failed(format!("{}; {why}", damage.cause))),
            found => found,
        }
    }

    /// The bytes that the new directory of `volume` will take; 0 if its node cannot tell.
    async fn measure(
        &self,
        volume: &Volume,
        backup: Option<&Backup>,
        request: &Request,
    ) -> TaskResult<u64> {
        if let Some(backup) = backup {
            let restore = self.open_backup(backup, request).await?;
            let bytes = restore.disk_bytes();
            restore.close().await;
            return Ok(bytes);
        }

        match &volume.directory {
            Some(Directory { node, path }) if request.action == Action::Move => {
                Ok(self.directories.size(node, name_of(path)).await.unwrap_or(0))
            }
            _ => Ok(0),
        }
    }

    /// Opens a backup for reading.
    pub(crate) async fn open_backup(
        &self,
        backup: &Backup,
        request: &Request,
    ) -> TaskResult<crate::restic::Restore> {
        let opened = self.sources_of(request).await?.read(&backup.volume, &backup.version).await;
        opened.map_err(|error| restore_failure(backup, error))
    }

    /// Looks on all nodes for the directory that a move or restore gave the volume after the restored
    /// moment. Only the catalog names it: any other directory may be an unfinished copy.
    async fn ensure_no_newer_files(&self, volume: &Volume) -> TaskResult<()> {
        let Some(present) = &volume.directory else { return Ok(()) };

        // The volumes of a pod move together, and get one generation. So another one's directory
        // stands in for that of a volume without backups.
        let pods = self.users(&volume.name);
        let others: Vec<_> = pods.iter().flat_map(|pod| self.volumes_of(pod)).collect();
        let mut listed = self.directory_after(&volume.name, present).await?;
        let is_listed = listed.is_some();
        for other in others {
            if listed.is_some() {
                break;
            }
            listed = self.directory_after(&other.name, present).await?;
        }
        let Some(listed) = listed else { return Ok(()) };

        let mut outcome = Ok(());
        for node in self.nodes.list() {
            let Some(root) = node.meta.annotation(ROOT_ANNOTATION) else { continue };
            let node = node.meta.name.clone();
            if !is_listed && node == present.node {
                continue;
            }

            let path =
                local_path::generation_path(root, present.path.as_ref(), generation(&listed));
            let path = path.display().to_string();
            match self.has_directory(&node, volume, name_of(&path)).await {
                Ok(false) => {}
                Ok(true) => return Err(Outcome::NewerFiles(Directory { node, path })),
                Err(_) => {
                    let state = "may have its newest files, and does not answer";
                    outcome = Err(Outcome::Waiting(plan::if_gone(&node, state)));
                }
            }
        }
        outcome
    }

    /// The last directory of `volume` in the catalog, if its generation is later than that of `present`.
    async fn directory_after(
        &self,
        volume: &str,
        present: &Directory,
    ) -> TaskResult<Option<String>> {
        let last = self.sources().await?.last_directory(volume).await;
        let last = last.map_err(|error| Outcome::Interrupted(format!("{error:#}")))?;
        Ok(last.filter(|name| generation(name) > generation(&present.path)))
    }

    /// Whether a node has the directory `name`. The node first takes it back from its trash, if it
    /// is there and the claim exists.
    async fn has_directory(&self, node: &str, volume: &Volume, name: &str) -> anyhow::Result<bool> {
        Ok(match self.claim_of(&volume.name) {
            Some(claim) => self.directories.undelete(node, name, &claim.meta.uid).await?,
            // The volume is about to be deleted, so its files stay in the trash.
            None => self.directories.exists(node, name).await?,
        })
    }

    /// Succeeds only if the files of the whole group are lost. A volume that has its files ends its
    /// own request, and so leaves the group.
    pub(crate) async fn ensure_all_lost(&self, facts: &Facts) -> TaskResult<()> {
        self.ensure_lost(&facts.volume).await?;
        for other in facts.group.iter().filter(|member| member.name != facts.volume.name) {
            let is_lost = self.ensure_no_newer_files(other).await.is_ok()
                && self.ensure_lost(other).await.is_ok();
            if !is_lost {
                let why = format!("the volume {} of its pod may still have its files", other.name);
                return Err(Outcome::Waiting(why));
            }
        }
        Ok(())
    }

    /// Succeeds only if the volume's node answers that it lacks the files, or the volume never had
    /// any.
    async fn ensure_lost(&self, volume: &Volume) -> TaskResult<()> {
        let Some(directory) = &volume.directory else { return Ok(()) };
        let node = &directory.node;
        match self.has_directory(node, volume, name_of(&directory.path)).await {
            Ok(false) => Ok(()),
            Ok(true) => Err(Outcome::FilesPresent),
            Err(error) => {
                logging::debug!(volume = volume.name, "{error}");
                Err(Outcome::Waiting(plan::if_gone(node, "does not answer")))
            }
        }
    }

    /// Refuses pods whose controller would make them again on the same node.
    async fn refuse_pinned_pods(&self, facts: &Facts, api: &Api) -> TaskResult<()> {
        for pod in self.pods_of(&facts.group) {
            let Some(owner) = pod.meta.controller() else { continue };
            let kinds = [&*REPLICA_SET, &*STATEFUL_SET, &*JOB, &*REPLICATION_CONTROLLER];
            let Some(kind) = kinds.into_iter().find(|kind| kind.kind == owner.kind) else {
                continue;
            };

            let found = api.get(kind, &Key::namespaced(&pod.meta.namespace, &owner.name)).await;
            let found = found.map_err(|error| Outcome::Interrupted(error.to_string()))?;
            let node = found.as_ref().and_then(|owner| owner.text("/spec/template/spec/nodeName"));
            if node == Some(facts.volume.node()) {
                let kind = &owner.kind;
                let name = &owner.name;
                return Err(Outcome::Failed(format!(
                    "{kind} {name} puts its pods on node {} by spec.nodeName",
                    facts.volume.node()
                )));
            }
        }
        Ok(())
    }
}
