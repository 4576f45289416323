//! Former names of released items, kept as deprecated aliases.

use crate::{NetworkError, Route};

#[deprecated(note = "renamed to `Route`")]
pub type Routed = Route;

#[deprecated(note = "renamed to `list_routes`")]
pub async fn routed() -> Result<Vec<Route>, NetworkError> {
    crate::list_routes().await
}
