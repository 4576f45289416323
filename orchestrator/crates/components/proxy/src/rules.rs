//! The registers and the keys that the tables of Services and of policies share.

use api::IpFamily;
use api::ip::octets;
use linux::nftables::{Address, DataType, Register, Rule, address_registers, name_for};

use super::plan::Frontend;

/// The first of the 16 registers of four bytes. A key is built in consecutive ones.
pub(super) const KEY: Register = 8;

/// The fields of a frontend's key.
pub(super) fn frontend_fields(family: IpFamily) -> [DataType; 3] {
    [DataType::address(family), DataType::Protocol, DataType::Port]
}

/// The number of registers that a frontend's key fills.
pub(super) fn frontend_registers(family: IpFamily) -> Register {
    address_registers(family) + 2
}

pub(super) fn rule() -> Rule {
    Rule::new(KEY)
}

/// Loads a packet's destination as a frontend's key.
pub(super) fn load_frontend(family: IpFamily, into: Register) -> Rule {
    rule()
        .load_address(family, Address::Destination, into)
        .load_protocol_and_port(into + address_registers(family))
}

/// Matches packets to a frontend in the family's set of this name.
pub(super) fn frontend_in(family: IpFamily, set: &str) -> Rule {
    load_frontend(family, KEY).lookup(&name_for(family, set), KEY)
}

/// Matches packets whose addresses are in the family's set of this name.
pub(super) fn addresses_in(family: IpFamily, key: &[Address], set: &str) -> Rule {
    rule().in_set(family, key, &name_for(family, set))
}

pub(super) fn frontend_key(frontend: Frontend) -> Vec<u8> {
    [&octets(frontend.address)[..], &port_key(frontend)].concat()
}

/// A frontend's key without its address. Each field is padded to four bytes, as in the registers.
pub(super) fn port_key(frontend: Frontend) -> [u8; 8] {
    let [high, low] = frontend.port.to_be_bytes();
    [frontend.protocol.number(), 0, 0, 0, high, low, 0, 0]
}
