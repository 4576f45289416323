//! Carries out a plan of faults on machines. Masters and nodes each have a lane with one fault at a
//! time, so that faults of the two overlap.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::hardware::Target;
use super::history::{self, Record, Recorder};
use crate::jepsen::network::Loss;
use crate::jepsen::plan::{self, Fault, Kind, Shape, Step, Whom};
use crate::machines::Machine;
use crate::tools;

/// The faults of a run that names none.
pub const KINDS: [Kind; 5] = [Kind::Kill, Kind::Restart, Kind::Pause, Kind::Partition, Kind::Power];
/// The further faults that can happen to a machine. Partitions include one-way loss.
pub const HALF_FAILURES: [Kind; 4] = [Kind::Stall, Kind::Full, Kind::Mtu, Kind::Clock];
/// The flag of `up` with which a [`LONG`] fault gets its machine's pods evicted.
pub(super) const SHORT_GRACE: &str = "--node-monitor-grace-period=15s";
/// Outlasts a change of the controllers' master, the grace period and the pods' toleration.
const LONG: Duration = Duration::from_secs(40);
/// The further time between two faults of a run with long ones.
const RECOVERY: Duration = Duration::from_secs(8);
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

/// Makes every other fault long, unless it hits several machines: the checker of budgets relies on
/// controllers that are never absent for long.
pub(super) fn lengthen(steps: &mut Vec<Step>, time: Duration) {
    let mut delay = Duration::ZERO;
    for (nth, step) in steps.iter_mut().enumerate() {
        step.at += delay;
        if nth % 2 == 0 && !matches!(step.fault, Fault::Kill(_, 2..) | Fault::Power(_, 2..)) {
            delay += LONG.saturating_sub(step.lasts);
            step.lasts = LONG;
        }
        delay += RECOVERY;
    }
    steps.retain(|step| step.at + step.lasts < time);
}

/// The machines of one lane.
pub(super) struct Nemesis<'a> {
    pub(super) targets: &'a [Target<'a>],
    pub(super) masters: &'a [Machine],
    pub(super) stop: &'a AtomicBool,
    pub(super) log: &'a Recorder,
}

impl<'a> Nemesis<'a> {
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
            machine.launch();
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

    fn victims(&self, fault: &Fault) -> Vec<&'a Target<'a>> {
        let (whom, count) = match *fault {
            Fault::Kill(whom, count) | Fault::Power(whom, count) => (whom, count),
            Fault::Restart(whom)
            | Fault::Pause(whom)
            | Fault::Partition(whom, _)
            | Fault::Mtu(whom, ..)
            | Fault::Stall(whom, _)
            | Fault::Full(whom)
            | Fault::Clock(whom, _) => (whom, 1),
            _ => unreachable!("{fault:?} is not among the kinds for machines"),
        };
        let first = match whom {
            Whom::Member(number) => number - 1,
            Whom::Leader => self.targets.iter().position(|it| leads_store(it)).unwrap_or(0),
        };
        self.targets.iter().cycle().skip(first).take(count.min(self.targets.len())).collect()
    }

    fn inflict(&self, fault: &Fault, victim: &Target<'_>) {
        match fault {
            Fault::Kill(..) => victim.kill(),
            Fault::Power(..) => victim.power_off(),
            Fault::Restart(_) => {
                victim.signal(Signal::SIGTERM);
                victim.wait();
            }
            Fault::Pause(_) => victim.freeze(),
            Fault::Partition(_, shape) => self.lose(victim, *shape, Loss::All),
            Fault::Mtu(_, shape, bytes) => self.lose(victim, *shape, Loss::LargerThan(*bytes)),
            Fault::Stall(..) => victim.disk().stall(true),
            Fault::Full(_) => victim.disk().fill(),
            Fault::Clock(_, seconds) => victim.clock().set(*seconds),
            _ => unreachable!("{fault:?} is not among the kinds for machines"),
        }
    }

    fn lose(&self, victim: &Machine, shape: Shape, loss: Loss) {
        let port = victim.port();
        let (sent, received) = (format!("iif {port}"), format!("oif {port}"));
        // By address, since asking for another machine's port would switch it on.
        let others = self.masters.iter().filter(|it| it.name() != victim.name());
        let with_masters = others.map(Machine::address).map(|other| {
            [format!("{sent} ip daddr {other}"), format!("{received} ip saddr {other}")]
        });
        let links: Vec<String> = match shape {
            Shape::Alone => vec![sent, received],
            Shape::Mute => vec![sent],
            Shape::Deaf => vec![received],
            // Clients still reach it in these two.
            Shape::Halves => with_masters.flatten().collect(),
            Shape::Bridge => with_masters.take(1).flatten().collect(),
        };
        let lost = links.iter().map(|link| format!("{link} {}", loss.matcher()));
        victim.drop_frames(&Vec::from_iter(lost));
    }
}

fn heal(fault: &Fault, victim: &Target<'_>) {
    match fault {
        Fault::Pause(_) => victim.thaw(),
        Fault::Partition(..) | Fault::Mtu(..) => victim.heal(),
        Fault::Stall(_, true) if victim.pid().is_some() => {
            // It cannot end while it waits for the disk.
            victim.signal(Signal::SIGKILL);
            victim.disk().thaw();
            victim.wait();
            victim.launch();
        }
        Fault::Stall(..) => victim.disk().thaw(),
        Fault::Full(_) => victim.disk().empty(),
        Fault::Clock(..) => victim.clock().set(0),
        _ => victim.launch(),
    }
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
