//! The protocol between kubelet and shim: one JSON object per line.
//!
//! A connection carries one request and its answer, with these exceptions. `Watch` is answered by
//! the whole state now and again after each change. Whole states, not events: a reader that was away
//! lost nothing. `Exec` and `Attach` are answered by `Streams`, which brings open files along, and
//! last as long as their connection: the shim passes no byte of an exec, the two ends are pipes.
//!
//! Both ends come from one binary at pod start, but a newer kubelet may adopt an older shim, so
//! requests and fields may be added here and never change their meaning.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The error for an exec or attach in a container that has terminated.
pub(super) const NOT_RUNNING: &str = "container is in CONTAINER_EXITED state";

/// A longer request is refused.
pub(super) const REQUEST_BYTES_MAX: usize = 1 << 20;

/// The pod-level facts a shim needs before its first container.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Sandbox {
    /// Host name inside the pod.
    pub hostname: String,
    /// The pod stays in the node's network namespace.
    pub host_network: bool,
    /// The pod stays in the node's ipc namespace.
    #[serde(default)]
    pub host_ipc: bool,
    /// All containers are in one pid namespace.
    #[serde(default)]
    pub share_pids: bool,
    /// Settings of the kernel for the pod's own namespaces, by name.
    #[serde(default)]
    pub sysctls: BTreeMap<String, String>,
    /// Memory-backed volumes to mount.
    #[serde(default)]
    pub tmpfs: Vec<Tmpfs>,
}

/// A file system in memory, for a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tmpfs {
    /// The mount point.
    pub path: PathBuf,
    /// The size limit in bytes.
    pub size: Option<i64>,
    /// The group that owns the volume and every file made in it.
    #[serde(default)]
    pub group: Option<u32>,
}

/// A request, one line.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "kebab-case")]
pub(super) enum Request {
    /// Start a container; answered once its program runs or failed to.
    Start(Box<StartRequest>),
    /// Send a signal to a container's first process.
    Signal {
        /// The container.
        id: String,
        /// The signal's number.
        signal: i32,
    },
    /// Forget an exited container.
    Forget {
        /// The container.
        id: String,
    },
    /// Answer with the state.
    State,
    /// Answer with the state now and after every change.
    Watch,
    /// End, unless a container runs.
    Shutdown,
    /// Run one more program in a running container. Answered by its streams once it runs, and by its
    /// exit code. It is killed when the connection ends before it, unless it is `streaming`.
    Exec {
        /// The program.
        #[serde(flatten)]
        request: ExecRequest,
        /// A user's session, not a probe or hook: it counts towards the pod's limit, and gets
        /// SIGHUP when the connection ends. Older shims ignore this.
        #[serde(default)]
        streaming: bool,
    },
    /// Follow a running container's own streams, answered by them.
    Attach {
        /// The container.
        id: String,
        /// Whether to attach to standard input, if the container takes any.
        stdin: bool,
        /// Whether to attach to standard output.
        stdout: bool,
        /// Whether to attach to standard error.
        stderr: bool,
    },
}

/// One more program for a running container. It runs as the container's own does.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ExecRequest {
    /// The container.
    pub id: String,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Whether the program's streams are one terminal.
    pub tty: bool,
    /// The terminal's size from the start.
    pub size: Option<WindowSize>,
}

/// One file descriptor of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Stream {
    /// The write end of the program's standard input.
    Stdin,
    /// The read end of the program's standard output.
    Stdout,
    /// The read end of the program's standard error.
    Stderr,
    /// A terminal's master: to write into and to resize; to read from unless `Stdout` came as well.
    Terminal,
}

/// A terminal's window, in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowSize {
    /// Width.
    pub columns: u16,
    /// Height.
    pub rows: u16,
}

