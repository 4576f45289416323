//! The kubelet's end of an exec or attach session.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::client::{Shim, ShimError};
use super::protocol::{ExecRequest, NOT_RUNNING, Request, Response, Stream, WindowSize};
use super::{console, descriptors};

/// Probes and hooks capture at most this much of a program's output.
pub const CAPTURED_MAX: usize = 10 << 10;
/// Bounds the reads that drain a pipe after its program has exited.
const LEFTOVER_READS: u32 = 1024;

/// The exit code and output of a finished program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    /// Its exit code; 128 + signal where a signal ended it.
    pub code: i32,
    /// Output and errors as they came, at most 10 KiB.
    pub text: Vec<u8>,
}

/// Connected streams. A program started by [`Shim::open_exec`] gets SIGHUP when this is dropped
/// before it ended.
pub struct Session {
    /// To write into; dropping it ends the input. A terminal's input never ends.
    pub stdin: Option<Pipe>,
    /// To read from.
    pub stdout: Option<Pipe>,
    /// To read from.
    pub stderr: Option<Pipe>,
    /// To resize.
    pub terminal: Option<Terminal>,
    /// Yields the exit code.
    pub exit: Exit,
}

/// Maps a connection error to "not running": the shim ends with the pod's last container.
fn ended(error: io::Error) -> ShimError {
    use ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};
    match error.kind() {
        NotFound | ConnectionRefused | ConnectionReset | BrokenPipe | UnexpectedEof => {
            ShimError::Refused(NOT_RUNNING.to_owned())
        }
        _ => ShimError::Gone(error),
    }
}

impl Shim {
    /// Runs a program in a running container as the container's own program runs: user, environment,
    /// directory, capabilities, filter and cgroup. When it takes longer than `limit` it is killed
    /// with all that it started.
    pub async fn exec(
        &self,
        container: &str,
        command: &[String],
        limit: Duration,
    ) -> Result<Output, ShimError> {
        let request = ExecRequest {
            id: container.to_owned(),
            command: command.to_vec(),
            tty: false,
            size: None,
        };
        let request = Request::Exec { request, streaming: false };
        let run = async { self.open(&request).await?.capture().await };
        timeout(limit, run).await.unwrap_or(Err(ShimError::TimedOut(limit)))
    }

    /// Starts a program in a running container and hands over its streams.
    pub async fn open_exec(&self, request: ExecRequest) -> Result<Session, ShimError> {
        self.open(&Request::Exec { request, streaming: true }).await
    }

    /// Connects to a running container's own streams.
    pub async fn attach(
        &self,
        container: &str,
        stdin: bool,
        stdout: bool,
        stderr: bool,
    ) -> Result<Session, ShimError> {
        self.open(&Request::Attach { id: container.to_owned(), stdin, stdout, stderr }).await
    }

    async fn open(&self, request: &Request) -> Result<Session, ShimError> {
        let stream = self.send(request).await.map_err(ended)?;
        let mut exit = Exit { stream, text: Vec::new(), files: Vec::new() };
        match exit.read_response().await.map_err(ended)? {
            Response::Streams { streams } => {
                let files = std::mem::take(&mut exit.files);
                Session::connect(streams, files, exit).map_err(ShimError::Gone)
            }
            response if response.is_unknown_request() => Err(ShimError::Refused(
                "this pod was started by an older version, which can run nothing in its \
                     containers: delete the pod, so that a new one takes its place"
                    .to_owned(),
            )),
            Response::Error { message, .. } => Err(ShimError::Refused(message)),
            other => Err(ShimError::Refused(format!("unexpected answer {other:?}"))),
        }
    }
}

impl Session {
    fn connect(streams: Vec<Stream>, files: Vec<OwnedFd>, exit: Exit) -> io::Result<Self> {
        let mut session = Self { stdin: None, stdout: None, stderr: None, terminal: None, exit };
        for (name, file) in streams.into_iter().zip(files) {
            match name {
                Stream::Stdin => session.stdin = Some(Pipe::new(file)?),
                Stream::Stdout => session.stdout = Some(Pipe::new(file)?),
                Stream::Stderr => session.stderr = Some(Pipe::new(file)?),
                Stream::Terminal => session.terminal = Some(Terminal(file)),
            }
        }
        if let Some(Terminal(master)) = &session.terminal {
            session.stdin = Some(Pipe::new(master.try_clone()?)?);
            if session.stdout.is_none() {
                session.stdout = Some(Pipe::new(master.try_clone()?)?);
            }
        }
        Ok(session)
    }

    /// Ends the input, collects the output, and waits for the end.
    async fn capture(mut self) -> Result<Output, ShimError> {
        self.stdin = None;
        let mut text = Vec::new();
        let mut chunks = (vec![0; 4096], vec![0; 4096]);
        let code = loop {
            tokio::select! {
                code = self.exit.code() => break code?,
                length = read(&mut self.stdout, &mut chunks.0) => keep(&mut text, &chunks.0[..length]),
                length = read(&mut self.stderr, &mut chunks.1) => keep(&mut text, &chunks.1[..length]),
            }
        };
        // Drain the output written before the exit. Background processes may hold the pipes open
        // for ever.
        for mut pipe in [self.stdout, self.stderr].into_iter().flatten() {
            while let Some(length) = pipe.leftover(&mut chunks.0) {
                keep(&mut text, &chunks.0[..length]);
            }
        }
        Ok(Output { code, text })
    }
}

fn keep(text: &mut Vec<u8>, bytes: &[u8]) {
    let room = CAPTURED_MAX.saturating_sub(text.len());
    text.extend_from_slice(&bytes[..bytes.len().min(room)]);
}

