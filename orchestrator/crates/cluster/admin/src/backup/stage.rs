//! Prepares the new entries of a data directory from a [`Source`], beside the present ones.
//!
//! The new store is built, started once and inspected. It has one member and a new cluster id,
//! which keeps the former members out. Of the old machine's record only the address ranges are
//! taken: certificates follow this machine's names at the next start.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;

use api::kinds::CONFIG_MAP;
use api::{Key, x509};
use backup_state::archive;
use backup_state::restored::Restored;
use backup_state::settings::Values;
use flags::snapshots::Settings;
use host::data_dir::{PKI, STORE};
use host::footprint::Footprint;
use host::node_name;
use host::record::{NodeTrace, Record};
use host::swap::{self, Staging, ensure_replaceable};
use join::{Membership, Role};
use kubelet::RunningPods;
use pki::machine::Fingerprint;
use store::backup::Point;
use store::image::{self, Image};
use store_client::{Range, Store};

use crate::backup::changes::{self, Wanted};
use crate::backup::contents::{self, NODE_NAME};
use crate::backup::inherit::{Cutoff, inherit};
use crate::backup::lost;
use crate::backup::restored_volumes::Volumes;
use crate::backup::settings::{self, Setting};
use crate::backup::source::{Folder, Snapshot, Source};
use crate::backup::whole::{self, Chosen};
use crate::backup::wireguard;
use crate::datastore::maintenance;
use crate::datastore::member_file::{MemberFile, MemberState};
use crate::datastore::secrets_encrypt::{self, key_file};

/// The least that a restore raises the revision by: a week of writes at 1500 a second.
const BUMP_MIN: i64 = 1_000_000_000;

const OTHER_MACHINES: &str = "If no master is at its former address, start each other machine once \
    with `--join https://HOST:6443` and no token; its pods keep running. A machine that joined after \
    the snapshot must join again.";

pub(crate) fn other_masters_note() -> String {
    format!(
        "Do not repeat this on the other masters: there, stop `up`, run `{}` and start it again. \
         Retire those that are lost with `{}`.",
        advice::on_machine!("MASTER", "node rejoin"),
        advice::command!("node remove NAME")
    )
}

fn rotated_since_note() -> String {
    format!(
        "The keys were rotated after the snapshot, and the new ones stay. The snapshot brings \
         back its machines and tokens: remove the machines that you had removed, and run `{}`.",
        advice::command!("certificate rotate-ca")
    )
}

/// Where a restore goes, and what it may assume.
pub(crate) struct Destination<'a> {
    /// The data directory.
    pub(crate) dir: &'a Path,
    pub(crate) settings: &'a Settings,
    /// The backup settings that replace those of the source.
    pub(crate) backup_settings: Values,
    pub(crate) allow_unreadable_secrets: bool,
    pub(crate) machines: Machines<'a>,
}

/// What has become of the cluster's machines.
#[derive(Clone, Copy)]
pub(crate) enum Machines<'a> {
    MayReturn,
    /// This machine, with this `--node-name`, replaces them all.
    Lost {
        node_name: Option<&'a str>,
    },
}

/// What is staged, and what is left to do after the swap.
pub(crate) struct Staged {
    /// The restored moment in words, such as "the cluster of n1 as of …".
    pub(crate) moment: String,
    pub(crate) notes: Vec<String>,
    pub(crate) settings: Vec<Setting>,
    pub(crate) volumes: Volumes,
    /// A line for each volume whose newest backup cannot be restored.
    pub(crate) passed_over: Vec<String>,
    /// The restored cluster's backup settings.
    pub(crate) backup_settings: Values,
}

/// The moment that the new store holds.
struct Built {
    revision: i64,
    /// The time of that revision; `None` for a file of `etcdctl`.
    time: Option<Timestamp>,
    is_from_changes: bool,
}

/// One restore under way.
struct Stage<'a> {
    to: &'a Destination<'a>,
    /// The folder of the new entries.
    new: PathBuf,
    /// Where the snapshot is unpacked.
    scratch: PathBuf,
    snapshot: &'a mut Snapshot,
    /// The source's folder, if the store comes from its changes.
    with_changes: Option<&'a Folder>,
    /// The moment that is restored, if it is known.
    time: Option<Timestamp>,
}

