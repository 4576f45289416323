//! The steps that lose machines or copy the cluster, and hold it to what `status` has stated.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, slice, thread};

use jiff::Timestamp;
use nix::sys::signal::Signal;
use serde_json::json;

use super::driver::Driver;
use super::files::{self, Location};
use super::generator::{Copying, Disaster, Style};
use super::lab::{Machine, Storage, last_line};
use super::model::{Claim, DATABASE, EMPTY, Stamps};
use super::output::{LAG, Status};
use super::volumes::{claim_yaml, read_marker, set_marker};
use crate::seeds::patiently;

/// Longer than `status` needs to notice a broken bucket.
const OUTAGE: Duration = Duration::from_secs(20);
/// How long a copy of the folder takes. Files that the cluster replaces regularly are gone by then.
const COPYING: Duration = Duration::from_secs(42);

/// For each lost claim the stamps that it must come back with, or `None` if it may stay lost.
type Promises = BTreeMap<Claim, Option<Stamps>>;

impl<'lab> Driver<'lab> {
    /// Waits until `status` calls the present claims, images and settings saved as objects. Their
    /// contents and the marker may still be unsaved.
    pub(super) fn settle(&mut self) -> Status {
        self.repair_bucket();
        self.set_clock(0);
        self.ensure_ledger_is_saved();
        if self.is_continuous() {
            let left = Timestamp::now().duration_until(self.changed + LAG);
            thread::sleep(left.try_into().unwrap_or_default());
        } else {
            self.snapshot();
        }

        self.observe();
        let status = self.await_well();
        if let Some(name) = status.timeline() {
            self.place.timeline = Some(name.to_owned());
        } else if !self.place.has_rivals {
            // Release 0.2.0 names timelines only here, the newest last.
            let table = self.master().succeed(&self.on_backups("snapshot ls"));
            self.place.timeline = last_line(&table).split(' ').next().map(str::to_owned);
        }
        status
    }

    fn promises(&self, claims: &[Claim], status: &Status) -> Promises {
        let promised = |claim| self.model.promised(claim, status.volume_saved(claim));
        claims.iter().map(|claim| (*claim, promised(*claim))).collect()
    }

    pub(super) fn lose_all(&mut self, disaster: Disaster, is_last: bool) {
        let mut status = self.settle();
        if let Disaster::LiveCopy(copying) = disaster
            && self.lab.storage == Storage::Folder
            && !self.may_expire()
        {
            return self.restore_live_copy(copying, &status);
        }

        let is_verified = disaster == Disaster::AfterVerify && self.verify(&status);
        match disaster {
            Disaster::DuringOutage => {
                self.break_bucket();
                self.write_marker();
                thread::sleep(OUTAGE);
            }
            Disaster::AmidWrites => {
                for _ in 0..5 {
                    thread::sleep(LAG.unsigned_abs() / 4);
                    self.claims().into_iter().for_each(|claim| self.write(claim));
                    self.write_marker();
                }
            }
            // Every listed version must still have its bytes.
            _ if !self.features.is_legacy && !self.place.is_damaged => {
                self.master().succeed("volume verify");
            }
            _ => {}
        }
        let later = self.status();
        if later.is_well && later.objects_saved().is_some() {
            status = later;
        }

        self.machines.iter_mut().for_each(|machine| machine.stop(Signal::SIGKILL));
        self.machines.clear();
        if std::mem::take(&mut self.place.is_broken) {
            self.lab.set_broken(&self.place.name, false);
        }
        if disaster == Disaster::OffSiteCopy && self.lab.storage == Storage::Folder {
            let lost = std::mem::replace(&mut self.place.name, "off-site".to_owned());
            fs::rename(self.lab.shared(&lost), self.lab.shared(&self.place.name)).expect("ours");
        }

        let successor = self.restore_cluster(&[]);
        if disaster == Disaster::OutageInRestore {
            self.lab.set_broken(&self.place.name, true);
            self.while_pods_wait(&successor, || thread::sleep(OUTAGE));
            self.lab.set_broken(&self.place.name, false);
        }
        let found = self.compare_cluster(&successor, &status, is_verified);
        self.machines.push(successor);
        if is_last {
            return self.observe();
        }

        self.model.marker.push(read_marker(self.master()), Timestamp::now());
        self.model.revisions.clear();
        self.model.keep_moments_before(status.objects_saved());
        if !self.is_continuous() {
            self.model.forget_moments();
        }
        self.adopt(&self.claims(), &found);
        if !status.images_are_saved() {
            for (stamp, namespace) in std::mem::take(&mut self.model.images) {
                self.master().succeed(&format!("image pushed rm app:v{stamp} -n {namespace}"));
            }
        }
        self.await_well();
        self.changed = Timestamp::now();
    }

