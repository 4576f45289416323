//! Begins an attempt: finds the backups, chooses the node, and names the new directories.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api::Key;
use api::kinds::storage::generation;
use api::kinds::{JOB, REPLICA_SET, REPLICATION_CONTROLLER, STATEFUL_SET};
use api::volume_requests::{Action, Backup, Directory, Request, Transfer, Volume};
use controller_runtime::local_path::{self, ROOT_ANNOTATION};
use controller_runtime::view::Pod;
use controller_runtime::{Error, Next};
use master_runtime::Api;
use scheduler::relocate::Relocation;

use crate::mover::Mover;
use crate::mover::copy::name_of;
use crate::mover::facts::is_ready;
use crate::mover::plan::{self, Facts, Outcome, Step, Task};

/// The result of one part of a task. An `Err` ends the task early with that outcome.
pub(crate) type TaskResult<T> = Result<T, Outcome>;

impl Mover {
    /// Runs [`Task::Prepare`].
    pub(crate) async fn prepare(&self, facts: &Facts, api: &Api) -> Result<Next, Error> {
        let request = facts.volume.request.clone().unwrap_or_default();
        let backups = match self.find_sources(facts, &request, api).await {
            Ok(backups) => backups,
            Err(outcome) => return self.conclude(facts, &Task::Prepare, outcome, api).await,
        };

        // Requests choose their nodes one at a time, so that each sees the choices before it. The
        // facts may have changed during the wait.
        let _choosing = self.choosing.lock().await;
        let again = self.facts(&Key::cluster(&facts.volume.name)).await;
        let is_same =
            |now: &Facts| now.group == facts.group && plan::plan(now) == Step::Run(Task::Prepare);
        let Some(facts) = again.filter(is_same) else { return Ok(Next::After(Duration::ZERO)) };

        let generation = plan::next_generation(&facts);
        let outcome = match self.choose_node(&facts, &request) {
            Ok((node, root)) => {
                self.attempts.lock().insert(facts.volume.name.clone(), generation);
                let transfers = facts.group.iter().zip(backups).map(|(member, backup)| {
                    let view = self.view(&member.name).unwrap_or_default();
                    let present = Path::new(view.spec.local["path"].as_str().unwrap_or_default());
                    let path = local_path::generation_path(&root, present, generation);
                    Transfer {
                        volume: member.name.clone(),
                        path: path.display().to_string(),
                        backup,
                    }
                });
                Outcome::Prepared { node, transfers: transfers.collect() }
            }
            Err(why) if request.action == Action::RecoverIfLost => Outcome::Waiting(why),
            Err(why) => Outcome::Failed(why),
        };
        self.conclude(&facts, &Task::Prepare, outcome, api).await
    }

