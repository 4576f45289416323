//! The shim's one loop: everything it waits for goes through one poll(2).
//!
//! It polls the listening socket, clients, SIGCHLD by signalfd, helpers that report a start, the
//! output of containers, and the pipes of attached clients. Nothing in the loop blocks; a client
//! that does not read its response is dropped, and reads the whole state again when it reconnects.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

use super::attach::Taps;
use super::container::{self, Io};
use super::exec::{Exec, SESSIONS_MAX};
use super::helper::{Helper, Report};
use super::live::{Client, Input, Live, Output};
use super::log::{LogFile, LogRotation};
use super::process::{self, Exit};
use super::protocol::{
    ContainerPhase, ContainerState, Request, Response, Sandbox, StartRequest, State,
};
use super::{SANDBOX_FILE, SOCKET_FILE, STATE_FILE, binds, sandbox};

/// Clients beyond this many at once are refused. Sessions leave room for probes, hooks and the
/// kubelet's other requests.
const CLIENTS_MAX: usize = SESSIONS_MAX + 256;

/// Runs the shim for the pod directory named in `args`. No thread may exist when this is called.
pub fn main(args: Vec<OsString>) -> ExitCode {
    let outcome = match <[OsString; 1]>::try_from(args) {
        Ok([argument]) if argument == binds::HOOK_ARGUMENT => binds::run_hook(),
        Ok([directory]) => run(PathBuf::from(directory)),
        Err(args) if args.first().is_some_and(|first| first == super::watchdog::ARGUMENT) => {
            super::watchdog::run(&args[1..])
        }
        Err(_) => Err(io::Error::other("usage: orchestrator shim PODDIR (the kubelet starts it)")),
    };

    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "shim: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Makes the pod's sandbox, then serves requests until the shim is shut down.
fn run(pod: PathBuf) -> io::Result<()> {
    let signals = block_signals()?;
    process::set_up();
    nix::sys::prctl::set_child_subreaper(true)?;

    let sandbox: Sandbox = serde_json::from_slice(&std::fs::read(pod.join(SANDBOX_FILE))?)?;
    sandbox::enter(&pod, &sandbox)?;

    // The socket's path is relative, because such a path has 107 bytes at most.
    std::env::set_current_dir(&pod)?;
    let _ = std::fs::remove_file(SOCKET_FILE);
    let listener = UnixListener::bind(SOCKET_FILE)?;
    listener.set_nonblocking(true)?;

    let mut shim = Shim::new(pod);
    shim.state.pause =
        if sandbox.share_pids { Some(super::pause::start(&shim.pod)?) } else { None };
    shim.publish();

    // The kubelet reads this line, then the pipe's end.
    let mut out = io::stdout();
    out.write_all(b"ready\n")?;
    out.flush()?;
    let null = File::options().read(true).write(true).open("/dev/null")?;
    nix::unistd::dup2_stdout(&null)?;

    while !shim.is_done() {
        shim.poll_once(Some(&listener), &signals)?;
    }
    std::fs::remove_file(SOCKET_FILE)?;

    // Finish sending the containers' last output to attached clients.
    while !shim.taps.is_empty() {
        shim.poll_once(None, &signals)?;
    }
    Ok(())
}

/// Signals are read from a signalfd: those of terminals and service managers must not end containers.
fn block_signals() -> io::Result<SignalFd> {
    let mut mask = SigSet::empty();
    for signal in [Signal::SIGCHLD, Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM] {
        mask.add(signal);
    }
    // SIGPIPE is ignored by the Rust runtime already.
    mask.thread_block()?;
    Ok(SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?)
}

/// The state of the loop: the pod's containers, and the clients that are connected.
pub(super) struct Shim {
    pub(super) pod: PathBuf,
    pub(super) state: State,
    pub(super) live: BTreeMap<String, Live>,
    pub(super) clients: Vec<Client>,
    next_client: u64,
    /// Programs that clients run in containers, by client.
    pub(super) execs: BTreeMap<u64, Exec>,
    pub(super) taps: Taps,
    /// Exits seen before the report that says whose process it was.
    pub(super) early: BTreeMap<i32, Exit>,
    /// `state` has changed since it was last published.
    changed: bool,
    /// SIGTERM came, and no kubelet has begun to watch since.
    terminating: bool,
    done: bool,
}

/// The owner of a polled descriptor.
enum Source {
    Listener,
    Signals,
    Client(u64),
    Report(String),
    ExecReport(u64),
    Output(String, usize),
    /// An attached client's pipe is writable.
    Tap,
}

impl Shim {
    fn new(pod: PathBuf) -> Self {
        let pid = std::process::id().cast_signed();
        Self {
            pod,
            state: State { pid, ..inherited() },
            live: BTreeMap::new(),
            clients: Vec::new(),
            next_client: 0,
            execs: BTreeMap::new(),
            taps: Taps::default(),
            early: BTreeMap::new(),
            changed: false,
            terminating: false,
            done: false,
        }
    }

    /// After SIGTERM the shim ends once it has neither container nor kubelet, so that a machine
    /// that shuts down does not wait for it.
    fn is_done(&self) -> bool {
        self.done || (self.terminating && self.live.is_empty() && self.clients.is_empty())
    }

    /// Waits until a descriptor is ready, handles all ready ones, and publishes the new state.
    fn poll_once(&mut self, listener: Option<&UnixListener>, signals: &SignalFd) -> io::Result<()> {
        for source in self.wait(listener, signals)? {
            match source {
                Source::Listener => listener.into_iter().for_each(|listener| self.accept(listener)),
                Source::Signals => {
                    while let Ok(Some(signal)) = signals.read_signal() {
                        self.terminating |= signal.ssi_signo == Signal::SIGTERM as u32;
                    }
                    self.reap();
                }
                Source::Client(id) => self.serve(id),
                Source::Report(id) => self.read_report(&id),
                Source::ExecReport(client) => self.read_exec_report(client),
                Source::Output(id, which) => {
                    if let Some(live) = self.live.get_mut(&id) {
                        live.pump(which, &mut self.taps);
                    }
                }
                Source::Tap => {}
            }
        }

        self.taps.flush_and_prune();
        if std::mem::take(&mut self.changed) {
            self.state.version += 1;
            self.publish();
        }

        let gone: Vec<u64> = self.clients.iter().filter(|c| c.gone).map(|c| c.id).collect();
        gone.into_iter().for_each(|client| self.abandon(client));
        self.clients.retain(|client| !client.gone);
        Ok(())
    }

    /// Calls poll(2) on all descriptors, and returns the owners of those that are ready.
    fn wait(&self, listener: Option<&UnixListener>, signals: &SignalFd) -> io::Result<Vec<Source>> {
        let mut waited: Vec<(BorrowedFd<'_>, Source)> = vec![(signals.as_fd(), Source::Signals)];
        waited.extend(listener.map(|listener| (listener.as_fd(), Source::Listener)));
        for client in &self.clients {
            waited.push((client.stream.as_fd(), Source::Client(client.id)));
        }
        for (id, live) in &self.live {
            if let Some(helper) = &live.helper {
                waited.push((helper.pipe.as_fd(), Source::Report(id.clone())));
            }
            for (which, output) in live.outputs.iter().enumerate() {
                // A slow attached client applies backpressure to the container, as a terminal
                // would.
                if let Some(pipe) = &output.pipe
                    && self.taps.have_room((id, which))
                {
                    waited.push((pipe.as_fd(), Source::Output(id.clone(), which)));
                }
            }
        }
        for (client, exec) in &self.execs {
            if let Some(helper) = &exec.helper {
                waited.push((helper.pipe.as_fd(), Source::ExecReport(*client)));
            }
        }

        // The descriptors so far are polled for reading, the pipes to attached clients for writing.
        let inputs = waited.len();
        waited.extend(self.taps.awaited().map(|pipe| (pipe, Source::Tap)));
        let flags = |at| if at < inputs { PollFlags::POLLIN } else { PollFlags::POLLOUT };
        let mut polled: Vec<PollFd<'_>> =
            waited.iter().enumerate().map(|(at, (fd, _))| PollFd::new(*fd, flags(at))).collect();

        let timeout = self.taps.timeout().map_or(PollTimeout::NONE, |left| {
            PollTimeout::try_from(left + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX)
        });
        match poll(&mut polled, timeout) {
            Err(nix::Error::EINTR) => return Ok(Vec::new()),
            outcome => outcome?,
        };

        let ready: Vec<bool> = polled.iter().map(|fd| fd.any().unwrap_or(true)).collect();
        Ok(waited
            .into_iter()
            .zip(ready)
            .filter(|(_, ready)| *ready)
            .map(|((_, source), _)| source)
            .collect())
    }

    fn accept(&mut self, listener: &UnixListener) {
        while let Ok((stream, _)) = listener.accept() {
            if self.clients.len() >= CLIENTS_MAX || stream.set_nonblocking(true).is_err() {
                continue;
            }

            let id = self.next_client;
            self.next_client += 1;
            self.clients.push(Client {
                id,
                stream,
                input: Vec::new(),
                watches: false,
                streams: false,
                gone: false,
            });
        }
    }

    fn serve(&mut self, id: u64) {
        let Some(client) = self.clients.iter_mut().find(|client| client.id == id) else { return };
        let Some(line) = client.read_line() else { return };
        match serde_json::from_slice::<Request>(&line) {
            Ok(request) => self.handle(id, request),
            Err(error) => self.send(id, &Response::unknown_request(&error)),
        }
    }

    fn handle(&mut self, client: u64, request: Request) {
        let response = match request {
            Request::Start(request) => match self.start(*request, client) {
                // Answered when the helper reports.
                Ok(()) => return,
                Err(error) => Response::error(&error),
            },
            Request::Exec { request, streaming } => match self.exec(client, &request, streaming) {
                Ok(()) => return,
                Err(error) => Response::error(&error),
            },
            Request::Attach { id, stdin, stdout, stderr } => {
                match self.attach(client, &id, [stdin, stdout, stderr]) {
                    Ok(()) => return,
                    Err(error) => Response::error(&error),
                }
            }
            Request::Signal { id, signal } => self.signal(&id, signal),
            Request::Forget { id } => self.forget(&id),
            Request::State => Response::State(self.state.clone()),
            Request::Watch => {
                self.terminating = false;
                if let Some(watcher) = self.clients.iter_mut().find(|known| known.id == client) {
                    watcher.watches = true;
                }
                Response::State(self.state.clone())
            }
            Request::Shutdown if self.live.is_empty() => {
                self.done = true;
                Response::Ok
            }
            Request::Shutdown => Response::error(&"a container still runs"),
        };
        self.send(client, &response);
    }

    pub(super) fn send(&mut self, id: u64, response: &Response) {
        if let Some(client) = self.clients.iter_mut().find(|client| client.id == id) {
            client.send(response);
        }
    }

    /// Launches a container. `client` gets its response later, from [`Self::read_report`].
    fn start(&mut self, request: StartRequest, client: u64) -> io::Result<()> {
        if self.state.containers.contains_key(&request.id) {
            return Err(io::Error::other(format!("container {} exists", request.id)));
        }

        let log = LogFile::open(&request.log, LogRotation::of(&request.spec).unwrap_or_default())?;
        let started_ms = now_ms();
        let (launched, use_locks) = container::launch(&self.pod, &request)?;

        let id = request.id.clone();
        self.state.containers.insert(
            id.clone(),
            ContainerState {
                name: request.name.clone(),
                attempt: request.attempt,
                image: request.image.clone(),
                image_id: request.image_id.clone(),
                pid: 0,
                started_ms,
                phase: ContainerPhase::Starting,
            },
        );

        let (input, stdout, stderr) = match launched.io {
            // Nobody is going to write: the program reads the end at once.
            Io::Pipes { stdout, stderr, .. } if !request.stdin => {
                (Input::Closed, Some(stdout), Some(stderr))
            }
            Io::Pipes { stdin, stdout, stderr } => (Input::Pipe(stdin), Some(stdout), Some(stderr)),
            Io::Terminal(socket) => (Input::Awaited(socket), None, None),
        };
        let live = Live {
            input,
            outputs: [Output::new("stdout", stdout)?, Output::new("stderr", stderr)?],
            log,
            helper: Some(launched.helper),
            client: Some(client),
            _use_locks: use_locks,
            request,
        };
        self.live.insert(id, live);
        self.changed = true;
        Ok(())
    }

    /// Completes a container's start once its helper has reported, and responds to the client.
    fn read_report(&mut self, id: &str) {
        let Some(live) = self.live.get_mut(id) else { return };
        let Some(report) = live.helper.as_mut().and_then(Helper::read) else { return };
        live.helper = None;

        if matches!(report, Report::Running(_))
            && let Err(error) = live.take_terminal()
        {
            let _ = writeln!(io::stderr(), "shim: the terminal of {id}: {error}");
        }

        let client = live.client.take();
        let response = match report {
            Report::Running(pid) => {
                if let Some(container) = self.state.containers.get_mut(id) {
                    container.pid = pid;
                    container.phase = ContainerPhase::Running;
                    container.started_ms = now_ms();
                }

                // A short-lived program may have exited before the report named its pid.
                if let Some(exit) = self.early.remove(&pid) {
                    self.ended(pid, exit);
                }
                Response::Ok
            }
            Report::Failed(message) => {
                let finished_ms = now_ms();
                let phase = ContainerPhase::Failed { message: message.clone(), finished_ms };
                self.finish(id, phase);
                Response::error(&message)
            }
        };

        self.forget_early_exits();
        if let Some(client) = client {
            self.send(client, &response);
        }
        self.changed = true;
    }

    /// Whether any helper has yet to report its process.
    fn expects_reports(&self) -> bool {
        self.live.values().any(|live| live.helper.is_some())
            || self.execs.values().any(|exec| exec.helper.is_some())
    }

    pub(super) fn forget_early_exits(&mut self) {
        if !self.expects_reports() {
            // No pending report can claim them.
            self.early.clear();
        }
    }

    /// Collects every child that ended: first processes, helpers, execs, orphans of containers.
    fn reap(&mut self) {
        while let Some((pid, exit)) = process::reap() {
            // No container can start without the pause process: exit, so that the kubelet makes a
            // new sandbox.
            self.done |= self.state.pause == Some(pid);

            if !self.ended(pid, exit) && !self.exec_ended(pid, exit) && self.expects_reports() {
                self.early.insert(pid, exit);
            }
        }
    }

    /// Handles the exit of `pid` if it is a container's first process; returns whether it was.
    fn ended(&mut self, pid: i32, exit: Exit) -> bool {
        let running =
            |state: &ContainerState| state.pid == pid && state.phase == ContainerPhase::Running;
        let found = self.state.containers.iter().find(|(_, state)| running(state));
        let Some(id) = found.map(|(id, _)| id.clone()) else { return false };

        let oom = self
            .live
            .get(&id)
            .is_some_and(|live| linux::cgroupfs::oom_kills(&live.request.cgroup) > 0);
        let Exit { code, signal } = exit;
        self.finish(&id, ContainerPhase::Exited { code, signal, oom, finished_ms: now_ms() });
        true
    }

    /// Writes the last output, releases the container's resources, and records how it ended.
    fn finish(&mut self, id: &str, phase: ContainerPhase) {
        if let Some(mut live) = self.live.remove(id) {
            self.wait_for_helpers(&live.request.cgroup);

            // In a pid namespace that is not its own, a container's other processes outlive the
            // first. Survivors are reported below, when the cgroup cannot be removed.
            let _ = linux::cgroupfs::kill_all(&live.request.cgroup, Duration::from_secs(1));

            for which in 0..live.outputs.len() {
                while live.pump(which, &mut self.taps) {}
                live.close(which, &mut self.taps);
            }

            container::unmount_root(&self.pod, id);
            if let Err(error) = linux::cgroupfs::remove(&live.request.cgroup) {
                let _ = writeln!(io::stderr(), "shim: {}: {error}", live.request.cgroup);
            }
        }

        if let Some(container) = self.state.containers.get_mut(id) {
            container.phase = phase;
        }
        self.changed = true;
    }

    fn signal(&self, id: &str, signal: i32) -> Response {
        let outcome = match self.state.containers.get(id) {
            // Our own unreaped child: its number cannot have gone to another process.
            Some(state) if state.phase == ContainerPhase::Running => {
                process::signal(state.pid, signal).map_err(|error| error.to_string())
            }
            Some(_) => Ok(()),
            None => Err(format!("no container {id}")),
        };

        // Under cgroup v1, a frozen process does not die until it is thawed.
        if signal == nix::libc::SIGKILL
            && let Some(live) = self.live.get(id)
        {
            linux::cgroupfs::thaw(&live.request.cgroup);
        }

        match outcome {
            Ok(()) => Response::Ok,
            Err(message) => Response::error(&message),
        }
    }

    fn forget(&mut self, id: &str) -> Response {
        if self.live.contains_key(id) {
            return Response::error(&format!("container {id} runs"));
        }
        self.state.containers.remove(id);
        self.changed = true;
        Response::Ok
    }

    /// Publishes the state: to the file for later kubelets, and to the current watchers.
    fn publish(&mut self) {
        let write = || -> io::Result<()> {
            base::file::write_unsynced(
                STATE_FILE.as_ref(),
                &serde_json::to_vec(&self.state)?,
                0o666,
            )
        };
        if let Err(error) = write() {
            let _ = writeln!(io::stderr(), "shim: {STATE_FILE}: {error}");
        }

        let response = Response::State(self.state.clone());
        for client in self.clients.iter_mut().filter(|client| client.watches) {
            client.send(&response);
        }
    }
}

/// The state recorded by the pod's previous shim, with its running containers marked lost.
fn inherited() -> State {
    let mut state = std::fs::read(STATE_FILE)
        .ok()
        .and_then(|text| serde_json::from_slice::<State>(&text).ok())
        .unwrap_or_default();

    for container in state.containers.values_mut() {
        if matches!(container.phase, ContainerPhase::Starting | ContainerPhase::Running) {
            container.phase = ContainerPhase::Lost { finished_ms: now_ms() };
        }
    }
    state
}

fn now_ms() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX)
}
