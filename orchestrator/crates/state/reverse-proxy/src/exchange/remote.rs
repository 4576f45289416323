//! Who the client is, if a proxy stands between it and this one.
//!
//! | peer | says it by |
//! |---|---|
//! | a node that relays the host's ports | a header of the PROXY protocol |
//! | a trusted proxy | such a header, if the flags ask for it; `X-Forwarded-*` |
//!
//! They may follow each other in this order. What any other peer says is ignored.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderMap, HeaderValue};

use crate::config::Config;
use crate::message::headers;
use crate::message::protocol::Scheme;

/// A client, as filters and backends see it.
#[derive(Clone)]
pub(crate) struct Remote {
    pub(crate) address: IpAddr,
    pub(crate) address_header: HeaderValue,
    pub(crate) scheme: Scheme,
    /// The port that it has used, if that is a trusted proxy's.
    pub(crate) port: Option<u16>,
}

impl Remote {
    pub(crate) fn new(address: IpAddr, scheme: Scheme) -> Self {
        let address_header = address.to_string().parse().expect("an address is plain text");
        Self { address, address_header, scheme, port: None }
    }

    /// The client of this trusted proxy: the last address in `X-Forwarded-For` that is not trusted.
    /// Those before it may be invented.
    pub(crate) fn behind(&self, headers: &HeaderMap, config: &Config) -> Self {
        let items = |name| {
            Vec::from_iter(headers::items(headers, http::HeaderName::from_static(name), b','))
        };
        let mut address = self.address;
        for item in items("x-forwarded-for").into_iter().rev() {
            let hop = item.parse().or_else(|_| item.parse().map(|hop: SocketAddr| hop.ip()));
            match hop {
                Ok(hop) if config.trusts(address) => address = IpAddr::to_canonical(&hop),
                _ => break,
            }
        }

        let named = items("x-forwarded-proto").pop().unwrap_or_default();
        let mut schemes = [Scheme::Http, Scheme::Https].into_iter();
        let scheme = schemes.find(|scheme| named.eq_ignore_ascii_case(scheme.name()));
        let port = items("x-forwarded-port").pop().and_then(|port| port.parse().ok());
        let port = port.or_else(|| scheme.map(Scheme::default_port));
        Self { port, ..Self::new(address, scheme.unwrap_or(self.scheme)) }
    }
}
