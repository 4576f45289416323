//! The steps that make, list and restore versions of volumes.

use std::thread;
use std::time::Duration;

use jiff::Timestamp;

use super::driver::Driver;
use super::lab::last_line;
use super::model::{Claim, Row, Stamp};
use super::output::{self, word_after};
use super::volumes::namespace_yaml;

/// The time in which `up` prunes. If it is slower, a later listing judges the result.
const PRUNING: Duration = Duration::from_secs(6);
/// More versions than a command would keep by the default of its own flag.
const MANY_VERSIONS: usize = 6;
/// How long a bucket that is broken stays so once a restore waits for it.
const SHORT_OUTAGE: Duration = Duration::from_secs(10);

/// What happens beside a command. Its second argument tells whether that still runs.
type Meanwhile<'a, 'lab> = &'a dyn Fn(&mut Driver<'lab>, &mut dyn FnMut() -> bool);

impl<'lab> Driver<'lab> {
    /// Lists the versions, and requires all whose retention has not ended.
    pub(super) fn observe(&mut self) {
        self.observe_with(&[self.settings.retention]);
    }

    /// `retentions` are all that have been in force since the last listing.
    pub(super) fn observe_with(&mut self, retentions: &[usize]) {
        let table = self.master().succeed(&self.on_backups("volume backups"));
        let rows = output::rows(&table, Timestamp::now());
        let retention = retentions.iter().copied().filter(|count| *count > 0).min().unwrap_or(0);
        if let Some(Row { claim, id, origin, .. }) = self.model.observe(&rows, retention).first() {
            panic!("retention: the version {id} of {claim:?} ({origin}) has disappeared");
        }
        self.lab.count("listings checked");
    }

    pub(super) fn write_and_back_up(&mut self, claim: Claim) {
        self.write(claim);
        self.back_up(claim);
    }

    pub(super) fn back_up(&mut self, claim: Claim) {
        self.save(&format!("volume backup {}", claim.args()), &[claim]);
    }

    pub(super) fn snapshot(&mut self) {
        self.save("snapshot save", &self.claims());
    }

    /// Runs a command that must report a version of each of `claims`.
    fn save(&mut self, words: &str, claims: &[Claim]) {
        let output = match self.master().run(&self.on_backups(words)) {
            Ok(output) => output,
            Err(output) => return self.blame_bucket("progress", &output),
        };
        let is_in_vain = self.place.is_broken;
        assert!(!is_in_vain, "retention: `{words}` reports a success while the bucket is gone");

        self.observe();
        for claim in claims {
            let id = word_after(&output, &format!("{claim:?}: version ")).unwrap_or_default();
            let is_listed = self.model.version(id).is_some();
            assert!(is_listed, "retention: the new version {id:?} of {claim:?} is not listed");
            self.model.backed_up(*claim, id, Timestamp::now());
        }
    }

    pub(super) fn prune(&mut self, claim: Claim) {
        self.repair_bucket();
        let retention = self.settings.retention;
        for _ in 0..if retention == 0 { MANY_VERSIONS } else { retention + 1 } {
            self.write_and_back_up(claim);
        }

        thread::sleep(PRUNING);
        self.restore_version(claim, 0, false);
    }

    pub(super) fn restore_newest(&mut self, claim: Claim) {
        if !self.place.is_broken {
            self.observe();
        }
        let newest = self.model.newest.get(&claim).cloned();
        let has_versions = !self.model.retained(claim).is_empty();
        let known = self.model.versions.len();

        let wait = |driver: &mut Self, is_running: &mut dyn FnMut() -> bool| {
            driver.outlast(SHORT_OUTAGE, is_running);
        };
        let meanwhile: Option<Meanwhile<'_, 'lab>> = self.place.is_broken.then_some(&wait);
        match self.restore(claim, claim, "", meanwhile) {
            Ok((id, _)) => {
                let is_later = self.model.versions[known..].iter().any(|it| it.row.id == id);
                assert!(
                    is_later || newest.as_ref().is_none_or(|newest| *newest == id),
                    "restore: {claim:?} gets the version {id} instead of the newest, {newest:?}"
                );
            }
            Err(output) if !has_versions && output.contains("no backup") => {
                self.lab.count("refused: the claim has no backup");
            }
            Err(output) => self.blame_bucket("restore", &output),
        }
    }

    /// Restores one of the retained versions; `pick` 0 is the oldest.
    pub(super) fn restore_version(&mut self, claim: Claim, pick: usize, in_place: bool) {
        self.repair_bucket();
        self.observe();
        if self.model.retained(claim).is_empty() {
            self.write_and_back_up(claim);
        }
        let ids = self.model.retained(claim);
        let id = &ids[pick % ids.len()];

        let target = if in_place { claim } else { Claim { name: "copy", ..claim } };
        match self.restore(claim, target, &format!("--version {id}"), None) {
            Ok((restored, _)) => assert_eq!(restored, *id, "restore: it takes another version"),
            Err(output) => {
                // The cluster may just have made a version that ends this one's retention.
                self.observe();
                let has_expired = !self.model.retained(claim).contains(id);
                assert!(has_expired, "restore: a retained version fails: {}", last_line(&output));
                self.lab.count("refused: the version has expired");
            }
        }
    }

    /// Runs `volume restore`, and compares the files with the version that it names. Returns that
    /// version's id and stamp, or the output of a refusal.
    pub(super) fn restore(
        &mut self,
        claim: Claim,
        target: Claim,
        flags: &str,
        meanwhile: Option<Meanwhile<'_, 'lab>>,
    ) -> Result<(String, Stamp), String> {
        let mut words = format!("volume restore {} {flags}", claim.args());
        if target != claim {
            words += &format!(" --into {}", target.name);
        }
        let is_new = !self.model.volumes.contains_key(&target);
        if is_new {
            self.master().apply(&namespace_yaml(claim.namespace));
            words += " --size 1Gi";
        } else {
            // Otherwise a restore that does nothing could pass.
            self.write(claim);
        }

        let mut process = self.master().spawn(&words);
        if let Some(meanwhile) = meanwhile {
            meanwhile(self, &mut || process.ended().is_none());
        }
        let result = self.master().finish(&words, process);
        if meanwhile.is_some() && !self.place.is_broken {
            self.await_well();
        }
        if result.is_err() && is_new {
            self.forget(target);
        }
        let id = word_after(&result?, "has the backup ").expect("it names the version").to_owned();
        let found = self.relocate(target);

        // Before the model learns of the restored bytes, which must not vouch for themselves.
        let expected = match self.model.version(&id) {
            Some(version) => version.stamps.clone(),
            None => self.model.files.entry(claim).or_default().since(Timestamp::MIN),
        };
        self.compare(claim, found, &expected, "`volume restore`");

        if target == claim && is_new {
            // Helm, for one, knows its claims by their labels.
            let query = format!("get pvc {} -o jsonpath={{.metadata.labels.owner}}", claim.args());
            let owner = self.master().succeed(&query);
            assert!(owner == claim.namespace, "restore: {claim:?} is back without its labels");
        }
        if target == claim {
            self.model.restored(claim, &id, found, Timestamp::now());
        } else {
            self.master().succeed(&format!("delete pvc {}", target.args()));
            self.forget(target);
        }
        if is_new {
            self.changed = Timestamp::now();
        }
        self.repair_bucket();
        self.observe();
        Ok((id, found))
    }
}
