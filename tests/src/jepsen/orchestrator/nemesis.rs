//! Carries out a plan of faults on machines. Masters and nodes each have a lane with one fault at a
//! time, so that faults of the two overlap.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::history::{self, Record, Recorder};
use crate::jepsen::plan::{self, Fault, Kind, Shape, Step, Whom};
use crate::machines::Machine;
use crate::process::eventually;
use crate::tools;

/// The faults that can happen to a machine.
pub const KINDS: [Kind; 5] = [Kind::Kill, Kind::Restart, Kind::Pause, Kind::Partition, Kind::Power];
/// A plan for the store is stretched by this, so that faults outlast the controllers' lease.
const STRETCH: u32 = 2;

/// The lane of `count` machines.
pub(super) fn draw(seed: u64, kinds: &[Kind], count: usize, time: Duration) -> Vec<Step> {
    if count == 0 {
        return Vec::new();
    }
    // Even a machine that is alone in its lane can be cut off from others.
    let [steps, ..] = plan::draw(seed, kinds, false, count.max(2), time / STRETCH);
    let stretch = |step: Step| Step { at: step.at * STRETCH, lasts: step.lasts * STRETCH, ..step };
    steps.into_iter().map(stretch).collect()
}

/// The machines of one lane.
pub(super) struct Nemesis<'a> {
    pub(super) targets: &'a [Machine],
    pub(super) masters: &'a [Machine],
    pub(super) stop: &'a AtomicBool,
    pub(super) log: &'a Recorder,
}

impl Nemesis<'_> {
    /// Returns when `time` is up and every fault is healed.
    pub(super) fn run(&self, steps: &[Step], time: Duration) {
        let start = Instant::now();
        for Step { at, lasts, fault } in steps {
            if !self.sleep(at.saturating_sub(start.elapsed())) {
                break;
            }
            self.start_those_that_have_ended();
            let victims = self.victims(fault);
            let names = Vec::from_iter(victims.iter().map(|victim| victim.name())).join(", ");
            let (from, what) = (self.log.now(), format!("{fault:?}: {names}"));
            eprintln!("{:>5.1} s  {what}, for {lasts:.1?}", start.elapsed().as_secs_f64());
            victims.iter().for_each(|victim| self.inflict(fault, victim));
            self.sleep(*lasts);
            victims.iter().for_each(|victim| heal(fault, victim));
            self.log.write(&Record::Fault(history::Fault { from, to: self.log.now(), what }));
        }
        self.sleep(time.saturating_sub(start.elapsed()));
    }

    /// No fault of another machine is a reason for `up` to end.
    pub(super) fn start_those_that_have_ended(&self) {
        for machine in self.targets.iter().filter(|machine| machine.pid().is_none()) {
            let (name, output) = (machine.name(), machine.last_output());
            self.log.failure(format!("`up` on {name} has ended by itself:\n{output}"));
            start(machine);
        }
    }

    /// False if the run was stopped meanwhile.
    fn sleep(&self, time: Duration) -> bool {
        let end = Instant::now() + time;
        while Instant::now() < end && !self.stop.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(20));
        }
        !self.stop.load(Ordering::Relaxed)
    }

    fn victims(&self, fault: &Fault) -> Vec<&Machine> {
        let (whom, count) = match *fault {
            Fault::Kill(whom, count) | Fault::Power(whom, count) => (whom, count),
            Fault::Restart(whom) | Fault::Pause(whom) | Fault::Partition(whom, _) => (whom, 1),
            _ => unreachable!("{fault:?} is not among the kinds for machines"),
        };
        let first = match whom {
            Whom::Member(number) => number - 1,
            Whom::Leader => self.targets.iter().position(leads_store).unwrap_or(0),
        };
        self.targets.iter().cycle().skip(first).take(count.min(self.targets.len())).collect()
    }

    fn inflict(&self, fault: &Fault, victim: &Machine) {
        let mut masters = self.masters.iter().filter(|master| master.name() != victim.name());
        match fault {
            Fault::Kill(..) => victim.kill(),
            Fault::Power(..) => victim.power_off(),
            Fault::Restart(_) => {
                victim.signal(Signal::SIGTERM);
                victim.wait();
            }
            Fault::Pause(_) => victim.freeze(),
            Fault::Partition(_, Shape::Mute) => victim.mute(),
            Fault::Partition(_, Shape::Deaf) => victim.deafen(),
            // Clients still reach it in these two.
            Fault::Partition(_, Shape::Halves) => masters.for_each(|other| victim.cut_from(other)),
            Fault::Partition(_, Shape::Bridge) => {
                masters.next().into_iter().for_each(|other| victim.cut_from(other));
            }
            _ => victim.cut_off(),
        }
    }
}

fn heal(fault: &Fault, victim: &Machine) {
    match fault {
        Fault::Pause(_) => victim.thaw(),
        Fault::Partition(..) => victim.heal(),
        _ => start(victim),
    }
}

/// Does not wait until it is ready, which may take a quorum.
fn start(machine: &Machine) {
    machine.spawn(&mut machine.up_command(&[]));
    eventually(&format!("`up` starts on {}", machine.name()), || machine.pid());
}

/// Whether the machine's member of the store is the leader.
fn leads_store(machine: &Machine) -> bool {
    let script = r#"eval "$("$0" env)" && "$1" --command-timeout=1s endpoint status -w json"#;
    let mut command = machine.command("sh");
    command
        .args(["-c", script])
        .args([tools::ours("orchestrator"), tools::required("etcdctl-3.7")]);
    let printed = command.output().expect("the binary starts").stdout;
    serde_json::from_slice::<serde_json::Value>(&printed).is_ok_and(|all| {
        let status = &all[0]["Status"];
        status["leader"].is_number() && status["leader"] == status["header"]["member_id"]
    })
}
