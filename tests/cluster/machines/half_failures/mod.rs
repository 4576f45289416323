//! Machines that fail by halves. These tests wait for leases and time-outs, so only `--all` runs them.

mod address;
mod identity;
mod profile;
mod role;
mod rotate;
mod status;
