//! Machines that go on with the data directories of an archive, at the time when it was made.
//!
//! Certificates, kept logs, usage and the trash expire, so libfaketime shows `orchestrator` that time.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use jiff::Timestamp;
use serde_json::Value;

use crate::machines::{Machine, Machines};
use crate::process::eventually;
use crate::tools;
use crate::world::text;

/// A host of such machines. Added in the same order, they get the same addresses each time.
pub struct Past {
    /// Only its network and its images are used.
    pub host: Machines,
    program: PathBuf,
    libfaketime: PathBuf,
    clock_offset: i64,
}

impl Past {
    /// The clock is still the present one. None if the test is skipped.
    pub fn new(test: &str, program: PathBuf) -> Option<Self> {
        if !crate::root(test) {
            return None;
        }
        let Some(libfaketime) = tools::libfaketime() else {
            crate::skip(test, "needs libfaketime");
            return None;
        };
        let host = Machines::up(test, 1, 0, &[]);
        host.masters[0].kill();
        Some(Self { host, program, libfaketime, clock_offset: 0 })
    }

    /// Where an archive is unpacked: it has a folder for each machine.
    pub fn dir(&self) -> PathBuf {
        self.host.data_dir().join("machines")
    }

    /// Later commands see this time, in seconds since 1970.
    pub fn set_clock(&mut self, seconds: i64) {
        self.clock_offset = seconds - Timestamp::now().as_second();
    }

    /// Another run of the test may be using the cgroup that the archive names.
    pub fn rename_cgroup(&self, machine: &Machine) {
        let path = machine.data_dir().join("cluster.json");
        let record = fs::read(&path).expect("the archive has it");
        let mut record: Value = serde_json::from_slice(&record).expect("JSON");
        let host = self.host.process.pid().as_raw();
        record["node"]["name"] = format!("{:02x}{host:06x}", machine.address().octets()[3]).into();
        fs::write(path, record.to_string()).expect("the folder is ours");
    }

    /// `orchestrator ARGS` on a machine, by the clock of the archive.
    pub fn command(&self, machine: &Machine, args: &str) -> Command {
        let mut command = machine.command("env");
        command.arg(format!("LD_PRELOAD={}", self.libfaketime.display()));
        command.arg(format!("FAKETIME={:+}", self.clock_offset));
        command.args(["DONT_FAKE_MONOTONIC=1", "FAKETIME_DISABLE_SHM=1", "NO_FAKE_STAT=1"]);
        command.arg(&self.program).args(args.split(' '));
        command
    }

    /// What a client command prints on a master, once it succeeds.
    pub fn ask(&self, master: &Machine, args: &str) -> String {
        let mut command = self.command(master, args);
        command.env("KUBECONFIG", self.dir().join(master.name()).join("kubeconfig"));
        eventually(args, || {
            let output = command.output().expect("the binary starts");
            if !output.status.success() {
                eprintln!("{args}: {}", text(&output));
                return None;
            }
            Some(String::from_utf8_lossy(&output.stdout).into_owned())
        })
    }
}