/// All it takes to start one container.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StartRequest {
    /// The container's id, unique in the pod: its name and attempt.
    pub id: String,
    /// The container's name in the pod's spec.
    pub name: String,
    /// How many times the container was started before.
    pub attempt: u32,
    /// The image, as the status should name it.
    pub image: String,
    /// The image's digest.
    pub image_id: String,
    /// The OCI runtime configuration, complete but for the root's path.
    pub spec: serde_json::Value,
    /// Directory of all layers; `layers` are relative to it.
    pub layers_dir: PathBuf,
    /// Layer directories, uppermost first.
    pub layers: Vec<String>,
    /// The image's lock file, which the shim locks shared while the container lives.
    pub use_file: PathBuf,
    /// The lock files of the images that the container mounts as volumes.
    #[serde(default)]
    pub volume_use_files: Vec<PathBuf>,
    /// The CRI log.
    pub log: PathBuf,
    /// The container's cgroup, absolute below each controller's root.
    pub cgroup: String,
    /// Load a system call filter, then keep only these capabilities. The profile is the one in
    /// `spec`, or else the default one.
    pub seccomp: Option<Vec<String>>,
    /// The container gets all devices of the node.
    #[serde(default)]
    pub host_devices: bool,
    /// Keep the input open for clients to attach to.
    #[serde(default)]
    pub stdin: bool,
    /// The input ends with the first client that attached to it.
    #[serde(default)]
    pub stdin_once: bool,
}

/// A response, one line.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "kebab-case")]
pub(super) enum Response {
    /// The request succeeded.
    Ok,
    /// The state of all containers.
    State(State),
    /// Connected: one open file comes along for each of these.
    Streams {
        /// The streams, in the order of the file descriptors.
        streams: Vec<Stream>,
    },
    /// The program that was asked for ended.
    Exited {
        /// Its exit code; 128 + signal where a signal ended it.
        code: i32,
    },
    /// The request failed.
    Error {
        /// The error's text.
        message: String,
        /// The class of the error. Older shims leave it out.
        #[serde(default)]
        cause: Option<Cause>,
    },
}

/// Why a request was not done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Cause {
    /// The shim cannot read the request, so it is older than the kubelet.
    UnknownRequest,
    /// Any other cause, including those that only a newer shim knows.
    #[serde(other)]
    Failed,
}

impl Response {
    /// Whether the shim is too old for the request.
    pub(super) fn is_unknown_request(&self) -> bool {
        match self {
            Self::Error { cause: Some(cause), .. } => *cause == Cause::UnknownRequest,
            // A shim that names no cause passes on the words of serde. They cannot change any more.
            Self::Error { cause: None, message } => message.starts_with("unknown variant"),
            _ => false,
        }
    }

    pub(super) fn unknown_request(error: &serde_json::Error) -> Self {
        Self::Error { message: error.to_string(), cause: Some(Cause::UnknownRequest) }
    }

    pub(super) fn error(error: &impl ToString) -> Self {
        Self::Error { message: error.to_string(), cause: Some(Cause::Failed) }
    }
}

/// Every container the shim knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// Increases with every state sent to watchers. A requested state may overtake one on its way
    /// to a watcher, which uses this to ignore the older.
    #[serde(default)]
    pub version: u64,
    /// The shim's process.
    pub pid: i32,
    /// The first process of the pid namespace that the containers share, if they do.
    #[serde(default)]
    pub pause: Option<i32>,
    /// Containers by id.
    pub containers: BTreeMap<String, ContainerState>,
}

/// The state of one container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerState {
    /// The container's name in the pod's spec.
    pub name: String,
    /// How many times the container was started before.
    pub attempt: u32,
    /// The image, as given.
    pub image: String,
    /// The image's digest, as given.
    pub image_id: String,
    /// The first process, as the node sees it.
    pub pid: i32,
    /// The start time, in milliseconds since 1970.
    pub started_ms: i64,
    /// The container's phase.
    pub phase: ContainerPhase,
}

/// The phase of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "phase", rename_all = "kebab-case")]
pub enum ContainerPhase {
    /// The container is being created.
    Starting,
    /// The container's program runs.
    Running,
    /// The container could not be started.
    Failed {
        /// Why the start failed.
        message: String,
        /// The time of the failure, in milliseconds since 1970.
        finished_ms: i64,
    },
    /// The container's first process has exited.
    Exited {
        /// Its exit code; 128 + signal where a signal ended it.
        code: i32,
        /// The signal that ended it, or 0.
        signal: i32,
        /// Whether the OOM killer has killed any process of the container.
        oom: bool,
        /// The time of the exit, in milliseconds since 1970.
        finished_ms: i64,
    },
    /// The container ran under a shim that died, so its exit code is unknown.
    Lost {
        /// When a new shim found out, milliseconds since 1970.
        finished_ms: i64,
    },
}
