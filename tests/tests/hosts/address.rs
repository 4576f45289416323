//! The machine's address, name, routes and clock change.
