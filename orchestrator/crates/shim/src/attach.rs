//! Clients that follow a running container's own streams.
//!
//! Each gets a pipe of its own. What a client has not taken yet is kept for it, and meanwhile the
//! container's output waits, as it would for a slow terminal; a client that takes nothing for ten
//! seconds is cut off, so that nobody who walked away can stop a container.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use nix::unistd::pipe2;

use super::live::{Input, nonblocking};
use super::protocol::{Response, Stream};
use super::server::Shim;

/// A client that takes nothing for this long is cut off.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A container's output: its id, and which of the two.
type Source<'a> = (&'a str, usize);

/// Somebody who follows one output of a container.
struct Tap {
    client: u64,
    container: String,
    which: usize,
    pipe: File,
    /// Read from the container and not taken yet.
    pending: Vec<u8>,
    /// When something was last taken, while anything is pending.
    since: Instant,
    /// The output is over: what is pending is the last.
    ending: bool,
    broken: bool,
}

impl Tap {
    fn flush(&mut self) {
        while !self.pending.is_empty() {
            match self.pipe.write(&self.pending) {
                Ok(length) => {
                    self.pending.drain(..length);
                    self.since = Instant::now();
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.broken = error.kind() != io::ErrorKind::WouldBlock;
                    return;
                }
            }
        }
    }
}

/// Everybody who follows an output of this pod.
#[derive(Default)]
pub(super) struct Taps(Vec<Tap>);

impl Taps {
    fn of(&mut self, (container, which): Source<'_>) -> impl Iterator<Item = &mut Tap> {
        self.0.iter_mut().filter(move |tap| tap.container == container && tap.which == which)
    }

    /// Whether everybody has taken what there was.
    pub(super) fn have_room(&self, (container, which): Source<'_>) -> bool {
        let behind = |tap: &Tap| !tap.pending.is_empty();
        !self.0.iter().any(|tap| tap.container == container && tap.which == which && behind(tap))
    }

    /// Hands out what was read from an output.
    pub(super) fn push(&mut self, source: Source<'_>, bytes: &[u8]) {
        for tap in self.of(source) {
            if tap.pending.is_empty() {
                tap.since = Instant::now();
            }
            tap.pending.extend_from_slice(bytes);
            tap.flush();
        }
    }

    /// Nothing more will come from an output.
    pub(super) fn end(&mut self, source: Source<'_>) {
        self.of(source).for_each(|tap| tap.ending = true);
    }

    /// A client has left.
    pub(super) fn remove_client(&mut self, client: u64) {
        self.0.retain(|tap| tap.client != client);
    }

    /// Hands over what can be, and lets go of those who have everything or will not take it.
    pub(super) fn flush_and_prune(&mut self) {
        self.0.iter_mut().for_each(Tap::flush);
        self.0.retain(|tap| {
            let over = tap.ending && tap.pending.is_empty();
            let stuck = !tap.pending.is_empty() && tap.since.elapsed() >= STALL_TIMEOUT;
            !(tap.broken || over || stuck)
        });
    }

    /// The pipes that have to become writable.
    pub(super) fn awaited(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.0.iter().filter(|tap| !tap.pending.is_empty()).map(|tap| tap.pipe.as_fd())
    }

    /// How long until somebody has to be cut off.
    pub(super) fn timeout(&self) -> Option<Duration> {
        let behind = self.0.iter().filter(|tap| !tap.pending.is_empty());
        behind.map(|tap| STALL_TIMEOUT.saturating_sub(tap.since.elapsed())).min()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// How many clients follow something.
    pub(super) fn clients(&self) -> usize {
        let mut clients: Vec<u64> = self.0.iter().map(|tap| tap.client).collect();
        clients.dedup();
        clients.len()
    }
}

impl Shim {
    /// Connects a client to a container's streams: `wanted` are input, output and errors.
    pub(super) fn attach(&mut self, client: u64, id: &str, wanted: [bool; 3]) -> io::Result<()> {
        self.check_running(id)?;
        let Some(live) = self.live.get_mut(id) else { return Ok(()) };
        let [stdin, stdout, stderr] = wanted;
        let mut files: Vec<(Stream, OwnedFd)> = Vec::new();
        let input = match &live.input {
            // The first client takes the only end there is: when it goes, the input is over.
            Input::Pipe(_) if stdin && live.request.stdin_once => {
                match std::mem::replace(&mut live.input, Input::Closed) {
                    Input::Pipe(pipe) => Some((Stream::Stdin, pipe)),
                    _ => None,
                }
            }
            Input::Pipe(pipe) if stdin => Some((Stream::Stdin, pipe.try_clone()?)),
            // To be resized even by those who will not type.
            Input::Terminal(master) => Some((Stream::Terminal, master.try_clone()?)),
            _ => None,
        };
        files.extend(input);
        let outputs = [(stdout, Stream::Stdout), (stderr, Stream::Stderr)];
        for (which, (wanted, name)) in outputs.into_iter().enumerate() {
            if !wanted || live.outputs[which].pipe.is_none() {
                continue;
            }
            let (theirs, ours) = pipe2(OFlag::O_CLOEXEC)?;
            files.push((name, theirs));
            self.taps.0.push(Tap {
                client,
                container: id.to_owned(),
                which,
                pipe: nonblocking(ours)?,
                pending: Vec::new(),
                since: Instant::now(),
                ending: false,
                broken: false,
            });
        }
        self.send_streams(client, files);
        Ok(())
    }

    /// Answers with open files.
    pub(super) fn send_streams(&mut self, client: u64, files: Vec<(Stream, OwnedFd)>) {
        let (streams, files): (Vec<Stream>, Vec<OwnedFd>) = files.into_iter().unzip();
        let borrowed: Vec<BorrowedFd<'_>> = files.iter().map(AsFd::as_fd).collect();
        if let Some(client) = self.clients.iter_mut().find(|known| known.id == client) {
            client.send_with(&Response::Streams { streams }, &borrowed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_slow_client_is_waited_for_and_gets_everything() {
        let (theirs, ours) = pipe2(OFlag::O_CLOEXEC).expect("a pipe");
        let mut taps = Taps(vec![Tap {
            client: 1,
            container: "c".into(),
            which: 0,
            pipe: nonblocking(ours).expect("a pipe end"),
            pending: Vec::new(),
            since: Instant::now(),
            ending: false,
            broken: false,
        }]);
        assert!(taps.have_room(("c", 0)));
        let much = vec![7_u8; 100_000];
        taps.push(("c", 0), &much);
        assert!(!taps.have_room(("c", 0)), "more than a pipe holds");
        assert!(taps.have_room(("c", 1)) && taps.have_room(("d", 0)), "others go on");
        taps.end(("c", 0));
        taps.flush_and_prune();
        assert!(!taps.is_empty(), "the rest is still owed");
        let mut reader = File::from(theirs);
        let mut taken = 0;
        while !taps.is_empty() {
            taken += reader.read(&mut [0; 4096]).expect("reads");
            taps.flush_and_prune();
        }
        taken += reader.read_to_end(&mut Vec::new()).expect("reads");
        assert_eq!(taken, much.len());
    }
}
