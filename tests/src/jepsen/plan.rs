//! The schedule of faults, drawn from a seed.
//!
//! It has lanes that run side by side, each with one fault at a time. Disturbances take something from
//! the cluster for a while; chores are what an operator does meanwhile. Where faults are to overlap,
//! those of the network and the clocks have a third lane. The leader is only known when the time has
//! come, so a plan may name it without saying who it is.

use std::ops::Range;
use std::time::Duration;

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Kill -9 one member, several or all, and start them again
    Kill,
    /// Stop a member by SIGTERM and start it again
    Restart,
    /// Freeze a member and let it go on
    Pause,
    /// Cut links: one member off, halves, a ring with a gap, one way only
    Partition,
    /// Lose a part of the packets between members
    Loss,
    /// Kill members and lose what their disks had not synced
    Power,
    /// A disk takes nothing for a while; at times its member is killed before it goes on
    Stall,
    /// A disk holds up its writes, a tenth of a second at a time
    Slow,
    /// A disk has no room
    Full,
    /// A member's time of day jumps, and jumps back
    Clock,
    /// A member is lost with its data, and a new one takes its place
    Replace,
    /// Move leadership to another member
    Leader,
    /// Compact history
    Compact,
    /// Defragment a member
    Defragment,
    /// Read a snapshot from a member
    Snapshot,
    /// Delay each connection and direction by its own time, up to seconds; at times a member freezes too
    Delay,
    /// Remove all members but one and add them again, while the survivor's or a newcomer's database hangs
    Resize,
    /// Lose the large packets to or from one member, or both, as a wrong MTU does
    Mtu,
}

/// Who is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whom {
    /// Whoever leads when the time has come.
    Leader,
    /// A member, from 1.
    Member(usize),
}

/// How links are cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// One hears nobody and is heard by nobody.
    Alone,
    /// One is heard by nobody, and hears all.
    Mute,
    /// One hears nobody, and is heard by all.
    Deaf,
    /// One reaches both halves, which do not reach each other.
    Bridge,
    /// One and some others, fewer than half, are apart from the rest.
    Halves,
}

/// What is done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Kill so many members, beginning with one.
    Kill(Whom, usize),
    /// Stop one in order.
    Restart(Whom),
    /// Freeze one.
    Pause(Whom),
    /// Cut links around one.
    Partition(Whom, Shape),
    /// Lose so many packets in a hundred between all members.
    Loss(u8),
    /// Lose the packets of more than so many bytes on links around one.
    Mtu(Whom, Shape, u16),
    /// As [`Fault::Kill`], and their disks lose power.
    Power(Whom, usize),
    /// Let the disk of one hang; true if the member is killed at the end of that.
    Stall(Whom, bool),
    /// Slow the disk of one.
    Slow(Whom),
    /// Fill the disk of one.
    Full(Whom),
    /// Move the clock of one by so many seconds.
    Clock(Whom, i64),
    /// Put a new member, without data, in the place of one.
    Replace(Whom),
    /// Shrink the cluster to one, and grow it again; true if that one's apply is stalled meanwhile.
    Resize(Whom, bool),
    /// Give leadership to another member.
    Leader,
    /// Compact to so many revisions before the newest.
    Compact(i64),
    /// Defragment one.
    Defragment(Whom),
    /// Read a snapshot from one.
    Snapshot(Whom),
    /// Delay the connections on links around one.
    Delay(Whom, Delay),
}

/// How connections are delayed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delay {
    /// The links that are slow: those that a partition of this shape cuts.
    pub shape: Shape,
    /// What each connection draws its delay from, as a part of how long the fault lasts.
    pub percent: Range<u32>,
    /// The member is frozen until the first delayed packets arrive. It gives up no connection meanwhile,
    /// which a member that runs does after two election timeouts of silence.
    pub pause: bool,
}

/// A fault and its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// When it begins, after the run has.
    pub at: Duration,
    /// How long it lasts; a chore lasts as long as it takes.
    pub lasts: Duration,
    /// What is done.
    pub fault: Fault,
}

/// How long the cluster is left alone at the beginning.
const QUIET: Duration = Duration::from_secs(1);
/// How long links stay slow or lose large packets: several election timeouts.
const DELAY_LASTS_MS: Range<u64> = 3000..5000;

