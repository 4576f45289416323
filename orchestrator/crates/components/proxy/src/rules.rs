//! The registers and the keys that the tables of Services and of policies share.

use linux::nftables::{Address, DataType, Register, Rule};

use super::plan::Frontend;

// A key is built in consecutive registers (the client, the frontend, then an index or an endpoint),
// and the looked-up data lands in the next two.
pub(super) const CLIENT: Register = 8;
pub(super) const KEY: Register = 9;
pub(super) const NUMBER: Register = KEY + 3;
pub(super) const DATA: Register = NUMBER + 1;

/// The fields of a frontend's key.
pub(super) const FRONTEND: &[DataType] = &[DataType::Ipv4, DataType::Protocol, DataType::Port];

pub(super) fn rule() -> Rule {
    Rule::new(KEY)
}

/// Loads a packet's destination as a frontend's key.
pub(super) fn load_frontend() -> Rule {
    rule().load_address(Address::Destination, KEY).load_protocol_and_port(KEY + 1)
}

/// Matches packets to a frontend in the set.
pub(super) fn frontend_in(set: &str) -> Rule {
    load_frontend().lookup(set, KEY)
}

/// Each field of a key is padded to four bytes, as it lies in the registers.
pub(super) fn frontend_key(frontend: Frontend) -> [u8; 12] {
    let [a, b, c, d] = frontend.address.octets();
    let [high, low] = frontend.port.to_be_bytes();
    [a, b, c, d, frontend.protocol.number(), 0, 0, 0, high, low, 0, 0]
}
