//! Keeps a client from the API until its owner allows it.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::Client;
use object_model::Status;

/// How long a request waits at a closed gate. Then it fails as if no server were there.
const WAIT_MAX: Duration = Duration::from_secs(3);

impl Client {
    /// A handle to the same connection whose requests are sent only while `is_open` is true.
    #[must_use]
    pub fn gated(&self, is_open: watch::Receiver<bool>) -> Self {
        Self { gate: Some(is_open), ..self.clone() }
    }

    pub(crate) async fn pass_gate(&self) -> Result<(), Status> {
        let Some(mut gate) = self.gate.clone().filter(|gate| !*gate.borrow()) else {
            return Ok(());
        };
        // That no server can be reached is the better reason, and may be known sooner.
        self.connection().await?;
        match timeout(WAIT_MAX, gate.wait_for(|is_open| *is_open)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Status::unavailable("checking that no other machine runs as this node")),
        }
    }
}
