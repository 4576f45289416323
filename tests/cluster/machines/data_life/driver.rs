//! Plays the operator: carries out a plan, and keeps the model in step with the cluster.
//!
//! This file has the settings, restarts and faults. The other steps are in [`super::volumes`],
//! [`super::backups`], [`super::moments`], [`super::ledger`], [`super::damage`] and
//! [`super::disasters`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{fs, thread};

use jiff::Timestamp;
use nix::sys::signal::Signal;
use tests::s3;

use super::files::Location;
use super::generator::{Flags, Plan, Settings, Shape, Step, Style};
use super::lab::{Lab, Machine, Storage, last_line};
use super::ledger::Ledger;
use super::model::{Claim, Model, Stamp};
use super::moments::Former;
use super::output::Status;
use crate::seeds::patiently;

/// How long libfaketime may take to notice another offset.
const CLOCK_CACHE: Duration = Duration::from_millis(2100);

pub(super) struct Driver<'lab> {
    pub(super) lab: &'lab Lab,
    /// Production. The first is a master, and takes the commands.
    pub(super) machines: Vec<Machine<'lab>>,
    pub(super) model: Model,
    pub(super) locations: BTreeMap<Claim, Location>,
    pub(super) settings: Settings,
    pub(super) place: Place,
    pub(super) former: Option<Former>,
    pub(super) ledger: Option<Ledger>,
    /// The offset of the clock in seconds; `None` until its first step.
    pub(super) clock: Option<i64>,
    /// The last change of claims, images, machines or settings.
    pub(super) changed: Timestamp,
    /// The namespaces that were deleted at least once.
    pub(super) deleted_namespaces: BTreeSet<&'static str>,
    pub(super) features: Features,
    last_stamp: Stamp,
}

/// What the binary under test can do, by its help. The model also judges earlier releases.
pub(super) struct Features {
    /// Release 0.2.0 has no `--backup-url`, and its commands need the flags of the place.
    pub(super) is_legacy: bool,
    /// Whether `rewind` restores files from the backups. Before, only `volume restore` did.
    /// Since then, `node remove` also recovers volumes.
    pub(super) rewinds_files: bool,
    has_keep: bool,
}

impl Features {
    fn of(machine: &Machine<'_>) -> Self {
        let help = |command| machine.run_quietly(&format!("{command} --help")).expect("it runs");
        let up = help("up");
        Self {
            is_legacy: !up.contains("--backup-passphrase-file"),
            rewinds_files: help("rewind").contains("--volumes"),
            has_keep: up.contains("--backup-keep"),
        }
    }
}

/// The folder that production backs up to.
#[derive(Default)]
pub(super) struct Place {
    pub(super) name: String,
    pub(super) is_broken: bool,
    /// Whether a file was damaged or missed by a copy, so that some backups may be unsound. That
    /// includes a former place, whose versions a cluster lists if it was restored from there.
    pub(super) is_damaged: bool,
    /// Whether a drill or a clone has written there, so that a restore may ask for the timeline.
    pub(super) has_rivals: bool,
    /// Production's timeline.
    pub(super) timeline: Option<String>,
}

impl<'lab> Driver<'lab> {
    /// Panics at the first violation.
    pub(super) fn run(lab: &'lab Lab, plan: &Plan) {
        let mut driver = Self::found_cluster(lab, plan);
        for (index, step) in plan.steps.iter().enumerate() {
            let title = format!("{step:?}");
            lab.note(&format!("== {title}"));
            lab.count(&format!("step {}", title.split([' ', '(']).next().unwrap_or_default()));
            driver.take(*step, index + 1 == plan.steps.len());
        }
    }

