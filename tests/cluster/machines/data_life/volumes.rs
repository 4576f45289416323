//! The steps that need no backup and must lose nothing: writes, undone deletions, moves and drains.

use std::thread;
use std::time::Duration;

use jiff::Timestamp;
use nix::sys::signal::Signal;

use super::driver::Driver;
use super::files::{self, Location};
use super::generator::Undo;
use super::lab::{Machine, last_line};
use super::model::{Claim, DATABASE, EMPTY, Stamp, Stamps};
use crate::seeds::patiently;

pub(super) fn namespace_yaml(name: &str) -> String {
    format!("---\n{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}}}}}\n")
}

/// A claim that gets its volume on `node` without waiting for a pod.
pub(super) fn claim_yaml(claim: Claim, node: &str, is_backed_up: bool) -> String {
    let Claim { namespace, name } = claim;
    namespace_yaml(namespace)
        + &format!(
            "---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {name}
  namespace: {namespace}
  labels: {{owner: {namespace}}}
  annotations:
    volume.kubernetes.io/selected-node: {node}
    orchestrator.local/backup: '{is_backed_up}'
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}}}
"
        )
}

/// Returns the revision of the write.
pub(super) fn set_marker(master: &Machine<'_>, stamp: Stamp) -> String {
    let patch = format!(r#"--type=merge -p {{"data":{{"stamp":"{stamp}"}}}}"#);
    master.succeed(&format!("patch cm marker {patch} -o jsonpath={{.metadata.resourceVersion}}"))
}

pub(super) fn read_marker(master: &Machine<'_>) -> Stamp {
    let output = master.succeed("get cm marker --ignore-not-found -o jsonpath={.data.stamp}");
    output.trim().parse().unwrap_or(EMPTY)
}

impl Driver<'_> {
    /// Returns the revision of the write.
    pub(super) fn write_marker(&mut self) -> String {
        let stamp = self.new_stamp();
        let revision = set_marker(self.master(), stamp);
        self.model.marker.push(stamp, Timestamp::now());
        if self.is_continuous() && !self.place.is_broken {
            self.model.revisions.push((stamp, revision.clone()));
        }
        revision
    }

    /// Gives a claim new bytes, and first creates it if it is absent.
    pub(super) fn write(&mut self, claim: Claim) {
        if !self.model.volumes.contains_key(&claim) {
            let node = &self.machines[self.machines.len() - 1].node;
            self.master().apply(&claim_yaml(claim, node, true));
            self.relocate(claim);
            self.model.write(claim, EMPTY, Timestamp::now());
            self.changed = Timestamp::now();
        }

        let stamp = self.new_stamp();
        self.write_stamp(claim, stamp);
    }

    pub(super) fn write_stamp(&mut self, claim: Claim, stamp: Stamp) {
        let directory = &self.locations[&claim].directory;
        let is_intact =
            directory.exists() && files::read(directory) == self.model.files[&claim].current();
        assert!(is_intact, "restore: the files of {claim:?} were replaced unasked");
        files::write(directory, stamp);
        self.model.write(claim, stamp, Timestamp::now());
        self.lab.note(&format!("{claim:?} holds {stamp}"));
    }

    pub(super) fn push(&mut self, namespace: &'static str) {
        let stamp = self.new_stamp();
        self.master().apply(&namespace_yaml(namespace));
        files::push_image(self.master(), namespace, stamp);
        self.model.images.insert(stamp, namespace);
        self.changed = Timestamp::now();
    }

    /// Waits for the directory of a claim, and returns the stamp in it.
    pub(super) fn relocate(&mut self, claim: Claim) -> Stamp {
        let Some(location) = patiently(|| files::locate(&self.machines, claim)) else {
            panic!("restore: {claim:?} has no files\n{}", self.master().succeed("volume ls -A"));
        };
        let stamp = files::read(&location.directory);
        self.locations.insert(claim, location);
        stamp
    }

    pub(super) fn compare(&self, claim: Claim, found: Stamp, expected: &Stamps, after: &str) {
        assert!(
            expected.contains(&found),
            "restore: after {after}, {claim:?} holds {found} instead of {expected:?}"
        );
        self.lab.count(&format!("compared: a volume after {after}"));
    }

    fn expect_last_write(&mut self, claim: Claim, after: &str) {
        let found = self.relocate(claim);
        self.compare(claim, found, &[self.model.files[&claim].current()].into(), after);
    }

    pub(super) fn delete(&mut self, claim: Claim, whole_namespace: bool, undo: Undo) {
        let can_restore = self.machines.len() == 1 && self.is_continuous();
        let undo = match undo {
            Undo::RestoreCluster if can_restore => undo,
            // After a step of the clock, a time may name two moments or none.
            _ if undo == Undo::Never || self.clock.is_some() => Undo::Never,
            _ => Undo::Rewind,
        };
        if undo == Undo::RestoreCluster {
            self.repair_bucket();
        }
        self.write(claim);
        let revision = self.write_marker();
        let before = Timestamp::now();

        let namespace = claim.namespace;
        let mut claims = vec![claim];
        let mut images = Vec::new();
        if whole_namespace {
            claims = self.claims();
            claims.retain(|claim| claim.namespace == namespace);
            images.extend(self.model.images.extract_if(.., |_, owner| *owner == namespace));
            self.master().succeed(&format!("delete namespace {namespace}"));
            self.deleted_namespaces.insert(namespace);
        } else {
            self.master().succeed(&format!("delete pvc {}", claim.args()));
        }
        claims.iter().for_each(|claim| self.forget(*claim));

        let (after, output) = match undo {
            Undo::Never => return,
            Undo::Rewind => {
                let rewind = format!("rewind -n {namespace} --to {before} --yes");
                ("a rewind", self.master().succeed(&rewind))
            }
            Undo::RestoreCluster => ("`snapshot restore`", self.restore_in_place(&revision)),
        };
        for claim in claims {
            self.expect_last_write(claim, after);
            self.model.undelete(claim);
        }
        for (stamp, namespace) in images {
            self.expect_image_or_excuse(namespace, stamp, &output);
        }
        self.changed = Timestamp::now();
    }

    /// Restores the objects to a moment before the claim got another directory. It keeps its files.
    pub(super) fn restore_before_switch(&mut self, claim: Claim) {
        self.repair_bucket();
        self.write_and_back_up(claim);
        let revision = self.write_marker();
        if self.machines.len() == 1 {
            self.restore_newest(claim);
        } else {
            self.move_volume(claim);
        }
        self.write_and_back_up(claim);
        self.write(claim);
        self.changed = Timestamp::now();

        let masters = self.machines.iter().filter(|machine| machine.is_master).count();
        if masters == 1 && self.is_continuous() {
            self.restore_in_place(&revision);
            self.expect_last_write(claim, "`snapshot restore` to before a switch");
            self.changed = Timestamp::now();
        }
    }

    /// An image of a deleted namespace comes back with it, or the command has said that it does not.
    fn expect_image_or_excuse(&mut self, namespace: &'static str, stamp: Stamp, output: &str) {
        let listed = self.master().succeed(&format!("image pushed ls -n {namespace}"));
        if !listed.contains(&format!(" v{stamp} "))
            && output.contains("no longer has this pushed image")
        {
            return self.lab.count("refused: the images of a deleted namespace are gone");
        }

        let pulled = patiently(|| files::pull_image(self.master(), namespace, stamp));
        assert!(pulled.is_some(), "restore: {namespace} is back without its image app:v{stamp}");
        self.lab.count("compared: an image of a namespace that is back");
        self.model.images.insert(stamp, namespace);
    }

    /// Waits until the volume of a deleted claim is gone.
    pub(super) fn forget(&mut self, claim: Claim) {
        self.model.delete(claim);
        self.locations.remove(&claim);
        let volumes = || files::volumes_of(self.master(), claim);
        let is_gone = patiently(|| volumes().filter(Vec::is_empty)).is_some();
        assert!(is_gone, "progress: the volume of the deleted claim {claim:?} stays");
        self.changed = Timestamp::now();
    }

    pub(super) fn claims(&self) -> Vec<Claim> {
        self.model.volumes.keys().copied().collect()
    }

    pub(super) fn claims_on(&self, node: &str) -> Vec<Claim> {
        let mut claims = self.claims();
        claims.retain(|claim| self.locations[claim].node == node);
        claims
    }

    pub(super) fn move_volume(&mut self, claim: Claim) {
        if self.machines.len() == 1 {
            self.join(false);
        }
        self.write(claim);
        let Location { node, .. } = &self.locations[&claim];
        let other = self.machines.iter().find(|machine| machine.node != *node);
        self.move_to(claim, &other.expect("there are two").node.clone());
    }

    fn move_to(&mut self, claim: Claim, node: &str) {
        self.master().succeed(&format!("volume move {} --to {node}", claim.args()));
        self.expect_last_write(claim, "a move");
        assert_eq!(self.locations[&claim].node, node, "progress: {claim:?} has not moved");
    }

    /// Writes to a claim on a machine that the cluster can do without, and returns that machine's
    /// index. With `may_be_master` it is the founder of three masters, who probably leads.
    pub(super) fn write_on_expendable(&mut self, claim: Claim, may_be_master: bool) -> usize {
        let masters = self.machines.iter().filter(|machine| machine.is_master).count();
        let index = if may_be_master && masters == 3 { 0 } else { masters };
        if index == self.machines.len() {
            self.join(false);
        }

        self.write(claim);
        let node = self.machines[index].node.clone();
        if self.locations[&claim].node != node {
            self.move_to(claim, &node);
        }
        index
    }

    pub(super) fn drain(&mut self, claim: Claim, remove: bool) {
        let index = self.write_on_expendable(claim, !remove);
        let node = self.machines[index].node.clone();
        if remove {
            let refusal = self.master().run(&format!("node remove {node}")).err();
            let is_named = refusal.is_some_and(|output| output.contains(&format!("{claim:?}")));
            assert!(is_named, "retention: `node remove` gives up the only copy of {claim:?}");
            self.lab.count("refused: a node to be removed has volumes");
        }

        let ledger = self.ledger_on(&node);
        self.master().succeed(&format!("drain {node} --move-volumes"));
        if let Some((start, committed)) = ledger {
            self.expect_ledger(self.master(), Some(&start), committed, "a drain");
        }
        for claim in self.claims_on(&node) {
            self.expect_last_write(claim, "a drain");
        }
        assert_eq!(self.claims_on(&node), [], "progress: a drain leaves volumes behind");

        if remove {
            self.master().succeed(&format!("node remove {node}"));
            self.machines.remove(index);
        } else {
            self.master().succeed(&format!("uncordon {node}"));
        }
        self.changed = Timestamp::now();
    }

    /// An older copy of a node's disk boots while the node's `up` is stopped.
    pub(super) fn clone_node(&mut self) {
        self.uninstall_ledger();
        self.repair_bucket();
        self.set_clock(0);
        let index = self.write_on_expendable(DATABASE, false);
        let mut stale = self.lab.machine(Some(self.master()));
        self.machines[index].stop(Signal::SIGTERM);
        stale.copy_disk_of(&self.machines[index]);
        self.machines[index].start(&[]);
        self.write(DATABASE);

        // The node gets time to report to its masters.
        thread::sleep(Duration::from_secs(3));
        self.machines[index].stop(Signal::SIGTERM);
        if stale.try_start(&[]).is_err() {
            self.lab.count("refused: a disk is older than its node's");
        }
        if let Err(output) = self.machines[index].try_start(&[]) {
            panic!("restore: an older disk has displaced the newest: {}", last_line(&output));
        }

        drop(stale);
        self.await_well();
        self.expect_last_write(DATABASE, "a stale clone");
    }
}
