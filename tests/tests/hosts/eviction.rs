//! The node under pressure.