impl Destination<'_> {
    /// Builds the restored store and files in `staging`. The data directory stays as it is.
    pub(crate) async fn stage(
        &self,
        source: &mut Source,
        staging: &Staging,
    ) -> anyhow::Result<Staged> {
        let is_archive = source.snapshot.manifest.is_some();
        ensure_replaceable(self.dir, if is_archive { &[STORE, PKI] } else { &[STORE] })?;

        let Built { revision, time, is_from_changes } = self.build_store(source, staging).await?;
        let moment = time.unwrap_or_else(Timestamp::now);
        let cutoff = match &source.snapshot.manifest {
            _ if source.is_newest => Cutoff::Newest,
            Some(manifest) if !is_from_changes => {
                Cutoff::At { revision, time: moment, named: manifest.volumes.clone() }
            }
            _ => Cutoff::At { revision, time: moment, named: BTreeMap::new() },
        };

        let inspected = maintenance::with_stopped_store(staging.dir().join(STORE), async |store| {
            let mut stage = Stage {
                to: self,
                new: staging.dir(),
                scratch: staging.scratch(),
                snapshot: &mut source.snapshot,
                with_changes: is_from_changes.then_some(&source.folder),
                time,
            };
            let notes = Box::pin(stage.complete(store)).await?;

            let entries = Box::pin(inherit(store, source, &self.backup_settings)).await?;
            let listed = entries.as_deref().unwrap_or_default();
            let Chosen { versions, passed_over, incomplete } =
                Box::pin(whole::choose(store, &source.volumes, &cutoff, listed)).await?;
            let volumes = Volumes::record(
                Restored { moment, versions },
                entries,
                incomplete,
                store,
                &source.volumes,
                self.dir,
            );
            let volumes = Box::pin(volumes).await?;
            Ok((notes, volumes, passed_over, backup_state::settings::read(store).await?.0))
        });
        let (mut notes, volumes, passed_over, backup_settings) = Box::pin(inspected).await?;

        if source.timelines.catalogs.len() > 1 {
            notes.extend(
                source.catalog.iter().map(|name| format!("Its source is timeline {name}.")),
            );
        }
        notes.extend(volumes.notes(matches!(self.machines, Machines::Lost { .. })).await);
        notes.extend(passed_over.iter().map(|text| format!("warning: {text}")));

        let (moment, settings) = match (&source.snapshot.manifest, time) {
            (Some(manifest), Some(time)) => (
                format!("the cluster of {} as of {time} (revision {revision})", manifest.node),
                settings::read(&staging.scratch(), self.settings)?,
            ),
            _ => (format!("the store at revision {revision}"), Vec::new()),
        };
        Ok(Staged { moment, notes, settings, volumes, passed_over, backup_settings })
    }

    /// Unpacks the snapshot, and makes the new store from it or from the changes.
    async fn build_store(&self, source: &mut Source, staging: &Staging) -> anyhow::Result<Built> {
        let new = staging.dir();
        source.snapshot.unpack(&staging.scratch())?;
        let image = staging.scratch().join(archive::STORE);
        let revision = revision_of(&image)?;
        let time = source.snapshot.manifest.as_ref().map(archive::Manifest::created);

        // Watchers may have seen every revision in the folder.
        let timelines = &source.timelines.changes;
        let seen =
            changes::ends(timelines, None).iter().map(|end| end.revision).fold(revision, i64::max);

        // A catalog proves that snapshot and changes are of one cluster, so no clock has to.
        let is_snapshot_newest = |wanted: &Wanted| match (&source.catalog, &wanted.timeline) {
            (Some(_), own) => is_after_all(
                revision,
                Some(Timestamp::MAX),
                &changes::ends(timelines, own.as_ref()),
            ),
            (None, None) => is_after_all(revision, time, &changes::ends(timelines, None)),
            (None, Some(_)) => false,
        };
        let Some(wanted) =
            source.changes.as_ref().filter(|it| !source.is_newest || !is_snapshot_newest(it))
        else {
            import(&image, &new, self.dir, seen)?;
            return Ok(Built { revision, time, is_from_changes: false });
        };

        fs::remove_file(&image)?;
        let token = cluster_token();
        let revision_min = raised(seen, Timestamp::now());
        let place = &source.folder.place;
        let point = changes::restore(place, wanted, &new.join(STORE), &token, revision_min).await?;
        make_only_master(&new, self.dir)?;
        Ok(Built { revision: point.revision, time: Some(point.time), is_from_changes: true })
    }
}