    /// Checks the request's preconditions, and returns the [`Transfer::backup`] of each volume of
    /// the group.
    async fn find_sources(
        &self,
        facts: &Facts,
        request: &Request,
        api: &Api,
    ) -> TaskResult<Vec<Option<Backup>>> {
        let volume = &facts.volume;
        if request.action == Action::RecoverIfLost {
            self.ensure_no_newer_files(volume).await?;
        }
        match request.action {
            Action::Move | Action::Recover => self.refuse_pinned_pods(facts, api).await?,
            Action::RecoverIfLost if facts.nodes.contains_key(volume.node()) => {
                self.ensure_lost(volume).await?;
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

        if request.action == Action::Move {
            return Ok(vec![None; facts.group.len()]);
        }
        self.find_backups(&facts.group, request).await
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
                    outcome = Err(Outcome::Waiting(format!(
                        "node {node} may have its newest files, and does not answer; if it is gone \
                         for good, use `{}` on a master",
                        advice::for_client!("node remove {}", node)
                    )));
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

    /// Succeeds only if the volume's node answers that it lacks the files, or the volume never had
    /// any.
    pub(crate) async fn ensure_lost(&self, volume: &Volume) -> TaskResult<()> {
        let Some(directory) = &volume.directory else { return Ok(()) };
        let node = &directory.node;
        match self.has_directory(node, volume, name_of(&directory.path)).await {
            Ok(false) => Ok(()),
            Ok(true) => Err(Outcome::FilesPresent),
            Err(error) => {
                logging::debug!(volume = volume.name, "{error}");
                Err(Outcome::Waiting(format!(
                    "node {node} does not answer; if it is gone for good, use `{}`",
                    advice::for_client!("volume recover --node {}", node)
                )))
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

    /// Chooses the target node. Returns its name, and the directory in which it keeps volumes.
    fn choose_node(&self, facts: &Facts, request: &Request) -> Result<(String, String), String> {
        let present = facts.volume.node();
        let stays = matches!(request.action, Action::Restore | Action::RecoverIfLost)
            && facts.nodes.contains_key(present);
        if stays {
            return Ok((present.to_owned(), self.root_of(present, &[])?));
        }

        let mut pods = self.pods_of(&facts.group);
        // A pod that is being deleted stands for its successor, until that exists.
        if pods.iter().any(|pod| !pod.meta.is_deleting()) {
            pods.retain(|pod| !pod.meta.is_deleting());
        }

        // The pods that the last attempt has evicted may not be back yet, so keep its choice.
        let last_attempt = if pods.is_empty() { facts.volume.answer() } else { None };
        let last_node = last_attempt.map(|status| &status.node);
        let last_node = last_node.filter(|node| self.root_of(node, &facts.group).is_ok());
        let nodes = match request.to.as_ref().or(last_node) {
            Some(node) if pods.is_empty() => {
                return Ok((node.clone(), self.root_of(node, &facts.group)?));
            }
            Some(node) => {
                self.root_of(node, &facts.group)?;
                vec![node.clone()]
            }
            None => {
                let names = self.nodes.keys().into_iter().map(|key| key.name);
                let is_usable = |name: &String| self.root_of(name, &facts.group).is_ok();
                names.filter(|name| name != present && is_usable(name)).collect()
            }
        };
        if nodes.is_empty() {
            return Err("no other node is ready and offers volumes of its class".to_owned());
        }

        // Among these candidates, the scheduler decides by the pods' constraints.
        let volumes = facts.group.iter().map(|member| member.name.clone()).collect();
        let relocation = Relocation { pods, volumes, nodes, assumed: self.assumed() };
        let place = request
            .to
            .as_ref()
            .map_or_else(|| "any other node".to_owned(), |to| format!("node {to}"));
        let node = self.relocator.choose_node(relocation);
        let node = node.map_err(|why| format!("it cannot go to {place}: {why}"))?;
        Ok((node.clone(), self.root_of(&node, &[])?))
    }

    /// The directory in which a node keeps volumes, or why the node cannot take `volumes`.
    fn root_of(&self, name: &str, volumes: &[Volume]) -> Result<String, String> {
        let node = self.nodes.get(&Key::cluster(name));
        let node = node.ok_or_else(|| format!("there is no node {name}"))?;
        if !is_ready(&node) {
            return Err(format!("node {name} is not ready"));
        }

        let views = volumes.iter().filter_map(|volume| self.view(&volume.name));
        let mut classes = views.filter_map(|view| self.classes.get(&Key::cluster(view.class())));
        if let Some(class) = classes.find(|class| !class.provisions_for(&node.meta.labels)) {
            return Err(format!("the class {} does not allow node {name}", class.meta.name));
        }

        let root = node.meta.annotation(ROOT_ANNOTATION).map(str::to_owned);
        root.ok_or_else(|| format!("node {name} offers no directory for volumes"))
    }

    /// Maps each pod's UID to the node that its volume is moving to or, for an unscheduled pod, is
    /// on.
    fn assumed(&self) -> BTreeMap<String, String> {
        let with_volume = |pod: Arc<Pod>| {
            let volume = self.volumes_of(&pod).pop().filter(|it| it.directory.is_some())?;
            Some((pod.meta.uid.clone(), volume.node().to_owned()))
        };
        let waiting = self.pods.list().into_iter().filter(|pod| pod.node.is_empty());
        let mut assumed = BTreeMap::from_iter(waiting.filter_map(with_volume));

        for status in self.active() {
            let pods = status.transfers.iter().flat_map(|transfer| self.users(&transfer.volume));
            assumed.extend(pods.map(|pod| (pod.meta.uid.clone(), status.node.clone())));
        }
        assumed
    }
}
