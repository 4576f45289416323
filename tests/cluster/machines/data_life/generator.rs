//! Draws a cluster and its operator's steps from a seed.
//!
//! Steps have no preconditions. The driver first makes what a step needs, such as its claim or a
//! second machine.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::model::{Claim, DATABASE, NAMESAKE, WIKI};

const DAY_SECONDS: i64 = 24 * 3600;
/// How wrong a clock may be, in seconds. A seed ends long before two of these could be confused.
pub(super) const CLOCK_OFFSETS: [i64; 4] = [0, -50 * 60, 2 * DAY_SECONDS, 40 * DAY_SECONDS];

pub(super) struct Plan {
    pub(super) shape: Shape,
    pub(super) settings: Settings,
    pub(super) steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    OneMachine,
    MasterAndNode,
    ThreeMasters,
}

/// The backup settings that the operator gives to masters.
#[derive(Debug, Clone, Copy)]
pub(super) struct Settings {
    pub(super) style: Style,
    /// In `config.yaml`, rather than on the command line.
    pub(super) in_file: bool,
    /// A number of versions. 0 keeps all that a seed makes, by `--backup-keep` where that exists.
    pub(super) retention: usize,
    pub(super) has_passphrase: bool,
    /// Whether scheduled backups of volumes run between the steps.
    pub(super) has_schedule: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    /// `--backup-url`.
    Url,
    /// A folder or bucket for snapshots, and `--continuous-backup`.
    Continuous,
    SnapshotsOnly,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// Changes a claim's file and an object.
    Write(Claim),
    Push(&'static str),
    BackUp(Claim),
    Snapshot,
    /// Makes more versions than the retention keeps.
    Prune(Claim),
    DeleteClaim(Claim, Undo),
    /// Deletes the namespace of this claim.
    DeleteNamespace(Claim, Undo),
    RestoreNewest(Claim),
    RestoreVersion {
        claim: Claim,
        pick: usize,
        in_place: bool,
    },
    /// Takes a claim back to the time of one of its backups.
    RewindClaim {
        claim: Claim,
        pick: usize,
    },
    /// Backs up a claim, and gives the cluster an empty place.
    ChangePlace(Claim),
    RestoreFromFormer(Claim),
    RestoreThroughOutage(Claim),
    /// Backs up a workload of two claims while it writes. It goes on during the later steps.
    SaveLedger {
        by_snapshot: bool,
    },
    RewindLedger {
        by_snapshot: bool,
    },
    DamageVersion {
        claim: Claim,
        part: Part,
        harm: Harm,
        by_hand: bool,
    },
    DamageChanges(Harm),
    DamageHeartbeats(Harm),
    EmptyBucket,
    /// Restores the objects of an earlier revision on a spare machine.
    RestoreRevision {
        pick: usize,
    },
    /// Moves or restores a volume, and takes the cluster back to before that.
    RestoreBeforeSwitch(Claim),
    Move(Claim),
    Drain {
        claim: Claim,
        remove: bool,
    },
    /// Restores the cluster on a spare machine, and works there while production runs.
    Drill {
        own_place: bool,
    },
    /// Starts a copy of a machine's disk.
    Clone {
        copy_first: bool,
    },
    Restart {
        flags: Flags,
        crash: bool,
    },
    SetClock {
        offset_seconds: i64,
    },
    BreakBucket,
    LoseMachine {
        claim: Claim,
        /// Whether `node remove` brings its volumes back, or the former `volume recover`.
        by_removal: bool,
    },
    LoseAll(Disaster),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Undo {
    Never,
    Rewind,
    /// `snapshot restore --revision`.
    RestoreCluster,
}

/// A kind of file in a volume's repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Pack,
    Index,
    Key,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Harm {
    Loss,
    /// One byte changes.
    Rot,
}

/// The backup settings of a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flags {
    Same,
    Forgotten,
    Retention(usize),
    OtherPlace,
    OffAndOn,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disaster {
    Plain,
    /// Objects and volumes change up to the last `status`, and nobody waits for their backup.
    AmidWrites,
    AfterVerify,
    /// The bucket has been broken for a while.
    DuringOutage,
    /// The folder is lost too, and a copy of it has another path.
    OffSiteCopy,
    /// The copy was made while the cluster ran. Only a last step.
    LiveCopy(Copying),
    /// The bucket breaks while the volumes are on their way back.
    OutageInRestore,
}

/// The order in which a program copies a folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Copying {
    /// As `rsync`: it lists all files, and reads them much later.
    ListFirst,
    /// As `cp -r`: it lists each folder when its turn comes.
    VolumesFirst,
    VolumesLast,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        let random = &mut StdRng::seed_from_u64(seed);
        let shape = match random.random_range(0..100) {
            0..70 => Shape::OneMachine,
            70..94 => Shape::MasterAndNode,
            _ => Shape::ThreeMasters,
        };
        let style = match random.random_range(0..10) {
            0..6 => Style::Url,
            6..9 => Style::Continuous,
            _ => Style::SnapshotsOnly,
        };
        let settings = Settings {
            style,
            in_file: random.random_bool(0.4),
            retention: random.random_range(0..4),
            has_passphrase: random.random_bool(0.1),
            has_schedule: random.random_bool(0.15),
        };

        let mut steps = vec![Step::BackUp(DATABASE)];
        for _ in 0..random.random_range(8..15) {
            let is_ordinary = random.random_bool(0.75);
            steps.push(if is_ordinary { draw_step(random, shape) } else { draw_hardship(random) });
        }
        steps.push(Step::LoseAll(match random.random_range(0..14) {
            0 => Disaster::Plain,
            1..4 => Disaster::AmidWrites,
            4..7 => Disaster::AfterVerify,
            7 => Disaster::DuringOutage,
            8 => Disaster::OffSiteCopy,
            9..11 => Disaster::LiveCopy(Copying::ListFirst),
            11 => Disaster::LiveCopy(Copying::VolumesFirst),
            12 => Disaster::LiveCopy(Copying::VolumesLast),
            _ => Disaster::OutageInRestore,
        }));
        Self { shape, settings, steps }
    }

