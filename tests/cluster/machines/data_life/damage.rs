//! The steps that damage files of the bucket. The cluster's own data stay intact, so once the damage
//! is known, a backup that is reported as saved must be whole again.

use std::thread;
use std::time::Duration;

use jiff::Timestamp;

use super::driver::Driver;
use super::generator::{Harm, Part};
use super::lab::last_line;
use super::model::Claim;
use crate::seeds::patiently;

/// The time that `status` has to learn what `volume verify` has found.
const NOTICE: Duration = Duration::from_secs(5);

impl Driver<'_> {
    /// Damages what the newest version of a claim needs. With `by_hand` the operator then asks for a
    /// backup, and otherwise waits until `status` is well.
    pub(super) fn damage_version(&mut self, claim: Claim, part: Part, harm: Harm, by_hand: bool) {
        self.settle();
        self.write(claim);
        let before = self.lab.list(&self.place.name);
        self.back_up(claim);

        let query = format!("get pvc {} -o jsonpath={{.spec.volumeName}}", claim.args());
        let volume = self.master().succeed(&query);
        let folder = match part {
            Part::Pack => "/data/",
            Part::Index => "/index/",
            Part::Key => "/keys/",
        };
        let mut paths = self.lab.list(&self.place.name);
        paths.retain(|path| path.contains(&volume) && path.contains(folder));
        // A key is written once. Of the others, the new ones belong to this version.
        if paths.iter().any(|path| !before.contains(path)) {
            paths.retain(|path| !before.contains(path));
        }
        self.harm(paths.into_iter().collect(), harm);
        self.model.damage(claim);

        // It may pass if the cluster was quicker, or can do without the file.
        if self.master().run("volume verify").is_err() {
            self.lab.count("refused: `volume verify` finds damage");
        }
        // Scheduled versions up to here may have reused the damaged files.
        self.observe();
        self.model.damage(claim);

        if by_hand {
            self.insist(&format!("volume backup {}", claim.args()));
        } else {
            thread::sleep(NOTICE);
        }
        let status = self.await_well();
        self.observe();

        let is_promised = by_hand || status.volume_saved(claim).is_some();
        if is_promised {
            self.expect_backup_of_present_files(claim);
        } else {
            self.lab.count("refused: a damaged volume is stated to be unsaved");
        }
    }

    /// Nothing has written to the claim since its damaged version, so no older one will do.
    fn expect_backup_of_present_files(&mut self, claim: Claim) {
        let copy = Claim { name: "copy", ..claim };
        let (_, found) = self.restore(claim, copy, "", None).unwrap_or_else(|output| {
            panic!("status: after damage it is well, but the restore fails: {}", last_line(&output))
        });
        self.compare(claim, found, &[self.model.files[&claim].current()].into(), "damage");
    }

    /// Damages the newest file of changes, which has a write of the marker.
    pub(super) fn damage_changes(&mut self, harm: Harm) {
        if !self.is_continuous() {
            return;
        }
        self.repair_bucket();
        let before = self.lab.list(&self.place.name);
        self.write_marker();
        self.changed = Timestamp::now();
        self.settle();

        let paths = &self.lab.list(&self.place.name) - &before;
        let first = paths.into_iter().find(|path| path.contains("/changes-"));
        // A snapshot may have taken the write instead.
        let Some(path) = first else { return };
        self.harm(vec![path], harm);

        // The files after it make the loss a hole, rather than an earlier end.
        self.write_marker();
        self.changed = Timestamp::now();
        self.settle();
        if self.master().run("snapshot verify").is_err() {
            self.lab.count("refused: `snapshot verify` finds damage");
        }
        self.save_anew();
        self.model.forget_moments();
    }

    /// Deletes all heartbeats, or lets the newest rot.
    pub(super) fn damage_heartbeats(&mut self, harm: Harm) {
        self.settle();
        let folder = format!("{}/heartbeats/", self.place.timeline.as_deref().unwrap_or_default());
        let mut paths: Vec<_> = self.lab.list(&self.place.name).into_iter().collect();
        paths.retain(|path| path.contains(&folder));
        if harm == Harm::Rot {
            paths.drain(..paths.len().saturating_sub(1));
        }
        self.harm(paths, harm);
        self.save_anew();
    }

    /// Somebody deletes every file of the place.
    pub(super) fn empty_bucket(&mut self) {
        self.settle();
        let paths = self.lab.list(&self.place.name);
        self.harm(paths.into_iter().collect(), Harm::Loss);
        self.begin_with_empty_place();
        self.place.is_damaged = false;

        // A change on its way lands among the ruins.
        self.write_marker();
        self.save_anew();
        self.model.forget_moments();
        let status = self.settle();
        self.verify(&status);
    }

    fn harm(&mut self, paths: Vec<String>, harm: Harm) {
        assert!(!paths.is_empty(), "the model does not know the layout of {}", self.place.name);
        match harm {
            Harm::Loss => self.lab.remove(&self.place.name, &paths),
            Harm::Rot => paths.iter().for_each(|path| self.lab.rot(&self.place.name, path)),
        }
        self.place.is_damaged = true;
    }

    /// The operator saves everything, and follows the advice of a refusal.
    fn save_anew(&mut self) {
        if self.master().run("snapshot save").is_err_and(|output| output.contains("--begin-anew")) {
            self.lab.count("refused: the folder may be a disk that is not mounted");
            self.insist("snapshot save --begin-anew");
            self.begin_with_empty_place();
        }
        self.insist("snapshot save");
        self.await_well();
        self.snapshot();
        self.changed = Timestamp::now();
    }

    /// Repeats a backup, which may fail while the cluster deals with damage, but not for good.
    fn insist(&self, words: &str) {
        let mut failure = String::new();
        let output = patiently(|| self.master().run(words).map_err(|text| failure = text).ok());
        let cause = last_line(&failure);
        assert!(output.is_some(), "progress: after damage, `{words}` fails for good: {cause}");
    }
}
