//! A child process whose output goes to a file, which is ended by its own pid and never outlives
//! the test that started it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// How long a test waits for something that a healthy machine does in well under a second.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The pause between two looks at a child's log or status.
const PROCESS_POLL: Duration = Duration::from_millis(5);

/// A running child.
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts `command` with both output streams going to `log`.
    pub fn start(command: &mut Command, log: &Path) -> Self {
        let file = File::options().create(true).append(true).open(log).expect("log file opens");
        let twin = file.try_clone().expect("a file handle can be cloned");
        let child = command
            .stdin(Stdio::null())
            .stdout(file)
            .stderr(twin)
            .spawn()
            .unwrap_or_else(|error| panic!("{command:?} does not start: {error}"));
        Self { child, log: log.to_path_buf() }
    }

    /// The process id.
    pub fn pid(&self) -> Pid {
        Pid::from_raw(i32::try_from(self.child.id()).expect("a pid fits"))
    }

    /// Everything it has written.
    pub fn output(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// How it ended, if it has.
    ///
    /// # Panics
    /// When somebody else has waited for it.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child can be waited for")
    }

    /// Waits until the output after `from` bytes holds `text`.
    ///
    /// # Panics
    /// When the process ends or patience does.
    pub fn wait_for(&mut self, text: &str, from: usize) {
        let start = Instant::now();
        loop {
            if self.output().get(from..).is_some_and(|tail| tail.contains(text)) {
                return;
            }
            if let Some(status) = self.ended() {
                panic!("ended with {status} before saying {text:?}:\n{}", self.output());
            }
            assert!(start.elapsed() < PATIENCE, "never said {text:?}:\n{}", self.output());
            std::thread::sleep(PROCESS_POLL);
        }
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).expect("a signal reaches an own child");
    }

    /// Waits for the end.
    ///
    /// # Panics
    /// When patience ends first.
    pub fn wait(&mut self) -> ExitStatus {
        let start = Instant::now();
        loop {
            if let Some(status) = self.ended() {
                return status;
            }
            assert!(start.elapsed() < PATIENCE, "does not end:\n{}", self.output());
            std::thread::sleep(PROCESS_POLL);
        }
    }

    /// Ends it as a crash would.
    pub fn kill(&mut self) {
        // Both fail only when it has ended by itself, which is as good.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Asks it to stop and waits.
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::SIGTERM);
        self.wait()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The pause between two looks at something that has been awaited since `start`. A look may start a
/// `kubectl`, so the pause grows: it adds at most a quarter to the wait.
pub fn poll_interval(start: Instant) -> Duration {
    (start.elapsed() / 4).clamp(Duration::from_millis(2), Duration::from_millis(250))
}

/// Waits for a level condition.
///
/// # Panics
/// With `what` when patience ends first.
pub fn eventually<T>(what: &str, condition: impl FnMut() -> Option<T>) -> T {
    eventually_within(PATIENCE, what, condition)
}

/// [`eventually`] for a condition that waits for a timer longer than [`PATIENCE`].
pub fn eventually_within<T>(
    patience: Duration,
    what: &str,
    mut condition: impl FnMut() -> Option<T>,
) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(start.elapsed() < patience, "never happened: {what}");
        std::thread::sleep(poll_interval(start));
    }
}

/// The processes whose control group has `part` in its path.
pub fn in_cgroup(part: &str) -> Vec<i32> {
    let proc = std::fs::read_dir("/proc").expect("/proc is readable");
    proc.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|pid: &i32| {
            std::fs::read_to_string(format!("/proc/{pid}/cgroup"))
                .is_ok_and(|groups| groups.contains(part))
        })
        .collect()
}
