//! Begins an attempt: finds the backups, chooses the node, and names the new directories.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use crate::Mover;
use crate::copy::backup_failure;
use crate::facts::is_ready;
use crate::plan::{self, Facts, Outcome, Step, Task};
use api::Key;
use api::kinds::{JOB, REPLICA_SET, REPLICATION_CONTROLLER, STATEFUL_SET};
use controller_runtime::local_path::{self, ROOT_ANNOTATION};
use controller_runtime::view::Pod;
use controller_runtime::{Error, Next};
use master_runtime::Api;
use scheduler::relocate::Relocation;
use volume_backup::Repositories;
use volume_requests::{Action, Backup, LAST_BACKUP, Request, Transfer, Volume};

/// An outcome other than the one that the task is after.
pub(crate) type Attempt<T> = Result<T, Outcome>;

/// Masters with folders of their own take turns, so each has a backup of a slightly other time.
const SLACK_SECONDS: i64 = 120;

impl Mover {
    pub(crate) async fn prepare(&self, facts: &Facts, api: &Api) -> Result<Next, Error> {
        let request = facts.volume.request.clone().unwrap_or_default();
        let backups = match self.find_sources(facts, &request, api).await {
            Ok(backups) => backups,
            Err(outcome) => return self.conclude(facts, &Task::Prepare, outcome, api).await,
        };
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

    /// For each volume of the group its backup, or `None` for its present directory.
    async fn find_sources(
        &self,
        facts: &Facts,
        request: &Request,
        api: &Api,
    ) -> Attempt<Vec<Option<Backup>>> {
        let volume = &facts.volume;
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
        let repositories = self.repositories(request).await?;
        let mut backups = Vec::new();
        for member in &facts.group {
            // After a restore of the cluster, each volume has a version of its own.
            let own = member.request.as_ref().filter(|own| own.action == request.action);
            let own = own.filter(|own| own.action == Action::RecoverIfLost).unwrap_or(request);
            backups.push(Some(self.find_backup(&repositories, member, own).await?));
        }
        Ok(backups)
    }

    /// Asks the node. Only its answer shows that a directory is missing.
    pub(crate) async fn ensure_lost(&self, volume: &Volume) -> Attempt<()> {
        let Some(directory) = &volume.directory else { return Ok(()) };
        let node = &directory.node;
        match self.directories.exists(node, crate::copy::name_of(&directory.path)).await {
            Ok(false) => Ok(()),
            Ok(true) => Err(Outcome::FilesPresent),
            Err(error) => {
                logging::debug!(volume = volume.name, "{error}");
                Err(Outcome::Waiting(format!(
                    "node {node} does not answer; if it is gone for good, use `orchestrator volume \
                     recover --node {node}`"
                )))
            }
        }
    }

    pub(crate) async fn repositories(&self, request: &Request) -> Attempt<Repositories> {
        let Some(place) = &self.backups else {
            let master = self.context.identity().unwrap_or_default();
            let why = format!("volume backups are off on master {master}");
            let is_patient = request.action == Action::RecoverIfLost;
            return Err(if is_patient { Outcome::Waiting(why) } else { Outcome::Failed(why) });
        };
        place.open(self.context.registry.store()).await.map_err(|error| backup_failure(&error))
    }

    async fn find_backup(
        &self,
        repositories: &Repositories,
        volume: &Volume,
        request: &Request,
    ) -> Attempt<Backup> {
        let view = self.view(&volume.name).unwrap_or_default();
        let mut claim = view.claim().unwrap_or_else(|| Key::cluster(&volume.name));
        let mut present = Some(volume.name.clone());
        if let Some(name) = &request.claim {
            claim.name.clone_from(name);
            present = self.claims.get(&claim).map(|claim| claim.spec.volume_name.clone());
            present = present.filter(|name| !name.is_empty());
        }
        let failed = |error: anyhow::Error| backup_failure(&error);
        let shown = view.meta.annotation(LAST_BACKUP).and_then(api::time::parse);
        let all = versions(repositories, Vec::from_iter(present), request).await.map_err(failed)?;
        let mut found = select(all, request, shown);
        // An earlier claim of this name had another volume.
        if found.is_err() && request.action == Action::Restore {
            let namespace = claim.namespace.as_deref().unwrap_or_default();
            let names = repositories.of_claim(namespace, &claim.name).await.map_err(failed)?;
            let all = versions(repositories, names, request).await.map_err(failed)?;
            found = select(all, request, shown);
        }
        let (time, version, repository) = found.map_err(|why| {
            let master = self.context.identity().unwrap_or_default();
            let is_own =
                view.claim().as_ref() == Some(&claim) && volume.request.as_ref() == Some(request);
            let of = if is_own { String::new() } else { format!(" for claim {claim}") };
            Outcome::Failed(format!("master {master} finds {why}{of}"))
        })?;
        Ok(Backup { volume: repository, version, time: api::time::seconds(time) })
    }

    /// Refuses pods whose controller would make them again on the same node.
    async fn refuse_pinned_pods(&self, facts: &Facts, api: &Api) -> Attempt<()> {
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
                let (kind, name) = (&owner.kind, &owner.name);
                return Err(Outcome::Failed(format!(
                    "{kind} {name} puts its pods on node {} by spec.nodeName",
                    facts.volume.node()
                )));
            }
        }
        Ok(())
    }

    /// The node, and the directory in which it keeps volumes.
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
        // The pods that the last attempt has evicted may not be back yet.
        let last = facts.volume.answer().map(|status| &status.node).filter(|_| pods.is_empty());
        let last = last.filter(|node| self.root_of(node, &facts.group).is_ok());
        let nodes = match request.to.as_ref().or(last) {
            Some(node) if pods.is_empty() => {
                return Ok((node.clone(), self.root_of(node, &facts.group)?));
            }
            Some(node) => self.root_of(node, &facts.group).map(|_| vec![node.clone()])?,
            None => {
                let names = self.nodes.keys().into_iter().map(|key| key.name);
                let is_usable = |name: &String| self.root_of(name, &facts.group).is_ok();
                names.filter(|name| name != present && is_usable(name)).collect()
            }
        };
        if nodes.is_empty() {
            return Err("no other node is ready and offers volumes of its class".to_owned());
        }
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

    /// Where a node keeps volumes, if it can take these.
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

    /// The nodes to which their volumes are about to take pods, by the uids of these.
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