/// Whether a snapshot with this revision and time is newer than all changes, as after the
/// continuous backup was turned off.
fn is_after_all(revision: i64, time: Option<Timestamp>, ends: &[Point]) -> bool {
    !ends.is_empty() && ends.iter().all(|end| revision > end.revision && time >= Some(end.time))
}

impl Stage<'_> {
    /// Adds the other files to the new store, and checks that they fit. Returns notes for the user.
    async fn complete(&mut self, store: &Store) -> anyhow::Result<Vec<String>> {
        let namespaces = Range { count_only: true, ..Range::prefix(registry::key::NAMESPACES) };
        ensure!(store.range(&namespaces).await?.count > 0, "its store holds no cluster");
        if let Some(folder) = self.with_changes {
            self.find_own_snapshot(store, folder).await?;
        }

        let new = self.new.as_path();
        let dir = self.to.dir;
        let mut notes = Vec::new();
        let mut keys_in = dir;
        if let Some(manifest) = &self.snapshot.manifest {
            stage_data(&self.scratch.join(contents::DATA), new, dir, &manifest.node).await?;
            notes = spare_user_folders(new, dir)?;
            if pki::rotation::keep_newer(&dir.join(PKI), &new.join(PKI))? {
                notes.push(rotated_since_note());
            }
            keys_in = new;
        }
        self.ensure_secrets_readable(store, keys_in).await?;
        notes.extend(Box::pin(wireguard::keep(store, new, dir)).await?);

        notes.extend(match self.to.machines {
            Machines::MayReturn => Box::pin(machines(store, new, dir)).await?,
            Machines::Lost { node_name } => {
                vec![Box::pin(lost::give_up_machines(store, new, node_name)).await?]
            }
        });
        Ok(notes)
    }

    /// Goes back through the snapshots until one has the keys of the cluster in `store`. Newer ones
    /// may be of another, as when a new machine was started without a restore.
    async fn find_own_snapshot(&mut self, store: &Store, folder: &Folder) -> anyhow::Result<()> {
        let authorities = authorities(store).await?;
        let mut older = folder.snapshots.iter().rev().skip(1);
        loop {
            let unpacked = self.scratch.join(contents::DATA);
            let own = join::authority(&unpacked)?;
            let is_own =
                |ca: &Fingerprint| own.as_ref() == Some(ca) || join::was_authority(&unpacked, ca);
            if authorities.is_empty() || authorities.iter().any(is_own) {
                return Ok(());
            }

            let Some(listed) = older.next() else {
                let url = folder.place.url();
                bail!("no snapshot in {url} has the keys of the cluster whose changes are there");
            };
            let opened = folder.open(&listed.name).await;
            *self.snapshot = opened.with_context(|| format!("cannot use {}", listed.location))?;
            fs::remove_dir_all(&self.scratch)?;
            self.snapshot.unpack(&self.scratch)?;
        }
    }

    /// Fails if the keys in `keys_in` do not decrypt every Secret, unless the user allows that.
    ///
    /// The newest key file lacks the keys that were retired since the moment. Those are added from
    /// the snapshots nearest to it, and from the cluster that is replaced.
    async fn ensure_secrets_readable(&self, store: &Store, keys_in: &Path) -> anyhow::Result<()> {
        let unreadable =
            async || anyhow::Ok(secrets_encrypt::census(store, keys_in).await?.first_error);
        let mut error = unreadable().await?;
        if let (Some(folder), Some(time), Some(_)) = (self.with_changes, self.time, &error) {
            // A damaged file there is a reason to restore, and no obstacle.
            if let Ok(present) = key_file(self.to.dir).load() {
                key_file(keys_in).add_missing(&present)?;
            }

            let mut nearest = Vec::from_iter(&folder.snapshots);
            nearest.sort_by_key(|snapshot| snapshot.created.duration_since(time).abs());
            for listed in nearest {
                error = unreadable().await?;
                if error.is_none() {
                    break;
                }
                let added = self.add_keys_of(folder, &listed.name).await;
                added.with_context(|| format!("cannot use {}", listed.location))?;
            }
            error = unreadable().await?;
        }

        if self.to.allow_unreadable_secrets {
            return Ok(());
        }
        match (error, self.to.machines) {
            (None, _) => Ok(()),
            (Some(error), Machines::MayReturn) => {
                bail!("{error:#}; --allow-unreadable-secrets restores the rest")
            }
            (Some(error), Machines::Lost { .. }) => {
                bail!("{error:#}; restore a moment before that key was made, with --restore-to")
            }
        }
    }

    async fn add_keys_of(&self, folder: &Folder, name: &str) -> anyhow::Result<()> {
        let unpacked = self.scratch.join("other");
        folder.open(name).await?.unpack(&unpacked)?;
        let keys = key_file(&unpacked.join(contents::DATA)).load()?;
        fs::remove_dir_all(unpacked)?;
        key_file(&self.new).add_missing(&keys)
    }
}

