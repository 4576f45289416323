//! Programs that clients run in a container beside its own.
//!
//! The client gets the far ends of the program's streams, so no data passes through the shim.
//!
//! If the connection ends before the program, a probe or hook is killed with all that it started.
//! A user's program gets SIGHUP, as from a terminal, so jobs under `nohup` or `setsid` run on.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use super::container::{self, Io};
use super::helper::{Helper, Report};
use super::live::nonblocking;
use super::process::Exit;
use super::protocol::{ContainerPhase, ExecRequest, NOT_RUNNING, Response, Stream};
use super::server::Shim;

/// More exec and attach sessions than this at once are refused. Probes and hooks do not count.
pub(super) const SESSIONS_MAX: usize = 1024;
/// Processes that keep forking through this many rounds of kills are left until the container ends.
const KILL_ROUNDS: usize = 64;

/// A program that a client runs.
pub(super) struct Exec {
    cgroup: String,
    /// The program's streams, until they are sent to the client.
    io: Option<Io>,
    /// The helper, until it has reported.
    pub(super) helper: Option<Helper>,
    /// The program's process, once it runs.
    pid: i32,
    /// A user's program, not a probe or hook.
    streaming: bool,
    /// Its client is gone.
    abandoned: bool,
}

impl Shim {
    /// Launches a program for a client; its streams follow when the helper reports.
    pub(super) fn exec(
        &mut self,
        client: u64,
        request: &ExecRequest,
        streaming: bool,
    ) -> io::Result<()> {
        self.check_running(&request.id)?;
        if streaming {
            self.admit_session(client)?;
        }
        let Some(live) = self.live.get(&request.id) else { return Ok(()) };
        let name = format!("exec-{client}");
        let init = self.state.containers[&request.id].pid;
        let launched = container::exec(&self.pod, &name, &live.request, init, request)?;
        let exec = Exec {
            cgroup: live.request.cgroup.clone(),
            io: Some(launched.io),
            helper: Some(launched.helper),
            pid: 0,
            streaming,
            abandoned: false,
        };
        self.execs.insert(client, exec);
        Ok(())
    }

    /// Lets a container's helpers report before its cgroup is killed, in which they are on v1. A
    /// program may end its container that quickly.
    pub(super) fn wait_for_helpers(&self, cgroup: &str) {
        let deadline = Instant::now() + Duration::from_secs(1);
        let execs = self.execs.values().filter(|exec| exec.cgroup == cgroup);
        for helper in execs.filter_map(|exec| exec.helper.as_ref()) {
            helper.wait(deadline);
        }
    }

    /// Fails unless the container runs.
    pub(super) fn check_running(&self, id: &str) -> io::Result<()> {
        match self.state.containers.get(id) {
            None => Err(io::Error::other(format!("container not found ({id:?})"))),
            Some(container) if container.phase == ContainerPhase::Running => Ok(()),
            Some(_) => Err(io::Error::other(NOT_RUNNING)),
        }
    }

    /// Counts a client as a session until it disconnects. Fails at the pod's limit.
    pub(super) fn admit_session(&mut self, client: u64) -> io::Result<()> {
        if self.clients.iter().filter(|known| known.streams).count() >= SESSIONS_MAX {
            let message = format!("{SESSIONS_MAX} sessions are open in this pod already");
            return Err(io::Error::other(message));
        }
        if let Some(known) = self.clients.iter_mut().find(|known| known.id == client) {
            known.streams = true;
        }
        Ok(())
    }

    pub(super) fn read_exec_report(&mut self, client: u64) {
        let Some(exec) = self.execs.get_mut(&client) else { return };
        let Some(report) = exec.helper.as_mut().and_then(Helper::read) else { return };
        exec.helper = None;
        let io = exec.io.take();
        match report {
            Report::Running(pid) => {
                exec.pid = pid;
                let abandoned = exec.abandoned;
                match io.map(client_ends).transpose() {
                    Ok(files) => self.send_streams(client, files.unwrap_or_default()),
                    Err(error) => self.send(client, &Response::error(&error)),
                }
                if let Some(exit) = self.early.remove(&pid) {
                    self.exec_ended(pid, exit);
                } else if abandoned {
                    self.abandon(client);
                }
            }
            Report::Failed(message) => {
                self.execs.remove(&client);
                self.send(client, &Response::error(&message));
            }
        }
        self.forget_early_exits();
        if self.execs.values().all(|exec| exec.helper.is_none()) {
            self.live.keys().for_each(|id| container::remove_exec_sockets(&self.pod, id));
        }
    }

