//! The `orchestrator …` commands that messages advise. Pasted into a shell, such a command acts on
//! the same cluster as the command that printed it.
//!
//! ```text
//! running:  orchestrator why db-0 --context staging
//! code:     advice::command!("delete pvc/{} -n {}", claim, namespace)
//! printed:  orchestrator delete pvc/data -n shop --context staging
//! ```
//!
//! [`Selection::command`] builds them all, and `accepted` says which flags a sub-command takes. The
//! process [`select`]s its cluster when it has read its flags or its kubeconfig.
//!
//! These flags mean nothing on another machine. So a command to be run there uses [`elsewhere!`] or
//! [`without_flags`]. A server suggests a command to its client with [`for_client!`], and the client
//! prints the server's errors, warnings, events and statuses [`with_missing_flags`].

mod selection;
mod accepted;
mod relayed;

use parking_lot::Mutex;

pub use self::selection::{Selection, quote};

static OF_PROCESS: Mutex<Option<Selection>> = Mutex::new(None);

tokio::task_local! {
    static OF_TASK: Selection;
}

/// A command for the selected cluster, as a `String`. Each `{}` takes one value, which is quoted.
/// The template has no other braces, so pass JSON as a value.
#[macro_export]
macro_rules! command {
    ($($arguments:tt)+) => { $crate::command_for!($crate::selection(), $($arguments)+) };
}

/// [`command!`] for another machine or cluster: it gets none of this process's flags.
#[macro_export]
macro_rules! elsewhere {
    ($($arguments:tt)+) => { $crate::command_for!($crate::Selection::default(), $($arguments)+) };
}

/// [`command!`] in a text that a server stores or sends. The client adds its own flags, if the
/// command stands between backticks. The module `relayed` must list the template.
#[macro_export]
macro_rules! for_client {
    ($($arguments:tt)+) => { $crate::elsewhere!($($arguments)+) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! command_for {
    ($selection:expr, $template:literal $(, $value:expr)* $(,)?) => {{
        // The compiler counts the values. `concat!` makes it refuse `{name}`, which gets no value.
        let _ = format_args!(concat!($template) $(, stringify!($value))*);
        $selection.command($template, &[$($value.to_string()),*])
    }};
}

/// Sets the cluster that this process works on.
pub fn select(selection: Selection) {
    *OF_PROCESS.lock() = Some(selection);
}

/// The selection of the enclosing [`scoped`] or [`without_flags`], or else of the process.
pub fn selection() -> Selection {
    OF_TASK.try_with(Clone::clone).unwrap_or_else(|_| OF_PROCESS.lock().clone().unwrap_or_default())
}

/// Runs `work` with its own selection, in a process that serves several clusters.
pub fn scoped<F: Future>(selection: Selection, work: F) -> impl Future<Output = F::Output> {
    OF_TASK.scope(selection, work)
}

/// Builds a text for other machines with code that uses [`command!`].
pub fn without_flags<T>(build: impl FnOnce() -> T) -> T {
    OF_TASK.sync_scope(Selection::default(), build)
}

/// Builds a command that needs more rights than the caller has, so it drops `--as` and `--user`.
pub fn for_administrator<T>(build: impl FnOnce() -> T) -> T {
    OF_TASK.sync_scope(selection().without_identity(), build)
}

/// Builds a text for a federation's hub, whose reader must fill in the context of this member.
pub fn for_hub<T>(build: impl FnOnce() -> T) -> T {
    let mut member = Selection::default();
    member.add("--context", "MEMBER");
    OF_TASK.sync_scope(member, build)
}

/// A server's message for people, with the selected cluster's flags in the commands of
/// [`for_client!`]. Not for logs of pods, users' data, or output that programs read.
pub fn with_missing_flags(text: &str) -> String {
    relayed::with_flags(text, &selection())
}

/// Each command of [`for_client!`] without and with the selected cluster's flags, for a web page
/// that does the work of [`with_missing_flags`]. `'{}'` stands for a name.
pub fn replacements() -> Vec<[String; 2]> {
    relayed::replacements(&selection())
}

#[cfg(test)]
mod tests;
