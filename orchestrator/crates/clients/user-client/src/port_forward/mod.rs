//! Connects clients on this machine to a port of a pod.
//!
//! `ports` finds the pod's port. `relay` copies one connection, which has a WebSocket of its own, so
//! that a slow one holds up no other.

mod ports;
mod relay;

use anyhow::{Result, ensure};
use object_model::Object;

pub use self::ports::resolve;
pub use self::relay::{CHUNK_BYTES, PING_INTERVAL, relay};
use crate::pods;

/// The path of the WebSocket to a port of a pod. Fails unless the pod runs.
pub fn path(pod: &Object, port: u16) -> Result<String> {
    let phase = pod.text("/status/phase").unwrap_or_default();
    ensure!(
        phase == "Running",
        "unable to forward port because pod is not running. Current status={phase}"
    );
    let pod = pods::resource().path(pod.namespace(), Some(pod.name()));
    Ok(format!("{pod}/portforward?ports={port}"))
}