    fn found_cluster(lab: &'lab Lab, plan: &Plan) -> Self {
        let master = lab.machine(None);
        let features = Features::of(&master);
        let mut settings = plan.settings;
        if features.is_legacy {
            settings.style = Style::Continuous;
        }
        lab.note(&format!("== {:?}, {settings:?}", plan.shape));

        let mut driver = Self {
            lab,
            machines: vec![master],
            model: Model::default(),
            locations: BTreeMap::new(),
            settings,
            place: Place::default(),
            former: None,
            ledger: None,
            deleted_namespaces: BTreeSet::new(),
            clock: None,
            changed: Timestamp::now(),
            features,
            last_stamp: 0,
        };
        driver.place = driver.new_place();
        let flags = driver.configure(driver.master(), driver.backup_flags());
        driver.machines[0].start(&flags);
        match plan.shape {
            Shape::OneMachine => {}
            Shape::MasterAndNode => driver.join(false),
            Shape::ThreeMasters => (0..2).for_each(|_| driver.join(true)),
        }

        driver.master().succeed("create configmap marker");
        driver.await_well();
        driver.write_marker();
        driver.changed = Timestamp::now();
        driver
    }

    fn take(&mut self, step: Step, is_last: bool) {
        match step {
            Step::Write(claim) => {
                self.write(claim);
                self.write_marker();
            }
            Step::Push(namespace) => self.push(namespace),
            Step::BackUp(claim) => self.write_and_back_up(claim),
            Step::Snapshot => self.snapshot(),
            Step::Prune(claim) => self.prune(claim),
            Step::DeleteClaim(claim, undo) => self.delete(claim, false, undo),
            Step::DeleteNamespace(claim, undo) => self.delete(claim, true, undo),
            Step::RestoreNewest(claim) => self.restore_newest(claim),
            Step::RestoreVersion { claim, pick, in_place } => {
                self.restore_version(claim, pick, in_place);
            }
            Step::RewindClaim { claim, pick } => self.rewind_claim(claim, pick),
            Step::ChangePlace(claim) => self.change_place(claim),
            Step::RestoreFromFormer(claim) => self.restore_from_former(claim),
            Step::RestoreThroughOutage(claim) => self.restore_through_outage(claim),
            Step::SaveLedger { by_snapshot } => self.save_ledger(by_snapshot),
            Step::RewindLedger { by_snapshot } => self.rewind_ledger(by_snapshot),
            Step::DamageVersion { claim, part, harm, by_hand } => {
                self.damage_version(claim, part, harm, by_hand);
            }
            Step::DamageChanges(harm) => self.damage_changes(harm),
            Step::DamageHeartbeats(harm) => self.damage_heartbeats(harm),
            Step::EmptyBucket => self.empty_bucket(),
            Step::RestoreRevision { pick } => self.restore_revision(pick),
            Step::RestoreBeforeSwitch(claim) => self.restore_before_switch(claim),
            Step::Move(claim) => self.move_volume(claim),
            Step::Drain { claim, remove } => self.drain(claim, remove),
            Step::Drill { own_place } => self.drill(own_place),
            Step::Clone { copy_first } if self.machines.len() == 1 => self.clone_master(copy_first),
            Step::Clone { .. } => self.clone_node(),
            Step::Restart { flags, crash } => self.restart(flags, crash),
            Step::SetClock { offset_seconds } => self.step_clock(offset_seconds),
            Step::BreakBucket => self.break_bucket(),
            Step::LoseMachine { claim, by_removal } => self.lose_machine(claim, by_removal),
            Step::LoseAll(disaster) => self.lose_all(disaster, is_last),
        }
    }