/// The CAs that the cluster in `store` has published for its pods; none in its first moments.
async fn authorities(store: &Store) -> anyhow::Result<Vec<Fingerprint>> {
    let published = Key::namespaced("kube-system", "kube-root-ca.crt");
    let entry = store.get(registry::key::object(&CONFIG_MAP, &published)).await?;
    let Some(entry) = entry else { return Ok(Vec::new()) };

    let bundle = registry::codec::decode(&entry)?;
    let blocks = x509::blocks(bundle.text("/data/ca.crt").unwrap_or_default().as_bytes());
    let certificates = blocks.unwrap_or_default().into_iter();
    let certificates = certificates.map(|block| x509::to_pem(x509::CERTIFICATE, &block.contents));
    Ok(certificates.filter_map(|pem| Fingerprint::of_pem(&pem)).collect())
}

/// Moves the snapshot's part of a data directory to `new`, with a record for this machine.
async fn stage_data(unpacked: &Path, new: &Path, dir: &Path, node: &str) -> anyhow::Result<()> {
    ensure!(unpacked.join(PKI).is_dir(), "it holds no keys");
    for name in contents::OF_DATA_DIR.into_iter().filter(|name| unpacked.join(name).exists()) {
        fs::rename(unpacked.join(name), new.join(name))?;
    }

    if let Some(saved) = Record::read(new)? {
        // Earlier releases have no such file.
        if saved.node.is_some() && !new.join(NODE_NAME).exists() {
            node_name::record(new, node)?;
        }

        let ranges = saved.ranges();
        // `down` finds what an earlier cluster left on this machine by the rest of its record.
        let here = Record::read(dir).ok().flatten().unwrap_or_default();
        ensure!(
            ranges.keeps(here.ranges()) || !has_pods(dir, &here).await?,
            "pods of a cluster with other address ranges are here; run `{}` first",
            advice::command!("down")
        );

        let node = here.node.map(|node| NodeTrace {
            cluster_cidr: ranges.cluster,
            service_cidr: ranges.service,
            ..node
        });
        Record { ranges: Some(ranges), node, ..here }.write(new)?;
    }
    Ok(())
}

/// Whether pods of this data directory hold addresses. Their folders do not prove it, because `down`
/// leaves their logs there.
async fn has_pods(dir: &Path, record: &Record) -> anyhow::Result<bool> {
    if !fs::read_dir(dir.join("pods")).is_ok_and(|mut pods| pods.next().is_some()) {
        return Ok(false);
    }

    let footprint = Footprint::of(dir, record.node.as_ref());
    let routes = pod_network::list_routes().await?;
    let has_bridge = routes.iter().any(|route| footprint.is_on_bridge(route));
    // A CNI plugin's pods are not on the bridge.
    Ok(has_bridge || RunningPods::find(dir).await.count() > 0)
}

/// Renames the staged folders whose place is taken by a mount point or a link. Returns a note each.
fn spare_user_folders(new: &Path, dir: &Path) -> anyhow::Result<Vec<String>> {
    let is_in_the_way = |name: &&str| new.join(name).exists() && swap::is_elsewhere(dir, name);
    let renamed = contents::USER_FOLDERS.into_iter().filter(is_in_the_way).map(|name| {
        let beside = format!("{name}.restored");
        fs::rename(new.join(name), new.join(&beside))?;
        Ok(format!(
            "{} is a mount point or a link, and stays; the snapshot's is beside it as {beside}.",
            dir.join(name).display()
        ))
    });
    renamed.collect()
}