    /// Copies the folder while the cluster works, and then loses both. The copy must have all that
    /// `status` had stated before it began.
    fn restore_live_copy(&mut self, copying: Copying, status: &Status) {
        let promises = self.promises(&self.claims(), status);
        let copy = self.new_place();
        let is_volume = |path: &&String| path.contains("/volumes/") || path.contains("/volumes-");
        let is_early = |path: &&String| match copying {
            Copying::ListFirst => false,
            Copying::VolumesFirst => is_volume(path),
            Copying::VolumesLast => !is_volume(path),
        };

        let mut paths = self.lab.list(&self.place.name);
        self.lab.copy(&self.place.name, &copy.name, paths.iter().filter(is_early));
        self.write_marker();
        // No copy could keep a version that expires before its turn.
        if self.settings.retention == 0 {
            self.claims().into_iter().for_each(|claim| self.write_and_back_up(claim));
        }
        if copying == Copying::ListFirst {
            thread::sleep(COPYING);
        } else {
            thread::sleep(LAG.unsigned_abs());
            paths = self.lab.list(&self.place.name);
        }
        self.lab.copy(&self.place.name, &copy.name, paths.iter().filter(|path| !is_early(path)));

        self.machines.iter_mut().for_each(|machine| machine.stop(Signal::SIGKILL));
        self.machines.clear();
        fs::remove_dir_all(self.lab.shared(&self.place.name)).expect("the folder is ours");
        self.place.name = copy.name;
        self.place.is_damaged = true;
        let next = self.new_place();
        let successor = self.restore_cluster(&self.place_flags(&next));
        self.compare_with_promises(&successor, status, &promises, false);
        self.lab.count("compared: a cluster from a copy of its live backups");
    }

    /// Whether `snapshot verify` passes. It may fail only for data that `status` calls unsaved.
    pub(super) fn verify(&self, status: &Status) -> bool {
        let result = self.with_timeline("--timeline", |choice| {
            self.master().run(&self.on_backups(&format!("snapshot verify {}", choice.concat())))
        });
        let Err(output) = result else { return true };

        let is_saved = status.images_are_saved()
            && self.claims().iter().all(|claim| status.volume_saved(*claim).is_some());
        assert!(!is_saved, "restore: `verify` fails though all is saved: {}", last_line(&output));
        self.lab.count("refused: `verify` finds unsaved data");
        false
    }

    /// Runs `up --restore-from` on a new machine at a new site.
    fn restore_cluster(&self, more_flags: &[String]) -> Machine<'lab> {
        let mut machine = self.lab.machine(None);
        let mut flags = [&self.access_flags(), more_flags].concat();
        flags.push(format!("--restore-from={}", self.lab.url(&self.place.name)));
        if self.settings.has_passphrase && self.settings.style == Style::Url {
            let mut without = flags.clone();
            without.retain(|flag| !flag.contains("passphrase"));
            let refusal = machine.try_start(&without).err().unwrap_or_default();
            assert!(refusal.contains("passphrase"), "restore: it does not ask for the passphrase");
            self.lab.count("refused: the passphrase is missing");
        }

