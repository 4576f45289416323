//! One request to a master whose CA is pinned, with errors that name address and cause.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use http::Method;
use tokio::time::timeout;

use crate::protocol::{Grant, RENEW_PATH, Request};
use crate::{BootstrapToken, Error};
use component_client::{ConnectError, ConnectErrorKind, Direct, JSON};
use pki::machine::{Fingerprint, MachineKey};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A connection to a master that has shown the pinned CA.
pub(crate) struct Connection {
    pub(crate) direct: Direct,
    /// As errors name it.
    server: String,
}

impl Connection {
    /// `server` is `HOST:PORT`.
    pub(crate) async fn open(
        server: &str,
        pin: &Fingerprint,
        key: &MachineKey,
    ) -> Result<Self, Error> {
        let tls = pki::pinned::client(pin.clone(), key).map_err(io::Error::other)?;
        match Direct::connect(server, tls.into()).await {
            Ok(direct) => Ok(Self { server: describe(server, direct.remote), direct }),
            Err(error) => Err(explain(server, &error)),
        }
    }

    /// Sends the request and reads the grant.
    pub(crate) async fn post(
        self,
        path: &str,
        token: Option<&BootstrapToken>,
        request: &Request,
    ) -> Result<Grant, Error> {
        let Self { direct, server } = self;
        let token = token.map(BootstrapToken::reveal);
        let body = (JSON, serde_json::to_string(request).map_err(io::Error::from)?);
        let request = component_client::request(Method::POST, path, token.as_deref(), Some(body));
        let response = direct.send(request.map_err(io::Error::other)?, RESPONSE_BYTES_MAX);
        let unreachable = |cause| Error::Unreachable { server: server.clone(), cause };
        let interrupted = |cause| Error::Interrupted { server: server.clone(), cause };
        let response = timeout(RESPONSE_TIMEOUT, response)
            .await
            .map_err(|_| interrupted("it does not answer".to_owned()))?
            .map_err(|error| interrupted(error.to_string()))?;
        let code = response.status();
        if code.is_success() {
            return serde_json::from_slice(response.body())
                .map_err(|error| unreachable(format!("its answer cannot be read: {error}")));
        }
        let status: serde_json::Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let message = status["message"].as_str().map_or_else(|| code.to_string(), str::to_owned);
        Err(match code.as_u16() {
            429 | 500 | 502.. => Error::Unavailable { server, message },
            409 if path == RENEW_PATH => Error::Duplicate(crate::Duplicate::from_master(&message)),
            410 => Error::Revoked { server, message },
            _ => Error::Refused { server, message },
        })
    }
}

/// The server as the user named it, and the address that the name has led to.
fn describe(server: &str, address: SocketAddr) -> String {
    if server == address.to_string() { server.to_owned() } else { format!("{server} ({address})") }
}

fn explain(server: &str, error: &ConnectError) -> Error {
    let Some(address) = error.address else {
        return Error::Unreachable { server: server.to_owned(), cause: error.to_string() };
    };
    let server = describe(server, address);
    let cause = match error.kind {
        ConnectErrorKind::UnknownCa => return Error::OtherCluster { server },
        ConnectErrorKind::Tcp => {
            format!("{error}; is `up` running there, and TCP port {} open?", address.port())
        }
        ConnectErrorKind::Validity => format!("{error}; check the clocks of both machines"),
        ConnectErrorKind::Tls => format!("{error}; is that the port of the API server?"),
        ConnectErrorKind::Other => return Error::Interrupted { server, cause: error.to_string() },
    };
    Error::Unreachable { server, cause }
}
