//! The steps that take a claim back to a time, also from a former place or through an outage.

use std::time::{Duration, Instant};
use std::{fs, thread};

use jiff::Timestamp;

use super::driver::Driver;
use super::files;
use super::generator::Flags;
use super::lab::{Storage, last_line};
use super::model::{Claim, Moment};

/// Longer than a handful of attempts with a back-off would last.
pub(super) const LONG_OUTAGE: Duration = Duration::from_secs(70);

/// A place that production has left, and a moment that it holds.
pub(super) struct Former {
    place: String,
    moment: Moment,
}

impl Driver<'_> {
    /// Takes a claim back to the time of one of its backups.
    pub(super) fn rewind_claim(&mut self, claim: Claim, pick: usize) {
        // After a step of the clock, a time may name two moments or none.
        if self.clock.is_some() || self.may_expire() {
            return self.restore_version(claim, pick, true);
        }
        self.repair_bucket();
        self.observe();
        if self.model.moments(claim).is_empty() {
            self.write_and_back_up(claim);
        }
        let moments = self.model.moments(claim);
        self.go_back(&moments[pick % moments.len()], None);
    }

    /// Moves the backups to an empty place, and remembers a moment of `claim` in the former.
    pub(super) fn change_place(&mut self, claim: Claim) {
        self.repair_bucket();
        self.set_clock(0);
        self.write_and_back_up(claim);
        let mut moment = self.model.moments(claim).pop().expect("it was just saved");
        self.write_marker();
        self.changed = Timestamp::now();
        self.settle();
        if !self.is_continuous() {
            // Only the snapshot has the claim.
            moment.time = Timestamp::now();
        }

        let place = self.place.name.clone();
        let is_unique = self.clock.is_none() && !self.may_expire();
        self.restart(Flags::OtherPlace, false);
        self.former = is_unique.then_some(Former { place, moment });
    }

    /// Takes a claim back to a moment that only a former place holds.
    pub(super) fn restore_from_former(&mut self, claim: Claim) {
        let is_usable = |driver: &Self| {
            let former = driver.former.as_ref();
            driver.clock.is_none() && former.is_some_and(|it| driver.model.has_volume(&it.moment))
        };
        if !is_usable(self) {
            self.change_place(claim);
        }
        if !is_usable(self) {
            return;
        }

        self.repair_bucket();
        let Former { place, moment } = self.former.take().expect("it is usable");
        let before = self.lab.list(&place);
        self.go_back(&moment, Some(&place));
        assert!(before.is_subset(&self.lab.list(&place)), "retention: the former place lost files");
    }

    fn go_back(&mut self, moment: &Moment, from: Option<&str>) {
        let Moment { claim, time, stamp, .. } = *moment;
        // Otherwise a restore that does nothing could pass.
        self.write(claim);

        let mut words = format!("volume restore {} --at {time}", claim.args());
        if self.features.rewinds_files {
            words = format!("rewind pvc/{} --to {time} --yes --wait", claim.args());
            words.extend(from.map(|place| format!(" --from {}", self.lab.url(place))));
            if self.deleted_namespaces.contains(claim.namespace) {
                words += " --same-team";
            }
        }
        let after =
            if from.is_some() { "a restore from a former place" } else { "a restore by time" };
        if let Err(output) = self.master().run(&words) {
            panic!("restore: {after} fails: {}", last_line(&output));
        }

        let found = self.relocate(claim);
        self.compare(claim, found, &[stamp].into(), after);
        self.model.write(claim, found, Timestamp::now());
        self.model.newest.remove(&claim);
        self.changed = Timestamp::now();
        self.observe();
    }

    /// The bucket fails while a large volume is on its way back, and for long.
    pub(super) fn restore_through_outage(&mut self, claim: Claim) {
        self.repair_bucket();
        self.write(claim);
        let stamp = files::LARGE + self.new_stamp();
        self.write_stamp(claim, stamp);
        self.back_up(claim);

        let storage = self.locations[&claim].directory.parent().expect("it has one").to_owned();
        let count = || fs::read_dir(&storage).expect("the disk is ours").count();
        let before = count();
        let meanwhile = |driver: &mut Self, is_running: &mut dyn FnMut() -> bool| {
            // The node makes a directory when the files begin to arrive.
            while is_running() && count() == before {
                thread::sleep(Duration::from_millis(2));
            }
            driver.lab.set_broken(&driver.place.name, true);
            driver.place.is_broken = true;
            driver.outlast(LONG_OUTAGE, is_running);
        };

        match self.restore(claim, claim, "", Some(&meanwhile)) {
            Ok(_) => {}
            // A folder that is not mounted cannot be told from one that was emptied.
            Err(output) if self.lab.storage == Storage::Folder => {
                self.blame_bucket("restore", &output);
            }
            Err(output) => panic!("restore: an outage ends it: {}", last_line(&output)),
        }
    }

    /// Keeps the bucket broken while a command runs, and repairs it if that is still at work after
    /// `outage`.
    pub(super) fn outlast(&mut self, outage: Duration, is_running: &mut dyn FnMut() -> bool) {
        let start = Instant::now();
        while is_running() {
            if start.elapsed() > outage {
                self.lab.set_broken(&self.place.name, false);
                self.place.is_broken = false;
                return self.lab.count("a restore has waited for the bucket");
            }
            thread::sleep(Duration::from_millis(100));
        }
    }
}
