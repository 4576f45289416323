//! Finds in the catalog the version that a request means for each volume, and the other volumes that
//! come back with it.

use std::collections::BTreeSet;
use std::time::Duration;

use api::kinds::PERSISTENT_VOLUME_CLAIM;
use api::volume_requests::{
    self, Action, BACKUP_ENABLED, Backup, LAST_BACKUP, Request, Status, Volume,
};
use api::{Key, Object};
use backup_state::catalog::{self, Entry, Files, Version};
use registry::Subresource;

use crate::backup::Sources;
use crate::backup::volume::former_volume;
use crate::mover::choose::{self, Wanted};
use crate::mover::copy::{backup_failure, name_of};
use crate::mover::facts::is_ready;
use crate::mover::plan::{self, Outcome};
use crate::mover::prepare::TaskResult;
use crate::mover::{COMPONENT, Mover};

/// The time limit for recording a restore in the catalog, during which the pods are down.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);

impl Mover {
    /// Waits until this master has read the cluster's backup settings.
    pub(crate) async fn sources(&self) -> TaskResult<Sources> {
        let mut sources = self.backups.clone();
        let sources = sources.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        sources.ok_or_else(|| Outcome::Interrupted("the master is stopping".to_owned()))
    }

    /// The places that a request reads.
    pub(crate) async fn sources_of(&self, request: &Request) -> TaskResult<Sources> {
        let sources = self.sources().await?;
        sources.at(request.location.as_deref()).await.map_err(|error| unreadable(&error, request))
    }

    /// The places that a request reads, and the versions that they list.
    async fn catalog_of(&self, request: &Request) -> TaskResult<(Sources, Vec<Entry>)> {
        let sources = self.sources_of(request).await?;
        let entries = sources.entries().await.map_err(|error| unreadable(&error, request))?;
        Ok((sources, entries))
    }

    /// The present volumes of the claims that were saved together with the version that `request`
    /// means for `volume`, and still belong with it: its pods use them, or no pod uses either. So a
    /// Job that once mounted another claim beside it does not take that claim back too.
    pub(crate) async fn fellows(
        &self,
        volume: &Volume,
        request: &Request,
    ) -> TaskResult<Vec<String>> {
        let wanted = self.wanted(volume, request);
        // A move and a `RecoverIfLost` go by their pods alone.
        if !matches!(request.action, Action::Restore | Action::Recover) || wanted.is_copy {
            return Ok(Vec::new());
        }
        let (_, entries) = self.catalog_of(request).await?;
        let Ok((_, files)) = choose::version(&entries, &wanted, request) else {
            return Ok(Vec::new());
        };

        let of_workload = self.volumes_of_workload(&volume.name);
        let mut fellows = Vec::new();
        for (_, saved) in choose::set_of(&entries, files) {
            let key = saved.claim.as_ref().and_then(|claim| claim.split_once('/'));
            let claim =
                key.and_then(|(space, name)| self.claims.get(&Key::namespaced(space, name)));
            fellows.extend(claim.map(|claim| claim.spec.volume_name.clone()));
        }

        let is_unused = |name: &str| self.users(name).is_empty();
        fellows.retain(|name| *name != volume.name);
        fellows.retain(|name| {
            of_workload.contains(name) || (is_unused(name) && is_unused(&volume.name))
        });
        Ok(fellows)
    }

    /// `group`, with the volumes that a restore of `volume` brings along, sorted by name. A volume
    /// with files takes its `fellows` on the same node. A new one takes the new ones among its
    /// fellows and among its pods' volumes, unless they wait for another backup.
    pub(crate) fn group_with(
        &self,
        group: &[Volume],
        volume: &Volume,
        fellows: &[String],
    ) -> Vec<Volume> {
        let mut group = group.to_vec();
        let Some(request) = volume.open_request().filter(|it| it.action == Action::Restore) else {
            return group;
        };

        let is_new = volume.directory.is_none();
        let mut names: BTreeSet<_> = fellows.iter().cloned().collect();
        if is_new && !self.wanted(volume, request).is_copy {
            names.extend(self.volumes_of_workload(&volume.name));
        }
        for other in names.iter().filter_map(|name| self.volume(name)) {
            let is_free =
                other.open_request().is_none_or(|own| self.is_alike(&other, own, request));
            let is_listed = group.iter().any(|member| member.name == other.name);
            if other.node() == volume.node() && (is_free || !is_new) && !is_listed {
                group.push(other);
            }
        }
        group.sort_by(|one, other| one.name.cmp(&other.name));
        group
    }

    /// Whether `own`, the request of `volume`, asks for the same moment of its own claim as `request`.
    fn is_alike(&self, volume: &Volume, own: &Request, request: &Request) -> bool {
        plan::is_same_restore(own, request) && !self.wanted(volume, own).is_copy
    }