/// Leaves a master of the same cluster its own name and pod range, whichever master saved the
/// snapshot. No machine takes the place of a master that was removed. Says what becomes of the other machines.
async fn machines(store: &Store, new: &Path, dir: &Path) -> anyhow::Result<Vec<String>> {
    let all = join::bindings(store).await?;
    let masters = join::masters(store).await?;

    let mut notes = Vec::new();
    let name = fs::read_to_string(dir.join(NODE_NAME)).unwrap_or_default();
    let saved_name = node_name::recorded(new);
    if has_same_ca(dir, new) && masters.iter().any(|master| master == name.trim()) {
        for path in
            contents::IDENTITY.map(|name| new.join(name)).iter().filter(|path| path.exists())
        {
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
        }
    } else if let Some(removed) = saved_name
        && !masters.is_empty()
        && !masters.contains(&removed)
    {
        let own = node_name::resolve(None, dir, &host::name()?)?;
        lost::take_over(new, &own, None)?;
        notes.push(format!(
            "This machine is {own}: {removed}, which saved the snapshot, is no master any more. \
             Retire the masters that are lost with `{}`.",
            advice::command!("node remove NAME")
        ));
    } else if let Ok(Some(here)) = Membership::read(dir)
        && new.join(PKI).exists()
        && Membership::read(new)?.is_none()
    {
        // An earlier release saved none, and this one must not impose its cluster's ranges.
        Membership { role: Role::Master, joined_at: None, masters: Vec::new(), ..here }
            .write(new)?;
    }

    if masters.len() > 1 {
        notes.push(other_masters_note());
    }
    if all.len() > 1 {
        notes.push(OTHER_MACHINES.to_owned());
    }
    Ok(notes)
}

/// Whether two data directories belong to one cluster.
fn has_same_ca(one: &Path, other: &Path) -> bool {
    let ca_key = |dir: &Path| fs::read_to_string(dir.join(PKI).join("ca.key")).ok();
    ca_key(one) == ca_key(other)
}

fn revision_of(image: &Path) -> anyhow::Result<i64> {
    Ok(image::status(&Image::open(File::open(image)?)?)?.revision)
}

/// Builds a store of one member in `new`, for the data directory `dir`. Its revision is raised,
/// beyond `seen` too, and all history marked compacted: a client that knows a resourceVersion from
/// before is told to list again.
pub(crate) fn import(image: &Path, new: &Path, dir: &Path, seen: i64) -> anyhow::Result<()> {
    let revision = revision_of(image)?;
    let bump = raised(revision.max(seen), Timestamp::now()) - revision;
    let bump = format!("--bump-revision={bump}");
    let token = format!("--initial-cluster-token={}", cluster_token());
    let words = ["store", "snapshot", "restore", "--mark-compacted", &bump, &token, "--data-dir"];
    let words = words.map(OsString::from).into_iter();
    let words = words.chain([new.join(STORE).into(), image.into()]);

    // The store's command prints its own progress and errors.
    let outcome = store::offline::dispatch(words);
    ensure!(outcome == Some(ExitCode::SUCCESS), "its store cannot be loaded");
    make_only_master(new, dir)
}

/// A random token, from which the store derives its new cluster id.
fn cluster_token() -> String {
    uuid::Uuid::new_v4().to_string()
}

/// Marks the staged master as alone, but keeps the addresses of the former ones. They may be
/// restored too, as is the custom with etcd, and only one may go on.
fn make_only_master(new: &Path, dir: &Path) -> anyhow::Result<()> {
    let former = MemberFile::read(dir).unwrap_or_default();
    MemberFile { state: MemberState::Alone, ..former }.write(new)
}

/// The new store's revision. A fixed step would give out the same revisions again when one
/// snapshot is restored twice, so it rises to the clock's microseconds, which no store outruns.
fn raised(seen: i64, now: Timestamp) -> i64 {
    now.as_microsecond().max(seen.saturating_add(BUMP_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_restore_goes_beyond_the_first_and_a_wrong_clock_still_raises() {
        let first: Timestamp = "2030-01-01T00:00:00Z".parse().expect("valid");
        let second = first + jiff::SignedDuration::from_secs(1);
        assert_eq!(raised(500, second) - raised(500, first), 1_000_000);
        assert_eq!(raised(500, Timestamp::UNIX_EPOCH), 500 + BUMP_MIN);
    }

    #[test]
    fn a_snapshot_is_the_newest_moment_only_if_both_revision_and_time_are_later() {
        let at = |second| Timestamp::from_second(second).expect("in range");
        let end = Point { entry: 1, revision: 50, time: at(100) };
        let is_newest = |revision, second| is_after_all(revision, Some(at(second)), &[end]);
        assert!(is_newest(51, 101));
        assert!(!is_newest(49, 101), "its clock is ahead, or it is another cluster's");
        assert!(!is_newest(51, 99), "it is an earlier cluster's");
    }
}
