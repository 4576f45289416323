//! A cluster on a real machine, and what happens to such a machine.

mod address;
mod backup;
mod clients;
mod config;
mod eviction;
mod network;
mod packages;
mod pods;
mod rootless;
mod runtime;
