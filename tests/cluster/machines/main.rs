//! A cluster of many machines.

mod addresses;
mod certificates;
mod cni_chain;
mod data_life;
mod disaster;
mod failover;
mod federation;
mod files;
mod half_failures;
mod helm_database;
mod ipv6;
mod jepsen;
mod join;
mod local;
mod members;
mod node;
mod outage;
mod pod_network;
mod services;
mod site;
mod tunnel;
mod upgrade;
mod volumes;
mod walk_throughs;
mod wireguard;
