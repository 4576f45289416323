//! The keys and the state of a WireGuard device, whichever implementation carries it. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use curve25519_dalek::MontgomeryPoint;

use object_model::IpRange;

/// Shorter than the 30 s after which many NATs forget an idle UDP flow.
pub(super) const KEEPALIVE_S: u16 = 25;

pub(super) type PrivateKey = [u8; 32];

/// A node's public key. As text it is in base64, as `wg` shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublicKey(pub(super) [u8; 32]);

impl PublicKey {
    /// `None` if the text is not 32 bytes in base64.
    pub fn parse(text: &str) -> Option<Self> {
        STANDARD.decode(text).ok()?.try_into().ok().map(Self)
    }

    pub(super) fn of(private_key: PrivateKey) -> Self {
        Self(MontgomeryPoint::mul_base_clamped(private_key).to_bytes())
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&STANDARD.encode(self.0))
    }
}

/// What a device reports of itself.
#[derive(Default)]
pub(super) struct Device {
    /// `None` until the device is given one.
    pub(super) private_key: Option<PrivateKey>,
    pub(super) public_key: Option<PublicKey>,
    pub(super) port: u16,
    pub(super) peers: BTreeMap<PublicKey, PeerState>,
}

/// What a device reports of a peer.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PeerState {
    pub(super) endpoint: Option<SocketAddr>,
    pub(super) allowed_ips: BTreeSet<IpRange>,
    /// Since the Unix epoch; zero if there has been no handshake.
    pub(super) last_handshake: Duration,
}

/// A change of one peer.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PeerUpdate {
    Remove,
    /// Adds the peer if it is new, and turns its keep-alives on. `None` leaves a setting as it is.
    Set {
        endpoint: Option<SocketAddr>,
        allowed_ips: Option<BTreeSet<IpRange>>,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Alice's keys in section 6.1 of RFC 7748.
    #[test]
    fn a_public_key_is_derived_and_reads_back() {
        let private = "77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a";
        let public = PublicKey::of(hex::FromHex::from_hex(private).expect("32 bytes"));
        assert_eq!(public.to_string(), "hSDwCYkwp1R0i33ctD73Wg2/Og0mOBr066SpjqqbTmo=");
        assert_eq!(PublicKey::parse(&public.to_string()), Some(public));
        assert_eq!(PublicKey::parse("c2hvcnQ="), None);
    }
}
