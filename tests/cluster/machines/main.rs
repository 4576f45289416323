//! A cluster of many machines.

mod certificates;
mod data_life;
mod disaster;
mod failover;
mod federation;
mod files;
mod half_failures;
mod jepsen;
mod join;
mod local;
mod members;
mod node;
mod pod_network;
mod services;
mod tunnel;
mod upgrade;
mod volumes;