/// Reads from an optional stream. Returns 0 once at its end, and after that never completes.
pub async fn read(pipe: &mut Option<Pipe>, buffer: &mut [u8]) -> usize {
    let Some(open) = pipe else { return std::future::pending().await };
    let length = open.read(buffer).await.unwrap_or(0);
    if length == 0 {
        *pipe = None;
    }
    length
}

/// The connection on which the shim reports the program's exit.
pub struct Exit {
    stream: UnixStream,
    text: Vec<u8>,
    files: Vec<OwnedFd>,
}

impl Exit {
    /// Waits for the program's exit code. Cancel-safe.
    pub async fn code(&mut self) -> Result<i32, ShimError> {
        match self.read_response().await.map_err(ShimError::Gone)? {
            Response::Exited { code } => Ok(code),
            Response::Error { message, .. } => Err(ShimError::Refused(message)),
            other => Err(ShimError::Refused(format!("unexpected answer {other:?}"))),
        }
    }

    async fn read_response(&mut self) -> io::Result<Response> {
        loop {
            if let Some(end) = self.text.iter().position(|byte| *byte == b'\n') {
                let rest = self.text.split_off(end + 1);
                let line = std::mem::replace(&mut self.text, rest);
                return Ok(serde_json::from_slice(&line)?);
            }
            let mut chunk = [0; 1024];
            let stream = &self.stream;
            let files = &mut self.files;
            let receive = || descriptors::receive(stream.as_fd(), &mut chunk, files);
            let length = stream.async_io(Interest::READABLE, receive).await?;
            if length == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            self.text.extend_from_slice(&chunk[..length]);
        }
    }
}

/// A terminal's master.
pub struct Terminal(OwnedFd);

impl Terminal {
    /// Sets the terminal's window size.
    pub fn resize(&self, size: WindowSize) -> io::Result<()> {
        console::resize(&self.0, size)
    }
}

/// One end of a pipe, or a terminal's.
pub struct Pipe {
    file: AsyncFd<File>,
    leftovers: u32,
}

impl Pipe {
    fn new(file: OwnedFd) -> io::Result<Self> {
        fcntl(&file, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        // SAFETY: a file keeps its descriptor for as long as it is registered.
        #[expect(unsafe_code, reason = "tokio has no safe wrapper for a terminal's master")]
        let file = unsafe { AsyncFd::register(File::from(file)) }?;
        Ok(Self { file, leftovers: 0 })
    }

    /// Reads what there is; 0 at the end.
    pub async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let outcome = self.file.async_io(Interest::READABLE, |mut file| file.read(buffer)).await;
        match outcome {
            // A terminal's master gives EIO once its program is gone.
            Err(error) if error.raw_os_error() == Some(nix::libc::EIO) => Ok(0),
            outcome => outcome,
        }
    }

    /// Reads buffered output after the program's exit; `None` when it is drained. Other processes
    /// may go on writing, so the number of reads is bounded.
    pub fn leftover(&mut self, buffer: &mut [u8]) -> Option<usize> {
        self.leftovers += 1;
        let length = self.file.get_ref().read(buffer).ok()?;
        (length > 0 && self.leftovers < LEFTOVER_READS).then_some(length)
    }

    /// Writes everything, as fast as it is taken.
    pub async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let length =
                self.file.async_io(Interest::WRITABLE, |mut file| file.write(bytes)).await?;
            bytes = &bytes[length..];
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::UnixListener;

    use super::*;

    #[test]
    fn the_cause_of_an_error_counts_and_not_its_words() {
        let is_unknown = |line: &str| {
            serde_json::from_str::<Response>(line).expect("a response").is_unknown_request()
        };
        let line = |response| serde_json::to_string::<Response>(&response).expect("is JSON");
        let error = serde_json::from_str::<Request>("{}").expect_err("is no request");
        assert!(is_unknown(&line(Response::unknown_request(&error))));
        assert!(!is_unknown(&line(Response::error(&"unknown variant: no such program"))));
        assert!(!is_unknown(r#"{"answer":"error","message":"","cause":"of-a-later-shim"}"#));
    }

    #[test]
    fn an_exec_is_understood_across_versions() {
        let older = r#"{"op":"exec","id":"a","command":["x"],"tty":false,"size":null}"#;
        let request: Request = serde_json::from_str(older).expect("is read");
        assert!(matches!(request, Request::Exec { streaming: false, .. }));
        let newer = serde_json::to_string(&request).expect("is JSON");
        assert_eq!(newer.replace(r#","streaming":false"#, ""), older);
    }

    #[tokio::test]
    async fn a_shim_of_an_older_version_says_what_to_do() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let socket = dir.path().join(super::super::SOCKET_FILE);
        let listener = UnixListener::bind(socket).expect("listens");
        let older = async {
            let (stream, _) = listener.accept().await.expect("accepts");
            let mut stream = BufReader::new(stream);
            stream.read_line(&mut String::new()).await.expect("is asked");
            let read_response =
                "{\"answer\":\"error\",\"message\":\"unknown variant `exec`, expected `start`\"}\n";
            stream.write_all(read_response.as_bytes()).await.expect("answers");
        };
        let shim = Shim::at(dir.path());
        let command = ["x".to_owned()];
        let (outcome, ()) = tokio::join!(shim.exec("a", &command, Duration::from_secs(30)), older);
        let message = outcome.expect_err("it cannot").to_string();
        assert!(
            message.contains("older version") && message.contains("delete the pod"),
            "{message}"
        );
    }
}