    pub(super) fn master(&self) -> &Machine<'lab> {
        &self.machines[0]
    }

    pub(super) fn new_stamp(&mut self) -> Stamp {
        self.last_stamp += 1;
        self.last_stamp
    }

    pub(super) fn new_place(&mut self) -> Place {
        let name = format!("place-{}", self.new_stamp());
        fs::create_dir(self.lab.shared(&name)).expect("the folder is ours");
        Place { name, is_damaged: self.place.is_damaged, ..Place::default() }
    }

    /// The place holds nothing of what was saved so far.
    pub(super) fn begin_with_empty_place(&mut self) {
        self.model.change_place();
        if let Some(ledger) = &mut self.ledger {
            ledger.saved = None;
        }
    }

    /// Whether a version may expire without a step, within seconds.
    pub(super) fn may_expire(&self) -> bool {
        self.settings.has_schedule && self.settings.retention > 0
    }

    pub(super) fn is_continuous(&self) -> bool {
        self.settings.style != Style::SnapshotsOnly
    }

    /// The flags by which a machine reaches and opens the bucket.
    pub(super) fn access_flags(&self) -> Vec<String> {
        let mut flags = Vec::new();
        if self.lab.storage == Storage::S3 {
            flags.push(format!("--etcd-s3-endpoint={}:8333", s3::HOST_OF_MACHINES));
            flags.push("--etcd-s3-endpoint-ca=/var/backups/s3/ca.pem".to_owned());
            flags.push("--etcd-s3-credentials-file=/var/backups/credentials".to_owned());
        }
        if self.settings.has_passphrase {
            let scope = if self.settings.style == Style::Url { "" } else { "volume-" };
            flags.push(format!("--{scope}backup-passphrase-file=/var/backups/passphrase"));
        }
        flags
    }

    pub(super) fn place_flags(&self, place: &Place) -> Vec<String> {
        let url = self.lab.url(&place.name);
        match (self.settings.style, self.lab.storage) {
            (Style::Url, _) => vec![format!("--backup-url={url}")],
            (_, Storage::Folder) => vec![format!("--etcd-snapshot-dir={url}")],
            (_, Storage::S3) => vec![
                "--etcd-s3".to_owned(),
                "--etcd-s3-bucket=backups".to_owned(),
                format!("--etcd-s3-folder={}", place.name),
            ],
        }
    }

    /// All settings of the backups.
    pub(super) fn backup_flags(&self) -> Vec<String> {
        let mut flags = [self.place_flags(&self.place), self.access_flags()].concat();
        flags.push(match self.settings.retention {
            0 if self.features.has_keep => "--backup-keep=30d".to_owned(),
            count => format!("--volume-backup-retention={count}"),
        });
        if self.settings.style == Style::Continuous {
            flags.push("--continuous-backup".to_owned());
        }
        if self.settings.has_schedule {
            flags.push("--volume-backup-schedule-cron=@every 10s".to_owned());
        }
        flags
    }

    /// Gives settings to a master as this operator does. Returns those for its command line.
    pub(super) fn configure(&self, master: &Machine<'_>, flags: Vec<String>) -> Vec<String> {
        if !self.settings.in_file {
            return flags;
        }
        master.configure(&flags);
        Vec::new()
    }

    /// Completes a command that works on the backups.
    pub(super) fn on_backups(&self, words: &str) -> String {
        if !self.features.is_legacy {
            return words.to_owned();
        }
        let flags = [self.place_flags(&self.place), self.access_flags()].concat();
        format!("{words} {}", flags.join(" "))
    }

    pub(super) fn join(&mut self, is_master: bool) {
        // A certificate from the future would lock the machine out once the clock is set right.
        self.set_clock(0);
        let mut machine = self.lab.machine(Some(self.master()));
        machine.is_master = is_master;
        let (role, mut flags) = if is_master {
            ("--master", self.configure(&machine, self.backup_flags()))
        } else {
            ("", Vec::new())
        };

        let output = self.master().succeed(&format!("token create {role}"));
        flags.push(format!("--token={}", output.lines().next().unwrap_or_default()));
        flags.push(format!("--join={}", self.master().address()));
        machine.start(&flags);
        self.machines.push(machine);
        self.changed = Timestamp::now();
    }

    pub(super) fn restart(&mut self, change: Flags, crash: bool) {
        let signal = if crash { Signal::SIGKILL } else { Signal::SIGTERM };
        let former_retention = self.settings.retention;
        match change {
            Flags::Same => return self.restart_masters(&self.backup_flags(), signal),
            Flags::Forgotten => return self.restart_masters(&[], signal),
            Flags::Retention(count) => {
                self.repair_bucket();
                self.settings.retention = count;
            }
            Flags::OtherPlace => {
                self.repair_bucket();
                self.observe();
                self.place = self.new_place();
                self.begin_with_empty_place();
            }
            Flags::OffAndOn if self.features.is_legacy => {}
            Flags::OffAndOn => {
                self.repair_bucket();
                self.restart_masters(&["--backup-url=none".to_owned()], signal);
                patiently(|| self.status().backups_are_off().then_some(()))
                    .expect("status: it does not say that backups are off");
                self.write_marker();
                self.model.forget_moments();
            }
        }

        self.restart_masters(&self.backup_flags(), signal);
        self.repair_bucket();
        self.await_well();
        self.changed = Timestamp::now();
        // Versions may have been made and pruned between the last listing and the restart.
        self.observe_with(&[former_retention, self.settings.retention]);
    }

    fn restart_masters(&mut self, flags: &[String], signal: Signal) {
        for index in 0..self.machines.len() {
            if self.machines[index].is_master {
                self.machines[index].stop(signal);
                let flags = self.configure(&self.machines[index], flags.to_vec());
                self.machines[index].start(&flags);
            }
        }
    }

    /// The clock stays wrong until a step needs it right. S3 refuses all requests from a wrong clock,
    /// so there it is set right after a few seconds.
    fn step_clock(&mut self, offset_seconds: i64) {
        self.set_clock(offset_seconds);
        if self.lab.storage == Storage::S3 {
            thread::sleep(Duration::from_secs(5));
            self.set_clock(0);
            self.repair_bucket();
            self.await_well();
        }
    }

    /// Steps the clock of all machines, as a wrong time server does.
    pub(super) fn set_clock(&mut self, offset_seconds: i64) {
        if self.clock.unwrap_or(0) != offset_seconds {
            self.clock = Some(offset_seconds);
            self.lab.set_clock(offset_seconds);
            thread::sleep(CLOCK_CACHE);
        }
    }

    /// The bucket stays broken until a step needs it to work.
    pub(super) fn break_bucket(&mut self) {
        if !self.place.is_broken {
            self.observe();
            self.lab.set_broken(&self.place.name, true);
            self.place.is_broken = true;
        }
    }

    pub(super) fn repair_bucket(&mut self) {
        if self.place.is_broken {
            self.lab.set_broken(&self.place.name, false);
            self.place.is_broken = false;
            self.await_well();
        }
    }

    /// Accepts a refusal only if the bucket is broken, and the output names it.
    pub(super) fn blame_bucket(&self, check: &str, output: &str) {
        let address = s3::HOST_OF_MACHINES.to_string();
        let names_it = output.contains(&self.place.name) || output.contains(&address);
        assert!(self.place.is_broken, "{check}: refused without a cause: {}", last_line(output));
        assert!(names_it, "{check}: the broken bucket is not named: {}", last_line(output));
        self.lab.count("refused: the bucket is broken");
    }

    pub(super) fn status(&self) -> Status {
        let asked = Timestamp::now();
        let result = self.master().run("status");
        let is_well = result.is_ok();
        let (Ok(text) | Err(text)) = result;
        Status { is_well, text, asked }
    }

    /// Waits until the cluster is well, and a continuous backup has caught up.
    pub(super) fn await_well(&self) -> Status {
        let mut complaints = String::new();
        let status = patiently(|| {
            let status = self.status();
            let lines = status.text.lines().filter(|line| !line.starts_with("  ok"));
            complaints = lines.skip(1).collect();

            let is_behind = self.is_continuous() && status.objects_saved().is_none();
            (status.is_well && !is_behind && !status.backups_are_off()).then_some(status)
        });
        status.unwrap_or_else(|| panic!("progress: the cluster does not get well:{complaints}"))
    }
}