impl Kind {
    /// Its name on the command line.
    pub fn name(self) -> String {
        self.to_possible_value().expect("none is hidden").get_name().to_owned()
    }

    /// Whether it needs nothing but the API.
    pub fn is_chore(self) -> bool {
        matches!(self, Self::Leader | Self::Compact | Self::Defragment | Self::Snapshot)
    }

    /// Whether it needs nothing but processes and their network.
    pub fn is_simple(self) -> bool {
        !self.needs_volume() && self != Self::Clock
    }

    /// Whether it takes a disk that can be broken.
    pub fn needs_volume(self) -> bool {
        matches!(self, Self::Power | Self::Stall | Self::Slow | Self::Full | Self::Resize)
    }

    /// Whether it makes sense with so many members.
    pub fn suits(self, members: usize) -> bool {
        match self {
            Self::Partition
            | Self::Loss
            | Self::Mtu
            | Self::Delay
            | Self::Leader
            | Self::Resize => members > 1,
            // The others must be able to agree on it.
            Self::Replace => members > 2,
            _ => true,
        }
    }
}

/// Draws the lanes of a run of `time`.
pub fn draw(
    seed: u64,
    kinds: &[Kind],
    overlap: bool,
    members: usize,
    time: Duration,
) -> [Vec<Step>; 3] {
    let mut random = StdRng::seed_from_u64(seed);
    let (chores, disturbances): (Vec<Kind>, Vec<Kind>) =
        kinds.iter().filter(|kind| kind.suits(members)).partition(|kind| kind.is_chore());
    let overlaps =
        |kind| matches!(kind, Kind::Partition | Kind::Loss | Kind::Mtu | Kind::Delay | Kind::Clock);
    let (beside, disturbances): (Vec<Kind>, Vec<Kind>) =
        disturbances.iter().partition(|kind| overlap && overlaps(**kind));
    [
        lane(&mut random, &disturbances, members, time, 300..4500),
        lane(&mut random, &chores, members, time, 0..1),
        lane(&mut random, &beside, members, time, 300..4500),
    ]
}

/// Every kind has its turn before any has another, so that a short run meets them all.
fn lane(
    random: &mut StdRng,
    kinds: &[Kind],
    members: usize,
    time: Duration,
    lasts: Range<u64>,
) -> Vec<Step> {
    let (mut steps, mut at) = (Vec::new(), QUIET);
    let mut round = Vec::new();
    loop {
        if round.is_empty() {
            round.extend(kinds);
            round.shuffle(random);
        }
        let Some(kind) = round.pop() else { break };
        let lasts =
            if matches!(kind, Kind::Delay | Kind::Mtu) { DELAY_LASTS_MS } else { lasts.clone() };
        let lasts = Duration::from_millis(random.random_range(lasts));
        if at + lasts >= time {
            break;
        }
        let fault = fault(random, kind, members);
        steps.push(Step { at, lasts, fault });
        at += lasts + Duration::from_millis(random.random_range(500..2500));
    }
    steps
}

fn fault(random: &mut StdRng, kind: Kind, members: usize) -> Fault {
    let whom = if random.random_bool(0.4) {
        Whom::Leader
    } else {
        Whom::Member(random.random_range(1..=members))
    };
    match kind {
        Kind::Kill => Fault::Kill(whom, some(random, members)),
        Kind::Power => Fault::Power(whom, some(random, members)),
        Kind::Stall => Fault::Stall(whom, random.random_bool(0.5)),
        Kind::Restart => Fault::Restart(whom),
        Kind::Slow => Fault::Slow(whom),
        Kind::Full => Fault::Full(whom),
        Kind::Clock => {
            let far = random.random_range(1..100_000);
            Fault::Clock(whom, if random.random_bool(0.5) { far } else { -far })
        }
        Kind::Replace => Fault::Replace(whom),
        Kind::Resize => Fault::Resize(whom, random.random_bool(0.5)),
        Kind::Pause => Fault::Pause(whom),
        Kind::Partition => Fault::Partition(whom, shape(random)),
        Kind::Delay => delay(random, whom),
        Kind::Loss => Fault::Loss(random.random_range(5..50)),
        Kind::Mtu => Fault::Mtu(whom, shape(random), random.random_range(300..1400)),
        Kind::Leader => Fault::Leader,
        Kind::Compact => Fault::Compact(random.random_range(0..300)),
        Kind::Defragment => Fault::Defragment(whom),
        Kind::Snapshot => Fault::Snapshot(whom),
    }
}

