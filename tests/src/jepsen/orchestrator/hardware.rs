//! A machine with a disk and a clock of its own, where the faults of a run need them.

use std::ops::Deref;
use std::process::Command;

use crate::jepsen::clock::Clock;
use crate::jepsen::plan::Kind;
use crate::jepsen::volume::Volume;
use crate::machines::{Machine, Machines};
use crate::process::eventually;
use crate::world::run;

/// A machine that faults can happen to.
pub(super) struct Target<'a> {
    cluster: &'a Machines,
    machine: &'a Machine,
    disk: Option<Volume>,
    clock: Option<Clock>,
}

impl<'a> Target<'a> {
    /// Reboots the machine if `faults` need a disk or a clock, and does not wait until it is ready.
    pub(super) fn new(
        cluster: &'a Machines,
        machine: &'a Machine,
        faults: &[Kind],
    ) -> Result<Self, String> {
        let file = machine.data_dir().with_extension("clock");
        let clock = faults.contains(&Kind::Clock).then(|| Clock::in_file(file)).transpose()?;
        let needs_disk = faults.contains(&Kind::Stall) || faults.contains(&Kind::Full);
        let mut target = Self { cluster, machine, disk: None, clock };
        if needs_disk || target.clock.is_some() {
            // A machine gets the host's mounts when it boots.
            machine.power_off();
            target.disk = needs_disk.then(|| move_to_volume(machine));
            target.launch();
        }
        Ok(target)
    }

    /// Starts `up`. Does not wait until it is ready, which may take a quorum.
    pub(super) fn launch(&self) {
        let mut command = self.up_command(&[]);
        if let Some(clock) = &self.clock {
            // A process that is killed would leave the library's shared memory behind.
            clock.give(command.env("FAKETIME_DISABLE_SHM", "1"));
        }
        self.spawn(&mut command);
        eventually(&format!("`up` starts on {}", self.name()), || self.pid());
    }

    pub(super) fn disk(&self) -> &Volume {
        self.disk.as_ref().expect("the run has faults of disks")
    }

    pub(super) fn clock(&self) -> &Clock {
        self.clock.as_ref().expect("the run has faults of clocks")
    }
}

impl Deref for Target<'_> {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        self.machine
    }
}

impl Drop for Target<'_> {
    /// Stops the pods while the disk that lists them is still mounted.
    fn drop(&mut self) {
        if let Some(disk) = &self.disk {
            disk.thaw();
            disk.empty();
            self.cluster.orchestrator(&["machine", "stop", self.name(), "--power-off"]);
        }
    }
}

/// Mounts a copy over the data directory. `down --purge` later works from the original.
fn move_to_volume(machine: &Machine) -> Volume {
    let data = machine.data_dir();
    let copy = data.with_extension("copy");
    // `up` makes the reserve anew, in a size that suits the disk.
    run(Command::new("rm").arg("-rf").arg(data.join("reserve")));
    run(Command::new("cp").arg("-al").args([&data, &copy]));
    let volume = Volume::new(&data);
    run(Command::new("cp").arg("-aT").args([&copy, &data]));
    std::fs::remove_dir_all(copy).expect("the folder is ours");
    volume
}