        self.with_timeline("--restore-timeline", |choice| {
            machine.try_start(&[&flags, choice].concat())
        })
        .unwrap_or_else(|output| refused(&output));
        machine.node = machine.succeed("get nodes -o jsonpath={.items[*].metadata.name}");
        machine
    }

    /// Runs a restore, and again with production's timeline if it has a reason to ask for one.
    fn with_timeline(
        &self,
        flag: &str,
        mut restore: impl FnMut(&[String]) -> Result<String, String>,
    ) -> Result<String, String> {
        match restore(&[]) {
            Err(output) if self.place.has_rivals && output.contains(flag) => {
                let name = self.place.timeline.as_ref().expect("`status` has named it");
                assert!(output.contains(name), "restore: the timeline {name} is not offered");
                self.lab.count("refused: several timelines may be the newest");
                restore(&[format!("{flag}={name}")])
            }
            result => result,
        }
    }

    /// Checks a restored cluster against the last `status` of its source. Returns the claims that
    /// have come back.
    fn compare_cluster(
        &self,
        master: &Machine<'_>,
        status: &Status,
        is_verified: bool,
    ) -> BTreeMap<Claim, Location> {
        let mut promises = self.promises(&self.claims(), status);
        if is_verified {
            for (claim, promise) in &mut promises {
                promise.get_or_insert_with(|| self.model.ever_held(*claim));
            }
        }
        self.compare_with_promises(master, status, &promises, is_verified)
    }

    fn compare_with_promises(
        &self,
        master: &Machine<'_>,
        status: &Status,
        promises: &Promises,
        is_verified: bool,
    ) -> BTreeMap<Claim, Location> {
        let saved = status.objects_saved().expect("status: it knows of no saved objects");
        let expected = self.model.marker.since(saved);
        let found = read_marker(master);
        assert!(expected.contains(&found), "status: the objects are of {found}, not {expected:?}");
        self.lab.count("compared: the objects of a restored cluster");

        let found = self.while_pods_wait(master, || {
            self.compare_volumes(slice::from_ref(master), promises, "a restored cluster")
        });
        // During a drill, production goes on pruning.
        let may_expire = !self.machines.is_empty() && self.may_expire();
        if !may_expire && let Some(saved) = self.ledger.as_ref().and_then(|ledger| ledger.saved) {
            self.expect_ledger(master, None, saved, "a restore of the cluster");
        }

        if is_verified || status.images_are_saved() {
            for (stamp, namespace) in &self.model.images {
                let pulled = patiently(|| files::pull_image(master, namespace, *stamp));
                assert!(pulled.is_some(), "status: the image {namespace}/app:v{stamp} is lost");
                self.lab.count("compared: an image of a restored cluster");
            }
        }
        found
    }

    /// A volume whose node is gone comes back only for a pod.
    fn while_pods_wait<T>(&self, master: &Machine<'_>, work: impl FnOnce() -> T) -> T {
        let mut orphans = self.claims();
        orphans.retain(|claim| self.locations[claim].node != master.node);
        orphans.iter().for_each(|claim| start_pod(master, &[*claim]));
        let result = work();
        orphans.iter().for_each(|claim| stop_pod(master, *claim));
        result
    }

    /// Waits until each lost claim is back, or `volume ls` names a cause that the model accepts.
    fn compare_volumes(
        &self,
        machines: &[Machine<'_>],
        promises: &Promises,
        owner: &str,
    ) -> BTreeMap<Claim, Location> {
        let is_drill =
            self.machines.first().is_some_and(|it| it.address() != machines[0].address());
        let may_expire = is_drill && self.settings.has_schedule;

        let mut found = BTreeMap::new();
        for (claim, promise) in promises {
            let state = || {
                let table = machines[0].succeed(&format!("volume ls -n {}", claim.namespace));
                table.lines().find(|row| row.starts_with(claim.name)).unwrap_or_default().to_owned()
            };
            let outcome = patiently(|| match files::locate(machines, *claim) {
                Some(location) => Some(Ok(location)),
                None if promise.is_none() && state().contains("no backup") => {
                    Some(Err("a lost volume was stated to be unsaved"))
                }
                // Its first backup was made during a live copy, which has only the entry.
                None if promise.is_none()
                    && self.place.is_damaged
                    && state().ends_with("is missing") =>
                {
                    Some(Err("a copy has missed a volume that was stated to be unsaved"))
                }
                None if may_expire && self.has_expired_in_production(&state()) => {
                    Some(Err("the version has expired during a drill"))
                }
                None => None,
            });
            let outcome =
                outcome.unwrap_or_else(|| panic!("status: {claim:?} is lost: {}", state()));
            let location = match outcome {
                Ok(location) => location,
                Err(cause) => {
                    self.lab.count(&format!("refused: {cause}"));
                    continue;
                }
            };

            let expected = promise.clone().unwrap_or_else(|| self.model.ever_held(*claim));
            let stamp = files::read(&location.directory);
            assert!(
                expected.contains(&stamp),
                "status: {claim:?} of {owner} comes back with {stamp} instead of {expected:?}"
            );
            self.lab.count(&format!("compared: a volume of {owner}"));
            found.insert(*claim, location);
        }
        found
    }

    /// Whether a drill's row of `volume ls` names a version that production, which still runs, no
    /// longer lists. The listing after the drill checks that its retention had ended.
    fn has_expired_in_production(&self, row: &str) -> bool {
        let Some((_, rest)) = row.split_once("has lost version ") else { return false };
        let Some((id, _)) = rest.split_once("; if the cluster that saved it") else { return false };
        !self.master().succeed("volume backups").contains(id)
    }

    /// Goes on with those of the `lost` claims that were `found`, and deletes the others.
    fn adopt(&mut self, lost: &[Claim], found: &BTreeMap<Claim, Location>) {
        for claim in lost {
            if let Some(location) = found.get(claim) {
                self.model.write(*claim, files::read(&location.directory), Timestamp::now());
                self.locations.insert(*claim, location.clone());
            } else {
                self.master().succeed(&format!("delete pvc {}", claim.args()));
                self.forget(*claim);
            }
        }
    }

    /// Loses the machine of a claim whose pod also has a cache that is left out of the backups.
    pub(super) fn lose_machine(&mut self, claim: Claim, by_removal: bool) {
        self.repair_bucket();
        let index = self.write_on_expendable(claim, true);
        if self.model.promised(claim, None).is_none() {
            self.write_and_back_up(claim);
        }
        let node = self.machines[index].node.clone();
        let cache = Claim { name: "cache", ..claim };
        self.master().apply(&claim_yaml(cache, &node, false));
        self.relocate(cache);

        self.ensure_ledger_is_saved();
        let ledger = self.ledger_on(&node);
        let lost = self.claims_on(&node);
        let mut promises = self.promises(&lost, &self.await_well());
        self.machines.remove(index);
        // The other masters may have to elect a leader first.
        patiently(|| self.master().run(&format!("cordon {node}")).ok());
        self.master().succeed(&format!("node remove {node} --force"));
        start_pod(self.master(), &[claim, cache]);

        // `node remove` brings a volume back only for a pod.
        let by_removal = by_removal && self.features.rewinds_files;
        let others: Vec<_> = lost.iter().filter(|it| by_removal && **it != claim).collect();
        others.iter().for_each(|other| start_pod(self.master(), &[**other]));

        let refusal = if by_removal {
            let output = self.master().succeed(&format!("node remove {node} --yes"));
            output.lines().find(|line| line.contains("no backup is known")).map(str::to_owned)
        } else {
            self.master().run(&format!("volume recover --node {node} --yes")).err()
        };
        if let Some(output) = refusal {
            let cause = last_line(&output);
            promises.retain(|claim, promise| {
                promise.is_some() || !cause.contains(&format!("{claim:?}"))
            });
            assert!(promises.len() < lost.len(), "restore: the recovery fails: {cause}");
            self.lab.count("refused: a lost volume was stated to be unsaved");
        }
        let found = self.compare_volumes(&self.machines, &promises, "a lost machine");
        assert_eq!(self.relocate(cache), EMPTY, "restore: the cache has files");
        if let Some((start, _)) = ledger {
            let saved = self.ledger.as_ref().and_then(|it| it.saved).expect("it was saved");
            self.expect_ledger(self.master(), Some(&start), saved, "the loss of its machine");
        }

        stop_pod(self.master(), claim);
        others.iter().for_each(|other| stop_pod(self.master(), **other));
        self.adopt(&[&lost[..], &[cache]].concat(), &found);
    }

    pub(super) fn drill(&mut self, own_place: bool) {
        let status = self.settle();
        // Release 0.2.0 reads volumes only where its backups go.
        let own_place = own_place && !self.features.is_legacy;
        let mut flags = Vec::new();
        if own_place {
            let place = self.new_place();
            flags = self.place_flags(&place);
        }

        let mut drill = self.restore_cluster(&flags);
        let found = self.compare_cluster(&drill, &status, false);
        if own_place {
            // Its restored settings must not lead it back to production's timeline.
            drill.stop(Signal::SIGTERM);
            drill.start(&[]);
        }
        self.work_on_rival(drill, found.into_iter().next());
    }

    /// A copy of the only machine starts at another site, with the same settings.
    pub(super) fn clone_master(&mut self, copy_first: bool) {
        self.uninstall_ledger();
        self.write(DATABASE);
        self.settle();
        let mut clone = self.lab.machine(None);
        self.machines[0].stop(Signal::SIGTERM);
        let flags = self.configure(self.master(), self.backup_flags());
        clone.copy_disk_of(self.master());

        let mut both = [&mut self.machines[0], &mut clone];
        if copy_first {
            both.reverse();
        }
        both.into_iter().for_each(|machine| machine.start(&flags));

        let location = patiently(|| files::locate(slice::from_ref(&clone), DATABASE));
        self.work_on_rival(clone, Some((DATABASE, location.expect("the clone has the volume"))));
        // Either of the two may have left the timeline to the other.
        self.await_well();
        self.model.forget_moments();
    }

    /// A drill or a clone saves stamps that production must never get, and enough to prune.
    fn work_on_rival(&mut self, rival: Machine<'_>, volume: Option<(Claim, Location)>) {
        set_marker(&rival, self.new_stamp());
        if let Some((claim, location)) = volume {
            for _ in 0..self.settings.retention.max(1) {
                files::write(&location.directory, self.new_stamp());
                rival.succeed(&self.on_backups(&format!("volume backup {}", claim.args())));
            }
        }

        self.outlive(rival);
        self.observe();
    }

    /// Production writes after a rival's start, which is all that tells a drill from a recovery.
    fn outlive(&mut self, rival: Machine<'_>) {
        self.place.has_rivals = true;
        self.write_marker();
        self.changed = Timestamp::now();

        // The rival gets time to upload and to prune.
        thread::sleep(LAG.unsigned_abs());
        drop(rival);
    }

    pub(super) fn restore_revision(&mut self, pick: usize) {
        self.repair_bucket();
        self.write_marker();
        let Some(index) = pick.checked_rem(self.model.revisions.len()) else { return };
        let (stamp, revision) = self.model.revisions[index].clone();
        self.changed = Timestamp::now();
        self.settle();

        let copy = self.restore_cluster(&[format!("--restore-to={revision}")]);
        let found = read_marker(&copy);
        assert!(found == stamp, "restore: revision {revision} has {found} instead of {stamp}");
        self.lab.count("compared: the objects of an earlier revision");
        self.outlive(copy);
    }

    /// Takes the only master back to a revision. Returns the output of the restore.
    pub(super) fn restore_in_place(&mut self, revision: &str) -> String {
        self.settle();
        self.machines[0].stop(Signal::SIGTERM);
        let url = self.lab.url(&self.place.name);
        let result = self.with_timeline("--timeline", |choice| {
            let flags = [&self.access_flags(), choice].concat().join(" ");
            self.master()
                .run(&format!("snapshot restore {url} --revision {revision} --force {flags}"))
        });
        let output = result.unwrap_or_else(|output| refused(&output));

        let flags = self.configure(self.master(), self.backup_flags());
        self.machines[0].start(&flags);
        self.model.forget_moments();
        self.await_well();
        output
    }
}

fn refused(output: &str) -> ! {
    panic!("restore: the cluster is refused without a cause: {}", last_line(output))
}

/// Makes a workload that needs these claims, and is named after the first.
pub(super) fn start_pod(master: &Machine<'_>, claims: &[Claim]) {
    let Claim { namespace, name } = claims[0];
    let volumes = claims.iter().map(
        |Claim { name, .. }| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}),
    );
    let pod = json!({
        "terminationGracePeriodSeconds": 0, "volumes": Vec::from_iter(volumes),
        "containers": [{"name": "main", "image": "testbox:v1", "imagePullPolicy": "Never"}],
    });
    let workload = json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet",
        "metadata": {"name": name, "namespace": namespace},
        "spec": {
            "selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}}, "spec": pod},
        },
    });
    master.apply(&workload.to_string());
    master.succeed(&format!("wait pod/{name}-0 -n {namespace} --for=create --timeout=100s"));
}

pub(super) fn stop_pod(master: &Machine<'_>, claim: Claim) {
    master.succeed(&format!("delete statefulset {} --cascade=foreground", claim.args()));
}
