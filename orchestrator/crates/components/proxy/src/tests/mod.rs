//! The plan against scripts, and its elements against real packets.

mod ranges;
mod script;
pub(crate) mod traffic;
mod upgrade;