    /// For a new or lost volume, the ready node that one of its `fellows` has or is going to.
    pub(crate) fn node_of_fellows(&self, volume: &Volume, fellows: &[String]) -> Option<String> {
        if volume.directory.is_some() && !volume.is_recovering() {
            return None;
        }

        let active = self.active();
        let node_of = |name: &String| {
            let attempt = active.iter().find(|it| it.transfers.iter().any(|it| it.volume == *name));
            match attempt {
                Some(status) => Some(status.node.clone()),
                None => Some(self.volume(name)?.directory?.node),
            }
        };
        let is_usable = |node: &String| {
            node != volume.node()
                && self.nodes.get(&Key::cluster(node)).is_some_and(|it| is_ready(&it))
        };
        fellows.iter().filter_map(node_of).find(is_usable)
    }

    /// A volume, the other volumes of its pods, and so on from pod to pod.
    fn volumes_of_workload(&self, volume: &str) -> BTreeSet<String> {
        let beside = |name: &str| {
            let pods = self.users(name);
            pods.iter().flat_map(|pod| self.volumes_of(pod)).map(|other| other.name).collect()
        };
        volume_requests::group([volume.to_owned()], &beside)
    }

    /// The backup for each volume of `group`; `None` for one that starts empty.
    pub(crate) async fn find_backups(
        &self,
        group: &[Volume],
        request: &Request,
    ) -> TaskResult<Vec<Option<Backup>>> {
        let (sources, entries) = self.catalog_of(request).await?;
        let chosen = match self.choose_all(&entries, group, request) {
            Err(_) if entries.is_empty() && sources.backups.is_none() => {
                let why = "volume backups are off; `up --backup-url` names their place".to_owned();
                let is_cluster_restore = request.action == Action::RecoverIfLost;
                return Err(if is_cluster_restore {
                    Outcome::Waiting(why)
                } else {
                    Outcome::Failed(why)
                });
            }
            chosen => chosen.map_err(Outcome::Failed)?,
        };

        let mut backups = Vec::new();
        for (member, version) in group.iter().zip(chosen) {
            let Some((entry, files)) = version else {
                backups.push(None);
                continue;
            };
            let found = sources.find(&files.repository, &files.id).await;
            found.map_err(|error| unreadable(&error, request))?;
            if member.directory.is_none() {
                self.relabel(member, &entries, files).await?;
            }
            backups.push(Some(Backup {
                volume: files.repository.clone(),
                version: files.id.clone(),
                time: api::time::seconds(entry.time),
            }));
        }
        Ok(backups)
    }

