//! Starts the holder. It and `init` report each step of their start on their standard output.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};

use anyhow::Context as _;

use crate::control::{self, Session};
use crate::{holder, id_map};

/// The report of one step.
type Step = Result<(), String>;

/// Connects to the cluster's holder, which is started if none runs.
pub(crate) fn connect_or_start(data_dir: &Path) -> anyhow::Result<Session> {
    use ErrorKind::{ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};

    // Of two commands at once, only one may start a holder.
    let folder = File::open(data_dir.join(crate::FOLDER))?;
    folder.lock()?;
    let of_absence = [NotFound, ConnectionRefused, ConnectionReset, UnexpectedEof];
    match Session::connect(data_dir) {
        Err(error) if of_absence.contains(&error.kind()) => {}
        session => return session.context("the holder of the namespaces does not answer"),
    }

    let mut holder = spawn(&mut role(holder::ROLE, &data_dir.canonicalize()?))?;
    if let Err(error) = guide(&mut holder) {
        let _ = holder.kill();
        let _ = holder.wait();
        return Err(error);
    }
    Ok(Session::connect(data_dir)?)
}

/// Maps the holder's ids, which only a process outside can do, and waits until it serves.
fn guide(holder: &mut Child) -> anyhow::Result<()> {
    await_step(holder)?;
    if !nix::unistd::geteuid().is_root() {
        id_map::write(holder.id()).context("cannot map this user into a user namespace")?;
    }
    drop(holder.stdin.take());
    await_step(holder)
}

/// This program, by its file if that can be reached: process lists show the file's name.
pub(crate) fn program(file: Option<PathBuf>) -> Command {
    Command::new(file.filter(|file| file.exists()).unwrap_or_else(|| "/proc/self/exe".into()))
}

/// The command line that [`crate::main`] reads.
pub(crate) fn role(name: &str, data_dir: &Path) -> Command {
    let mut command = program(std::env::current_exe().ok());
    command.args(["shim", crate::ROLE, name]).arg(data_dir);
    command
}

/// Starts a process that reports its steps, and keeps none of our standard streams open.
pub(crate) fn spawn(command: &mut Command) -> anyhow::Result<Child> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    command.spawn().context("cannot start this program again")
}

pub(crate) fn await_step(child: &mut Child) -> anyhow::Result<()> {
    let output = child.stdout.as_mut().expect("`spawn` gives it a pipe");
    let step: Step = control::receive(output).context("a process of the namespaces has died")?;
    step.map_err(anyhow::Error::msg)
}

pub(crate) fn report(step: &Step) -> io::Result<()> {
    io::stdout().write_all(&control::line(step)?)
}

pub(crate) fn report_end(outcome: anyhow::Result<()>) -> ExitCode {
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    let _ = report(&Err(format!("{error:#}")));
    ExitCode::FAILURE
}

/// Waits until the parent closes our standard input, or ends.
pub(crate) fn await_release() -> io::Result<()> {
    io::copy(&mut io::stdin(), &mut io::sink()).map(drop)
}
