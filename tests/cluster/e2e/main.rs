//! A cluster on one machine, driven by `kubectl`, Helm and client libraries.

mod access;
mod bad_input;
mod builtin_crds;
mod hello;
mod memory;
mod neighbours;
mod network;
mod registry;
mod services;
mod sharing;
mod standard_paths;
mod streams;
mod teams;
mod transcripts;
mod upgrade;
mod version;
mod volumes;
mod workloads;
