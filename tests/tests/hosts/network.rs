//! The machine's firewall, uplink and resolvers.
