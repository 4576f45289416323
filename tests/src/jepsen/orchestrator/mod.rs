//! Whether a whole cluster keeps Kubernetes' guarantees while masters and nodes fail.
//!
//! ```text
//!  seed ─▶ plan ─▶ nemesis ─▶ machines of `up --masters --nodes` ─▶ /proc ─▶ processes ─┐
//!                                 ▲ │ answers, events                                   ▼
//!                       work ─────┘ └──────▶ watch ──────────────────────▶ history.jsonl ─▶ check
//! ```
//!
//! - [`history`]: the words for what happened.
//! - `api`, `work`: clients that append to lists, roll out, delete and evict pods.
//! - `watch`, `processes`: observers of the API, and of the containers that really run.
//! - `hardware`, `nemesis`: what is done to machines; [`bugs`]: what is done to show that the checkers see.
//! - [`run`]: the order of it all; [`check`]: the verdict; [`figures`]: what was measured.
//!
//! [`upgrade`] and [`soak`] are runs without faults, each with a verdict of its own.

pub mod history;
pub mod api;
pub mod work;
pub mod watch;
mod processes;
mod hardware;
mod nemesis;
pub mod bugs;
pub mod run;
pub mod check;
pub mod figures;
pub mod upgrade;
mod connections;
pub mod soak;
