//! The folder's Jsonnet files, each evaluated in a process of its own.
//!
//! Jsonnet is a full language, so a mistake can loop for ever or take all memory. The child is this
//! binary in the [`ROLE`]. It limits itself, and writes one [`Message`] to a line: each file that it
//! is about to open, then the result. So even of a child that was killed the parent knows the inputs,
//! and runs it again only when one of them has changed.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, ExitStatus, Stdio};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::folder::{Contents, FILE_BYTES_MAX, Listing, Stamp};
use crate::parse::{self, Document};
use api::Object;
use object_files::Declared;
use object_files::jsonnet::{self, CPU_SECONDS_MAX, MEMORY_BYTES_MAX, Options};

/// The first argument of the child. The folder and the file follow.
pub const ROLE: &str = "evaluate-manifest";
/// Searched for imports. It is hidden, so nothing in it is applied.
const LIBRARY_FOLDER: &str = ".lib";

#[derive(Serialize, Deserialize)]
enum Message {
    /// A file that is looked for. Its absence is an input too.
    Input(PathBuf, Option<Stamp>),
    Objects(Vec<Value>),
    Error(String),
}

/// The last evaluation of each file.
#[derive(Default)]
pub(crate) struct Programs(BTreeMap<String, Evaluation>);

struct Evaluation {
    inputs: BTreeMap<PathBuf, Option<Stamp>>,
    result: Result<Vec<Document>, String>,
    /// It is not repeated for the same inputs. Errors are, since one of reading may pass; only an
    /// exceeded limit costs too much for that.
    is_final: bool,
}

impl Programs {
    /// Whether all inputs are as they were read.
    pub(crate) fn are_current(&self) -> bool {
        self.0.values().all(Evaluation::is_current)
    }

    /// Evaluates the listed files whose inputs have changed, and forgets those that are gone.
    pub(crate) async fn evaluate(&mut self, folder: &Path, listing: &Listing) {
        let mut before = std::mem::take(&mut self.0);
        for file in listing.programs() {
            let evaluation = match before.remove(file) {
                Some(known) if known.is_final && known.is_current() => known,
                _ => run_child(folder, file).await.unwrap_or_else(|error| Evaluation {
                    inputs: BTreeMap::new(),
                    result: Err(format!("{file}: cannot evaluate it: {error}")),
                    is_final: false,
                }),
            };
            self.0.insert(file.clone(), evaluation);
        }
    }

    pub(crate) fn add_to(&self, contents: &mut Contents) {
        for evaluation in self.0.values() {
            match &evaluation.result {
                Ok(documents) => contents.documents.extend_from_slice(documents),
                Err(error) => contents.errors.push(error.clone()),
            }
        }
    }
}

impl Evaluation {
    fn is_current(&self) -> bool {
        self.inputs.iter().all(|(path, known)| stamp(path) == *known)
    }
}

fn stamp(path: &Path) -> Option<Stamp> {
    path.metadata().ok().as_ref().map(Stamp::of)
}

async fn run_child(folder: &Path, file: &str) -> io::Result<Evaluation> {
    let mut child = tokio::process::Command::new("/proc/self/exe");
    child.arg0("orchestrator").arg(ROLE).arg(folder).arg(file).env_clear().kill_on_drop(true);
    // `output` would collect the standard error, where `std.trace` can write without end.
    child.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let output = child.spawn()?.wait_with_output().await?;
    let mut inputs = BTreeMap::new();
    let mut result = None;
    for message in serde_json::Deserializer::from_slice(&output.stdout).into_iter() {
        match message {
            Ok(Message::Input(path, stamp)) => drop(inputs.entry(path).or_insert(stamp)),
            Ok(Message::Objects(values)) => {
                let objects = values.into_iter().filter_map(Object::from_value);
                let declared = objects.map(|object| Declared { line: None, object });
                result = Some(parse::documents(file, declared.collect()));
            }
            Ok(Message::Error(error)) => result = Some(Err(error)),
            Err(_) => break,
        }
    }
    let is_final = !matches!(result, Some(Err(_)));
    let result = match result {
        Some(result) => result,
        None => Err(format!("{file}: {}", exceeded_limit(output.status)?)),
    };
    Ok(Evaluation { inputs, result, is_final })
}

/// Why a child ended without a result. An error, if it was none of its limits.
fn exceeded_limit(status: ExitStatus) -> io::Result<String> {
    match status.signal().and_then(|number| Signal::try_from(number).ok()) {
        Some(Signal::SIGXCPU) => Ok(format!("its evaluation takes more than {CPU_SECONDS_MAX} s")),
        Some(Signal::SIGABRT) => Ok(format!(
            "its evaluation needs more than {} MiB of memory, or is nested too deeply",
            MEMORY_BYTES_MAX >> 20
        )),
        _ => Err(io::Error::other(status.to_string())),
    }
}

/// The child: evaluates `file` of `folder`.
pub fn main(folder: &Path, file: &Path) -> ExitCode {
    let result = limit_this_process().and_then(|()| std::env::set_current_dir(folder));
    let result = result.and_then(|()| {
        let options = Options {
            library_paths: vec![LIBRARY_FOLDER.into()],
            confined_to: Some(folder.canonicalize()?),
            redacts_errors: true,
            ..Options::default()
        };
        let mut note = |path: &Path| drop(send(&Message::Input(folder.join(path), stamp(path))));
        object_files::on_a_large_stack(|| jsonnet::objects(file, &options, &mut note))
    });
    let message = match result {
        Ok(Ok(objects)) => within_size(file, objects),
        // Events and `status` have one line for each failure.
        Ok(Err(error)) => Message::Error(Vec::from_iter(error.lines().map(str::trim)).join("; ")),
        Err(_) => return ExitCode::FAILURE,
    };
    send(&message).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn limit_this_process() -> io::Result<()> {
    for (resource, limit) in [
        (Resource::RLIMIT_CPU, CPU_SECONDS_MAX),
        (Resource::RLIMIT_DATA, MEMORY_BYTES_MAX),
        (Resource::RLIMIT_CORE, 0),
    ] {
        // At its hard limit of time a process gets SIGKILL, which would not tell the cause.
        let hard = getrlimit(resource)?.1.min(limit * 2);
        setrlimit(resource, limit.min(hard), hard)?;
    }
    // A machine with less memory than the limit shall lose this process, and no other.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    Ok(())
}

fn within_size(file: &Path, objects: Vec<Object>) -> Message {
    let bytes: usize = objects.iter().map(|object| object.as_value().to_string().len()).sum();
    if bytes as u64 > FILE_BYTES_MAX {
        let limit = FILE_BYTES_MAX >> 20;
        return Message::Error(format!("{}: yields more than {limit} MiB", file.display()));
    }
    Message::Objects(objects.into_iter().map(Object::into_value).collect())
}

fn send(message: &Message) -> io::Result<()> {
    writeln!(io::stdout(), "{}", serde_json::to_string(message)?)
}
