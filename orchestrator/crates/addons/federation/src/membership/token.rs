//! The token with which a cluster joins, `member:PIN:ID.SECRET`.
//!
//! `PIN` is the fingerprint of the hub's CA. `ID.SECRET` is a bootstrap token whose group may
//! ask for a member's certificate.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::names::SECRET;
use join::BootstrapToken;
use pki::machine::Fingerprint;

pub(super) const JOINERS: &str = "system:bootstrappers:federation";

pub(crate) struct Token {
    pub(crate) pin: Fingerprint,
    pub(crate) bootstrap: BootstrapToken,
}

impl Token {
    /// The Secret on the hub that makes it valid.
    pub(crate) fn to_secret(&self, expires: Option<Timestamp>) -> Value {
        let id = self.bootstrap.id();
        let whole = self.bootstrap.reveal();
        let mut data = json!({
            "token-id": id,
            "token-secret": whole.rsplit('.').next(),
            "usage-bootstrap-authentication": "true",
            "auth-extra-groups": JOINERS,
        });
        if let Some(expires) = expires {
            data["expiration"] = api::time::seconds(expires).into();
        }
        let fields = json!({"type": "bootstrap.kubernetes.io/token", "stringData": data});
        SECRET.object(&join::secret_key(id), fields)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "member:{}:{}", self.pin, self.bootstrap.reveal())
    }
}

impl FromStr for Token {
    /// It does not quote the text.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (pin, bootstrap) = text.trim().strip_prefix("member:")?.split_once(':')?;
            let pin = pin.to_owned().try_into().ok()?;
            Some(Self { pin, bootstrap: BootstrapToken::parse(bootstrap)? })
        };
        parse().ok_or_else(|| {
            format!(
                "the token must look like member:PIN:ID.SECRET; `{}` on the hub prints one",
                advice::elsewhere!("federation token")
            )
        })
    }
}