/// The time and the id of a version, and the volume that it is of.
type Version = (Timestamp, String, String);

/// A version that is damaged might be the one that a time means, so only an id gets past it.
async fn versions(
    repositories: &Repositories,
    volumes: Vec<String>,
    request: &Request,
) -> anyhow::Result<Vec<Version>> {
    let mut all = Vec::new();
    for name in volumes {
        let Some(repository) = repositories.open(&name).await? else { continue };
        let (versions, mut damaged) = repository.readable_versions().await?;
        let is_readable = |prefix: &String| versions.iter().any(|it| it.id.starts_with(prefix));
        if let Some(damage) = damaged.pop().filter(|_| !request.version.iter().any(is_readable)) {
            return Err(damage.into());
        }
        all.extend(versions.into_iter().map(|it| (it.time, it.id, name.clone())));
    }
    Ok(all)
}

/// The version that a request means. `shown` is the time of the volume's last backup.
fn select(
    mut all: Vec<Version>,
    request: &Request,
    shown: Option<Timestamp>,
) -> Result<Version, String> {
    all.sort();
    match (&request.version, request.at) {
        (Some(prefix), _) => {
            all.retain(|(_, id, _)| id.starts_with(prefix));
            match all.len() {
                0 | 1 => all.pop().ok_or_else(|| format!("no backup {prefix}")),
                count => Err(format!("{count} backups whose ids begin with {prefix}")),
            }
        }
        (None, Some(at)) => {
            let found = all.into_iter().rfind(|(time, ..)| *time <= at);
            found.ok_or_else(|| format!("no backup at or before {at:.0}"))
        }
        (None, None) => match (all.pop(), shown) {
            (None, _) => Err("no backup".to_owned()),
            // More would be lost than the user was shown.
            (Some((time, ..)), Some(shown))
                if time.as_second() + SLACK_SECONDS < shown.as_second() =>
            {
                Err(format!(
                    "a backup of {time:.0}, but not the last one of {shown:.0}; --at chooses an older one"
                ))
            }
            (Some(newest), _) => Ok(newest),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_chosen_by_id_or_time_and_never_older_than_was_shown() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        let chosen = |version: Option<&str>, before: Option<i64>, shown: Option<i64>| {
            let all = [(20, "ab2"), (10, "ab1"), (30, "cd")];
            let all = all.map(|(second, id)| (at(second), id.to_owned(), "v".to_owned()));
            let version = version.map(str::to_owned);
            let request = Request { version, at: before.map(at), ..Request::default() };
            select(all.into(), &request, shown.map(at)).map(|(_, id, _)| id).ok()
        };
        assert_eq!(chosen(None, None, Some(30)).as_deref(), Some("cd"));
        assert_eq!(chosen(None, None, Some(31 + SLACK_SECONDS)), None);
        assert_eq!(chosen(None, Some(20), Some(999)).as_deref(), Some("ab2"));
        assert_eq!(chosen(None, Some(9), None), None);
        assert_eq!(chosen(Some("c"), Some(9), None).as_deref(), Some("cd"));
        assert_eq!(chosen(Some("ab"), None, None), None);
        assert_eq!(chosen(Some("e"), Some(30), None), None);
    }
}
