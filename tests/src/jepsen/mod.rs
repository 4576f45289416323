//! Whether a cluster keeps its guarantees while everything around it fails.
//!
//! A run starts real members, lets clients ask while faults happen, and writes down every call. Then
//! checkers judge the history, each by one guarantee. The history is a file, and can be judged again.
//!
//! ```text
//!  seed ─▶ plan ─▶ nemesis ─────▶ members (namespaces, processes)
//!                                    ▲ │ answers, events
//!                  work ─▶ clients ──┘ ▼
//!                              history.jsonl ─▶ check ─▶ verdict, time line
//! ```
//!
//! - [`history`]: the words for what happened; [`recorder`] writes them, [`wire`] speaks etcd's API.
//! - [`client`], [`work`]: who asks, and what.
//! - [`cluster`]: what can be done to members; [`members`], [`network`], [`volume`], [`clock`]: to real ones.
//! - [`delay`]: late delivery on single connections; [`relay`] puts it in front of a real member.
//! - [`plan`], [`nemesis`], [`operator`], [`supervisor`]: what is done to them.
//! - [`run`], [`progress`]: the order of it all.
//! - [`check`], [`timeline`]: the verdict, and a page that shows where to look.
//!
//! All that is about the store. [`orchestrator`] does the same for a whole cluster.

pub mod history;
pub mod recorder;
mod wire;
pub mod client;
pub mod work;
pub mod cluster;
pub mod network;
pub mod delay;
mod relay;
mod volume;
mod clock;
pub mod members;
pub mod plan;
mod operator;
mod supervisor;
mod resize;
mod nemesis;
pub mod injector;
pub mod progress;
pub mod run;
pub mod check;
pub mod timeline;
pub mod orchestrator;
