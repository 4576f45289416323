//! Released methods that have been renamed. Rust allows their aliases only in the crate of the type.

use std::sync::Arc;

use crate::{Handle, PeerHandler, Unavailable};

impl Handle {
    #[deprecated(note = "renamed to `peer_handler`")]
    pub fn from_peers(&self) -> Result<Arc<dyn PeerHandler>, Unavailable> {
        self.peer_handler()
    }

    #[deprecated(note = "renamed to `transfer_leadership`")]
    pub async fn hand_over(&self, to: Option<u64>) -> Result<(), Unavailable> {
        self.transfer_leadership(to).await
    }

    #[deprecated(note = "renamed to `is_sole_voter`")]
    pub fn is_alone(&self) -> bool {
        self.is_sole_voter()
    }
}
