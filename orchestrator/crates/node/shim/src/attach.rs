//! `attach`: clients that follow a running container's own streams.
//!
//! Each client gets its own pipe. Output that a client has not read is buffered, and the
//! container's output is blocked meanwhile, as by a slow terminal. A client that reads nothing for
//! ten seconds is cut off, so that an abandoned session cannot stall a container.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use nix::unistd::pipe2;

use super::live::{Input, nonblocking};
use super::protocol::{Response, Stream};
use super::server::Shim;

/// A client that reads nothing for this long is cut off.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A container's output: its id, and which of the two.
type Source<'a> = (&'a str, usize);

/// One client's subscription to one output of a container.
struct Tap {
    client: u64,
    container: String,
    which: usize,
    pipe: File,
    /// Read from the container, and not yet written to the client.
    pending: Vec<u8>,
    /// When the client last made progress, while data is pending.
    since: Instant,
    /// The output has ended: no data follows `pending`.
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

/// All subscriptions to the outputs of this pod.
#[derive(Default)]
pub(super) struct Taps(Vec<Tap>);

impl Taps {
    fn of(&mut self, (container, which): Source<'_>) -> impl Iterator<Item = &mut Tap> {
        self.0.iter_mut().filter(move |tap| tap.container == container && tap.which == which)
    }

    /// Whether no client of this output has data pending.
    pub(super) fn have_room(&self, (container, which): Source<'_>) -> bool {
        let behind = |tap: &Tap| !tap.pending.is_empty();
        !self.0.iter().any(|tap| tap.container == container && tap.which == which && behind(tap))
    }

    /// Passes data from an output to its clients.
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

    /// Writes pending data, and drops the taps that are finished, broken or stalled.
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

    /// The time until the first stalled client is cut off.
    pub(super) fn timeout(&self) -> Option<Duration> {
        let behind = self.0.iter().filter(|tap| !tap.pending.is_empty());
        behind.map(|tap| STALL_TIMEOUT.saturating_sub(tap.since.elapsed())).min()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Shim {
    /// Connects a client to a container's streams: `wanted` are input, output and errors.
    pub(super) fn attach(&mut self, client: u64, id: &str, wanted: [bool; 3]) -> io::Result<()> {
        self.check_running(id)?;
        self.admit_session(client)?;
        let Some(live) = self.live.get_mut(id) else { return Ok(()) };
        let [stdin, stdout, stderr] = wanted;
        let mut files: Vec<(Stream, OwnedFd)> = Vec::new();
        let input = match &live.input {
            // With `stdinOnce` the first client gets the only write end, so its departure closes
            // stdin.
            Input::Pipe(_) if stdin && live.request.stdin_once => {
                match std::mem::replace(&mut live.input, Input::Closed) {
                    Input::Pipe(pipe) => Some((Stream::Stdin, pipe)),
                    _ => None,
                }
            }
            Input::Pipe(pipe) if stdin => Some((Stream::Stdin, pipe.try_clone()?)),
            // Clients without stdin get it too, for resizing.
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

    /// Sends a client a `Streams` response with its file descriptors.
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
