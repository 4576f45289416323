//! Signed tokens: `--auth-token jwt,sign-method=…,pub-key=…,priv-key=…,ttl=…`.
//!
//! A token holds the user name, the auth revision at login, and the expiry. Members keep no state:
//! any member with the public key can verify it, also after a restart. So a token cannot be
//! revoked; instead, any change of users or roles makes all older tokens invalid for access to
//! keys, and their clients log in again.
//!
//! Only the configured algorithm is accepted. The token's `alg` is compared with it, never
//! followed: `none`, or HMAC with a public key as the secret, is refused.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr as _;
use std::time::Duration;

use base::duration;
use jsonwebtoken::{Algorithm, Header, Validation};
use serde::{Deserialize, Serialize};
use store_engine::command::Login;
use store_engine::logging;

use super::Denied;
use super::keys::{KeyError, Keys};

/// How long a token is good if no `ttl` is given; etcd's.
const TTL_DEFAULT: Duration = Duration::from_secs(5 * 60);

/// The options there are. etcd only warns of others.
const OPTIONS: [&str; 4] = ["sign-method", "pub-key", "priv-key", "ttl"];

/// What is wrong with `--auth-token`: one line.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// A value makes no sense.
    #[error("auth: invalid auth options (--auth-token: {0})")]
    Option(String),
    /// A key file cannot be read.
    #[error("--auth-token: {path}: {source}", path = .path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// The keys are no good.
    #[error("--auth-token: {0}")]
    Key(&'static str),
}

impl From<KeyError> for TokenError {
    fn from(error: KeyError) -> Self {
        Self::Key(error.text())
    }
}

/// Makes and checks signed tokens.
pub(super) struct Jwt {
    algorithm: Algorithm,
    keys: Keys,
    ttl: Duration,
    validation: Validation,
}

/// The claims of a token, with etcd's names.
#[derive(Serialize)]
struct Claims<'a> {
    username: &'a str,
    revision: u64,
    /// Seconds since 1970.
    exp: u64,
}

/// The claims of a received token: any may be missing, and numbers may be written as fractions.
#[derive(Deserialize)]
struct ReceivedClaims {
    username: Option<String>,
    revision: Option<serde_json::Number>,
}

impl Jwt {
    /// From the options by name; reads the key files.
    pub(super) fn new(options: &BTreeMap<String, String>) -> Result<Self, TokenError> {
        let unknown = options.keys().filter(|name| !OPTIONS.contains(&name.as_str()));
        for name in unknown {
            logging::warn!(name, "--auth-token: an option that is not known is ignored");
        }
        let bad = |what: String| TokenError::Option(what);
        let method = options.get("sign-method").map_or("", String::as_str);
        let algorithm = match method {
            "ES512" => {
                return Err(bad(
                    "sign-method ES512 is not supported; ES384 is the strongest".into()
                ));
            }
            method => Algorithm::from_str(method)
                .map_err(|_| bad(format!("sign-method {method:?} is unknown")))?,
        };
        let ttl = match options.get("ttl") {
            None => TTL_DEFAULT,
            Some(text) => duration::parse(text)
                .ok_or_else(|| bad(format!("ttl {text:?} is not a duration")))?,
        };
        let file = |name: &str| options.get(name).filter(|path| !path.is_empty()).map(read);
        let private = file("priv-key").transpose()?;
        let public = file("pub-key").transpose()?;
        let keys = Keys::new(algorithm, private.as_deref(), public.as_deref())?;
        Ok(Self { algorithm, keys, ttl, validation: validation(algorithm) })
    }

    pub(super) fn assign(&self, login: &Login) -> Result<String, Denied> {
        let key = self.keys.sign.as_ref().ok_or(Denied::VerifyOnly)?;
        let exp = jsonwebtoken::get_current_timestamp().saturating_add(self.ttl.as_secs());
        let claims = Claims { username: &login.user, revision: login.revision, exp };
        let token = jsonwebtoken::encode(&Header::new(self.algorithm), &claims, key);
        Ok(token.expect("the keys were tried out at the start"))
    }

    /// Verifies a token. Why it is invalid goes to the log, not to the client.
    pub(super) fn verify(&self, token: &str) -> Result<Login, Denied> {
        let checked =
            jsonwebtoken::decode::<ReceivedClaims>(token, &self.keys.verify, &self.validation);
        let claims = checked.map_err(|error| {
            logging::warn!(%error, "failed to parse a JWT token");
            Denied::InvalidToken
        })?;
        let ReceivedClaims { username, revision } = claims.claims;
        let revision = revision.and_then(|number| whole(&number));
        match (username, revision) {
            (Some(user), Some(revision)) => Ok(Login { user, revision }),
            _ => {
                logging::warn!("a JWT token names no user or no revision");
                Err(Denied::InvalidToken)
            }
        }
    }
}

/// As etcd checks: this algorithm alone; not after `exp` and not before `nbf`, where given.
fn validation(algorithm: Algorithm) -> Validation {
    let mut validation = Validation::new(algorithm);
    validation.required_spec_claims.clear();
    validation.leeway = 0;
    validation.validate_nbf = true;
    validation.validate_aud = false;
    validation
}

/// Some JSON writers write whole numbers as fractions.
fn whole(number: &serde_json::Number) -> Option<u64> {
    number.as_u64().or_else(|| {
        let number = number.as_f64()?;
        const EXACT: f64 = 9_007_199_254_740_992.0;
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "within what a fraction holds exactly"
        )]
        (0.0..=EXACT).contains(&number).then_some(number as u64)
    })
}

fn read(path: &String) -> Result<Vec<u8>, TokenError> {
    std::fs::read(path)
        .map_err(|source| TokenError::File { path: Path::new(path).to_owned(), source })
}

#[cfg(test)]
mod tests;