fn shape(random: &mut StdRng) -> Shape {
    let shapes = [Shape::Alone, Shape::Mute, Shape::Deaf, Shape::Bridge, Shape::Halves];
    *shapes.choose(random).expect("there are some")
}

/// Half of the delays are aimed at the leader: it is replaced while it is frozen, and then gets the answers
/// from before that ahead of anything newer.
fn delay(random: &mut StdRng, whom: Whom) -> Fault {
    if random.random_bool(0.5) {
        let delay = Delay { shape: Shape::Deaf, percent: 65..80, pause: true };
        return Fault::Delay(Whom::Leader, delay);
    }
    let percent = 0..random.random_range(5..=100);
    Fault::Delay(whom, Delay { shape: shape(random), percent, pause: false })
}

/// One as a rule; now and then more than the cluster can do without, or all.
fn some(random: &mut StdRng, members: usize) -> usize {
    if random.random_bool(0.7) { 1 } else { random.random_range(1..=members) }
}

/// `many` members, beginning with `first`.
pub fn group(first: usize, many: usize, members: usize) -> Vec<usize> {
    (0..many).map(|n| (first - 1 + n) % members + 1).collect()
}

impl Shape {
    /// The links that are cut around `one`: from whom, and to whom.
    pub fn links(self, one: usize, members: usize) -> Vec<(usize, usize)> {
        let few = match self {
            Self::Alone | Self::Mute | Self::Deaf => vec![one],
            Self::Halves => group(one, members.div_ceil(2).max(2) - 1, members),
            // All but the bridge, in two halves.
            Self::Bridge => group(one % members + 1, (members - 1) / 2, members),
        };
        let mut links = Vec::new();
        for from in 1..=members {
            for to in 1..=members {
                let apart = few.contains(&from) != few.contains(&to);
                let cut = match self {
                    Self::Alone | Self::Halves => apart,
                    Self::Mute => apart && from == one,
                    Self::Deaf => apart && to == one,
                    Self::Bridge => apart && from != one && to != one,
                };
                if cut {
                    links.push((from, to));
                }
            }
        }
        links
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_repeats_its_plan_and_another_has_its_own() {
        let draw = |seed| draw(seed, Kind::value_variants(), true, 3, Duration::from_secs(60));
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }

    #[test]
    fn disturbances_follow_one_another_and_end_in_time() {
        let time = Duration::from_secs(120);
        for seed in 0..50 {
            let [disturbances, chores, beside] = draw(seed, Kind::value_variants(), false, 5, time);
            assert!(disturbances.len() > 15 && chores.len() > 30 && beside.is_empty());
            for pair in disturbances.windows(2) {
                assert!(pair[0].at + pair[0].lasts < pair[1].at);
            }
            assert!(disturbances.iter().all(|step| step.at + step.lasts < time));
        }
    }

    #[test]
    fn one_member_is_never_cut_off_from_itself() {
        let plan = draw(1, Kind::value_variants(), true, 1, Duration::from_secs(60));
        let all = plan.iter().flatten();
        assert!(all.clone().count() > 10);
        assert!(!all.into_iter().any(|step| {
            let fault = &step.fault;
            matches!(
                fault,
                Fault::Partition(..)
                    | Fault::Loss(_)
                    | Fault::Mtu(..)
                    | Fault::Delay(..)
                    | Fault::Leader
                    | Fault::Replace(_)
                    | Fault::Resize(..)
            )
        }));
    }

    #[test]
    fn shapes_cut_what_they_say() {
        assert_eq!(Shape::Alone.links(2, 3), [(1, 2), (2, 1), (2, 3), (3, 2)]);
        assert_eq!(Shape::Mute.links(2, 3), [(2, 1), (2, 3)]);
        assert_eq!(Shape::Deaf.links(2, 3), [(1, 2), (3, 2)]);
        // The first reaches the second and the third, which do not reach each other.
        assert_eq!(Shape::Bridge.links(1, 3), [(2, 3), (3, 2)]);
        // Two of five are apart from three.
        assert_eq!(Shape::Halves.links(5, 5).len(), 12);
        assert_eq!(Shape::Halves.links(1, 3), Shape::Alone.links(1, 3));
    }
}