    pub(super) fn steps_the_clock(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::SetClock { .. }))
    }
}

fn draw_step(random: &mut StdRng, shape: Shape) -> Step {
    let claim = draw_claim(random);
    let undo = [Undo::Never, Undo::Never, Undo::Rewind, Undo::Rewind, Undo::RestoreCluster];
    let undo = one_of(random, &undo);
    let coin = random.random_bool(0.5);
    let pick = random.random_range(0..1000);

    let end = if shape == Shape::OneMachine { 100 } else { 128 };
    match random.random_range(0..end) {
        0..12 => Step::Write(claim),
        12..18 => Step::Push(claim.namespace),
        18..36 => Step::BackUp(claim),
        36..41 => Step::Snapshot,
        41..45 => Step::Prune(claim),
        45..51 => Step::DeleteClaim(claim, undo),
        51..54 => Step::DeleteNamespace(claim, undo),
        54..62 => Step::RestoreNewest(claim),
        62..67 => Step::RestoreVersion { claim, pick, in_place: coin },
        67..72 => Step::RewindClaim { claim, pick },
        72 => Step::RestoreBeforeSwitch(claim),
        73..75 => Step::RestoreRevision { pick },
        75..78 => Step::Drill { own_place: random.random_bool(0.3) },
        78..81 => Step::Clone { copy_first: coin },
        81..90 => Step::Restart { flags: draw_flags(random), crash: coin },
        90..95 => Step::SetClock { offset_seconds: one_of(random, &CLOCK_OFFSETS[1..]) },
        95..98 => Step::BreakBucket,
        98..100 => Step::LoseAll(Disaster::Plain),
        100..112 => Step::Move(claim),
        112..120 => Step::Drain { claim, remove: coin },
        _ => Step::LoseMachine { claim, by_removal: coin },
    }
}

/// A step in which the workload or the bucket makes a backup hard to use.
fn draw_hardship(random: &mut StdRng) -> Step {
    let claim = draw_claim(random);
    let part = one_of(random, &[Part::Pack, Part::Pack, Part::Index, Part::Key]);
    let harm = one_of(random, &[Harm::Loss, Harm::Rot]);
    let coin = random.random_bool(0.5);

    match random.random_range(0..100) {
        0..18 => Step::SaveLedger { by_snapshot: coin },
        18..30 => Step::RewindLedger { by_snapshot: coin },
        30..55 => Step::DamageVersion { claim, part, harm, by_hand: coin },
        55..62 => Step::DamageChanges(harm),
        62..69 => Step::DamageHeartbeats(harm),
        69..76 => Step::EmptyBucket,
        76..84 => Step::ChangePlace(claim),
        84..94 => Step::RestoreFromFormer(claim),
        _ => Step::RestoreThroughOutage(claim),
    }
}

fn draw_claim(random: &mut StdRng) -> Claim {
    one_of(random, &[DATABASE, DATABASE, DATABASE, WIKI, NAMESAKE])
}

fn draw_flags(random: &mut StdRng) -> Flags {
    match random.random_range(0..10) {
        0 => Flags::Same,
        1..5 => Flags::Forgotten,
        5..8 => Flags::Retention(random.random_range(0..4)),
        8 => Flags::OtherPlace,
        _ => Flags::OffAndOn,
    }
}

fn one_of<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}