    /// The version for each volume of `group`.
    fn choose_all<'a>(
        &self,
        entries: &'a [Entry],
        group: &[Volume],
        request: &Request,
    ) -> Result<Vec<Option<Version<'a>>>, String> {
        // A restore is made for one claim. The others get their part of its set.
        let is_asked = |it: &&Volume| it.request.as_ref().is_some_and(|own| own.id == request.id);
        let asked =
            if request.action == Action::Restore { group.iter().find(is_asked) } else { None };
        let mut set = Vec::new();
        if let Some(asked) = asked
            && let Some((_, files)) = self.choose_one(entries, asked, request)?
        {
            set = choose::set_of(entries, files);
        }

        let for_others = Request { claim: None, version: None, ..request.clone() };
        let choose = |member: &Volume| match (request.action, &member.request) {
            // After a cluster restore each volume has a request, and so a version, of its own.
            (Action::RecoverIfLost, Some(own)) if own.action == request.action => {
                self.choose_one(entries, member, own)
            }
            _ if asked.is_some_and(|asked| asked.name != member.name) => {
                let wanted = self.wanted(member, &for_others);
                match set.iter().find(|(_, files)| wanted.includes(files)) {
                    Some(version) => Ok(Some(*version)),
                    None => self.choose_one(entries, member, &for_others),
                }
            }
            _ => self.choose_one(entries, member, request),
        };
        group.iter().map(choose).collect()
    }

    /// The version that `request` means for one volume. `None` if the volume is to start empty,
    /// because it is recovered and its claim has opted out of backups.
    fn choose_one<'a>(
        &self,
        entries: &'a [Entry],
        volume: &Volume,
        request: &Request,
    ) -> Result<Option<Version<'a>>, String> {
        let wanted = self.wanted(volume, request);
        let why = match choose::version(entries, &wanted, request) {
            Ok(version) => return Ok(Some(version)),
            Err(_) if self.may_start_empty(volume, request) => return Ok(None),
            Err(why) => why,
        };

        let master = self.context.identity().unwrap_or_default();
        let claim = self.claim_to_read(volume, request);
        let namespace = claim.namespace.as_deref().unwrap_or("NAMESPACE");
        let mut text = format!("master {master} finds {why} for claim {claim}");
        let has_versions = catalog::versions(entries).any(|(_, files)| wanted.includes(files));
        let title = Some(claim.to_string());
        if has_versions || catalog::versions(entries).any(|(_, files)| files.claim == title) {
            text += &format!(
                "; `{}` on a master lists the times that `{}` can go back to",
                advice::for_client!("volume backups {} -n {}", claim.name, namespace),
                advice::for_client!("rewind pvc/NAME -n {} --to TIME", namespace)
            );
        }
        if !has_versions && request.action != Action::Restore {
            text += "; to start it empty, delete it and its pod";
            // On a node that is there, the pod's other claims do not fail with this one.
            if !self.nodes.get(&Key::cluster(volume.node())).is_some_and(|it| is_ready(&it)) {
                text += &format!(
                    ", and then run `{}` on a master for any other claim of that pod",
                    advice::for_client!("node remove {}", volume.node())
                );
            }
        }
        Err(text)
    }

    /// The claim whose backups a request reads for a volume.
    fn claim_to_read(&self, volume: &Volume, request: &Request) -> Key {
        let own = self.view(&volume.name).and_then(|view| view.claim());
        let mut claim = own.unwrap_or_else(|| Key::cluster(&volume.name));
        if let Some(name) = &request.claim {
            claim.name.clone_from(name);
        }
        claim
    }

    fn may_start_empty(&self, volume: &Volume, request: &Request) -> bool {
        let claim = self.claims.get(&self.claim_to_read(volume, request));
        request.action != Action::Restore
            && claim.is_some_and(|it| it.meta.annotation(BACKUP_ENABLED) == Some("false"))
    }

    fn wanted(&self, volume: &Volume, request: &Request) -> Wanted {
        let view = self.view(&volume.name).unwrap_or_default();
        let claim = self.claim_to_read(volume, request);
        let is_copy = view.claim().is_some_and(|own| own != claim);
        let present = if is_copy {
            self.claims.get(&claim).map(|it| it.spec.volume_name.clone()).unwrap_or_default()
        } else {
            volume.name.clone()
        };

        let source = self.view(&present).unwrap_or_default();
        let former = former_volume(&source, self.claims.get(&claim).as_deref());

        // The annotation tells of the cluster's own location.
        let shown =
            if request.location.is_none() { view.meta.annotation(LAST_BACKUP) } else { None };
        Wanted {
            volume: present,
            created: source.meta.created.unwrap_or_default(),
            former,
            // An earlier claim of this name may be another team's, so only a user can ask for it.
            claim: (request.action == Action::Restore).then(|| claim.to_string()),
            shown: shown.and_then(api::time::parse),
            is_copy,
        }
    }

    /// Gives a new claim that has no labels and annotations of its own those of the claim whose name
    /// and files it takes. Helm, for one, refuses a claim without them.
    async fn relabel(&self, volume: &Volume, entries: &[Entry], files: &Files) -> TaskResult<()> {
        let Some(claim) = self.claim_of(&volume.name) else { return Ok(()) };
        let Some(former) = choose::claim_object(entries, files) else { return Ok(()) };
        let key = claim.meta.key();
        let is_bare = claim.meta.labels.is_empty()
            && claim.meta.annotations.keys().all(|name| choose::is_of_binding(name));
        if !is_bare || files.claim != Some(key.to_string()) {
            return Ok(());
        }

        let metadata = &former["metadata"];
        let change = |object: &mut Object| {
            if metadata["labels"].is_object() {
                object.set("/metadata/labels", metadata["labels"].clone());
            }
            let annotations = metadata["annotations"].as_object().into_iter().flatten();
            for (name, value) in annotations.filter(|(name, _)| !choose::is_of_binding(name)) {
                object.set_annotation(name, value.as_str().unwrap_or_default());
            }
            Ok(())
        };
        let api = self.context.api(COMPONENT);
        match api.modify(&PERSISTENT_VOLUME_CLAIM, &key, Subresource::Main, change).await {
            Ok(_) => Ok(()),
            Err(error) => Err(Outcome::Interrupted(format!("cannot label claim {key}: {error}"))),
        }
    }

    /// Makes the restored versions the newest of their volumes, as one set. A place that cannot be
    /// written stops no restore: `status` shows the volume until its next backup, which is due at once.
    pub(crate) async fn record_restores(&self, status: &Status) {
        let Ok(sources) = self.sources().await else { return };
        let restored: Vec<_> =
            status.transfers.iter().filter_map(|it| Some((it, it.backup.as_ref()?))).collect();
        let Ok(set) = catalog::token() else { return };

        for (transfer, backup) in &restored {
            let record = sources.record_restore(Files {
                volume: transfer.volume.clone(),
                claim: self.view(&transfer.volume).and_then(|it| Some(it.claim()?.to_string())),
                id: backup.version.clone(),
                source: name_of(&transfer.path).to_owned(),
                set: Some(set.clone()),
                set_size: restored.len().try_into().unwrap_or(u32::MAX),
                ..Files::default()
            });
            if let Err(error) = async { tokio::time::timeout(RECORD_TIMEOUT, record).await? }.await
            {
                // The set can no longer become whole.
                logging::warn!(volume = transfer.volume, "cannot record a restore: {error:#}");
                return;
            }
        }
    }
}

/// After a restore of the cluster, the operator may yet bring a place or a passphrase.
fn unreadable(error: &anyhow::Error, request: &Request) -> Outcome {
    if request.action == Action::RecoverIfLost {
        return Outcome::Waiting(format!("{error:#}"));
    }
    backup_failure(error)
}