    /// Sends the exit code of `pid` to the client that started it; returns whether there is one.
    pub(super) fn exec_ended(&mut self, pid: i32, exit: Exit) -> bool {
        let found = self.execs.iter().find(|(_, exec)| exec.pid == pid).map(|(client, _)| *client);
        let Some(client) = found else { return false };
        self.execs.remove(&client);
        self.send(client, &Response::Exited { code: exit.code });
        true
    }

    /// Handles a client's disconnect: drops its taps and ends its program.
    pub(super) fn abandon(&mut self, client: u64) {
        self.taps.remove_client(client);
        let Some(exec) = self.execs.get_mut(&client) else { return };
        if exec.pid == 0 {
            exec.abandoned = true;
            return;
        }
        if exec.streaming {
            hang_up(exec.pid);
        } else {
            kill_session(&exec.cgroup, exec.pid);
        }
        self.execs.remove(&client);
    }
}

/// The client's ends of a program's streams.
fn client_ends(io: Io) -> io::Result<Vec<(Stream, std::os::fd::OwnedFd)>> {
    Ok(match io {
        Io::Pipes { stdin, stdout, stderr } => {
            vec![(Stream::Stdin, stdin), (Stream::Stdout, stdout), (Stream::Stderr, stderr)]
        }
        Io::Terminal(socket) => vec![(Stream::Terminal, nonblocking(socket.take()?)?.into())],
    })
}

/// Sends SIGHUP to the process group of `leader`. A shell passes it on to the jobs that it owns.
fn hang_up(leader: i32) {
    // A stopped process handles no signal.
    for signal in [Signal::SIGHUP, Signal::SIGCONT] {
        let _ = killpg(Pid::from_raw(leader), signal);
    }
}

/// Kills the session that `leader` opened and all that descends from it within the cgroup.
fn kill_session(cgroup: &str, leader: i32) {
    let mut killed = BTreeSet::new();
    // Repeat for processes forked meanwhile, until a round finds no new one.
    for _ in 0..KILL_ROUNDS {
        let stats = linux::cgroupfs::processes(cgroup).into_iter().filter_map(|pid| {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
            let (parent, session) = parent_and_session(&stat)?;
            Some((pid, parent, session))
        });
        let found: Vec<i32> = session(leader, stats).difference(&killed).copied().collect();
        if found.is_empty() {
            return;
        }
        for pid in found {
            // Gone already is as good as killed.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            killed.insert(pid);
        }
    }
}

/// Parses a `/proc/<pid>/stat`. The command name before the two fields may hold any character.
fn parent_and_session(stat: &str) -> Option<(i32, i32)> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(1);
    Some((fields.next()?.parse().ok()?, fields.nth(1)?.parse().ok()?))
}

/// The members of a session and their descendants, from triples of process, parent and session.
fn session(leader: i32, processes: impl Iterator<Item = (i32, i32, i32)>) -> BTreeSet<i32> {
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    let mut open = Vec::new();
    for (pid, parent, session) in processes {
        children.entry(parent).or_default().push(pid);
        if pid == leader || session == leader {
            open.push(pid);
        }
    }
    let mut found = BTreeSet::new();
    while let Some(pid) = open.pop() {
        if found.insert(pid) {
            open.extend(children.get(&pid).into_iter().flatten());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_its_members_and_their_descendants() {
        assert_eq!(parent_and_session("7 (a) b) S 3 7 5 0 -1"), Some((3, 5)));
        // 1 is the container's own; 9 left the session, and 10 is its child.
        let processes =
            [(1, 0, 1), (7, 0, 7), (8, 7, 7), (9, 8, 9), (10, 9, 9), (11, 1, 1), (12, 1, 7)];
        let found = session(7, processes.into_iter());
        assert_eq!(found, BTreeSet::from([7, 8, 9, 10, 12]));
    }
}
