//! The token with which a machine joins, `ROLE:PIN:ID.SECRET`, and the Secret that stands for it.
//!
//! `PIN` is the fingerprint of the CA's key, by which the machine knows its cluster.
//! `ID.SECRET` is a bootstrap token, by which the cluster knows the machine. Its Secret has a usage
//! of our own and not `authentication`: the token opens the join path and no other.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use rand::seq::IndexedRandom as _;
use sha2::{Digest as _, Sha256};

use crate::Role;
use api::kinds::SECRET;
use api::{Key, Object, bytes, time};
use pki::machine::Fingerprint;

/// The namespace of the tokens' Secrets.
pub const TOKEN_NAMESPACE: &str = "kube-system";
const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
const ALPHABET: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";
const ID_LENGTH: usize = 6;
const SECRET_LENGTH: usize = 16;

/// All that a machine needs to join, but for the address of a master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// What the machine becomes.
    pub role: Role,
    /// The key of the cluster's CA.
    pub pin: Fingerprint,
    /// What it shows to the master.
    pub bootstrap: BootstrapToken,
}

impl fmt::Display for Token {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{}:{}:{}", self.role, self.pin, self.bootstrap.reveal())
    }
}

impl FromStr for Token {
    /// It does not quote the text.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let [role, pin, bootstrap] = Vec::from_iter(text.trim().split(':'))[..] else {
                return None;
            };
            Some(Self {
                role: Role::ALL.into_iter().find(|known| known.to_string() == role)?,
                pin: pin.to_owned().try_into().ok()?,
                bootstrap: BootstrapToken::parse(bootstrap)?,
            })
        };
        parse().ok_or_else(|| {
            format!(
                "it is not a whole token, which looks like node:PIN:ID.SECRET; `{}` on a master \
                 prints one",
                advice::for_client!("token create")
            )
        })
    }
}

/// `ID.SECRET`, as Kubernetes defines it.
#[derive(Clone, PartialEq, Eq)]
pub struct BootstrapToken {
    id: String,
    secret: String,
}

impl fmt::Debug for BootstrapToken {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.debug_struct("BootstrapToken").field("id", &self.id).finish_non_exhaustive()
    }
}

impl BootstrapToken {
    /// A new one.
    pub fn generate() -> Self {
        let letter = || ALPHABET.choose(&mut rand::rng()).copied().map(char::from);
        let word = |length| std::iter::from_fn(letter).take(length).collect();
        Self { id: word(ID_LENGTH), secret: word(SECRET_LENGTH) }
    }

    /// Reads one.
    pub fn parse(text: &str) -> Option<Self> {
        let (id, secret) = text.split_once('.')?;
        (is_word(id, ID_LENGTH) && is_word(secret, SECRET_LENGTH))
            .then(|| Self { id: id.to_owned(), secret: secret.to_owned() })
    }

    /// Its public part.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The whole text.
    pub fn reveal(&self) -> String {
        format!("{}.{}", self.id, self.secret)
    }

    /// The Secret that makes it a token for `role`.
    pub fn to_secret(&self, role: Role, expires: Option<Timestamp>, description: &str) -> Object {
        let mut secret = Object::new(&SECRET, &secret_key(&self.id));
        secret.set("/type", SECRET_TYPE);
        let expiration = expires.map(time::seconds).unwrap_or_default();
        for (key, value) in [
            ("token-id", self.id.as_str()),
            ("token-secret", &self.secret),
            (&usage(role), "true"),
            ("expiration", &expiration),
            ("description", description),
        ] {
            if !value.is_empty() {
                secret.set(&format!("/data/{key}"), bytes::encode(value.as_bytes()));
            }
        }
        secret
    }

    /// Why the token, whose Secret this is, admits no machine in `role`. Whoever does not know the
    /// whole token learns nothing about it.
    pub(crate) fn check(
        &self,
        secret: Option<&Object>,
        role: Role,
        now: Timestamp,
    ) -> Result<(), String> {
        let id = &self.id;
        // By digest, so that the time taken tells nothing of the secret.
        let is_same = |stored: &&Object| {
            Sha256::digest(data(stored, "token-secret")) == Sha256::digest(&self.secret)
        };
        let why = match secret.filter(is_same).and_then(TokenInfo::of) {
            None => "is not known: it has expired, was revoked, or is mistyped".to_owned(),
            Some(TokenInfo { expires: Some(end), .. }) if end <= now => {
                format!("expired at {}", time::seconds(end))
            }
            Some(info) if info.role != role => format!("is not for a {role}"),
            Some(_) => return Ok(()),
        };
        let create = match role {
            Role::Master => advice::for_client!("token create --master"),
            Role::Node => advice::for_client!("token create"),
        };
        Err(format!("the token {id} {why}; `{create}` on a master makes a new one"))
    }
}

/// What may be shown of a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenInfo {
    /// Its public part.
    pub id: String,
    /// What it admits.
    pub role: Role,
    /// `None` for never.
    pub expires: Option<Timestamp>,
    /// Its maker's note.
    pub description: String,
}

impl TokenInfo {
    /// Reads a Secret; `None` unless machines can join by it.
    pub fn of(secret: &Object) -> Option<Self> {
        let id = data(secret, "token-id");
        let is_token = secret.text("/type") == Some(SECRET_TYPE) && secret.key() == secret_key(&id);
        let role = Role::ALL.into_iter().find(|role| data(secret, &usage(*role)) == "true")?;
        let expires = match data(secret, "expiration").as_str() {
            "" => None,
            text => Some(time::parse(text)?),
        };
        let description = data(secret, "description");
        (is_token && !secret.is_deleting()).then_some(Self { id, role, expires, description })
    }

    /// The id in a whole token, a bootstrap token or an id.
    pub fn id_in(text: &str) -> Option<&str> {
        text.rsplit(':').next()?.split('.').next().filter(|id| is_word(id, ID_LENGTH))
    }
}

/// The key of the Secret of the token with this id.
pub fn secret_key(id: &str) -> Key {
    Key::namespaced(TOKEN_NAMESPACE, format!("bootstrap-token-{id}"))
}

fn usage(role: Role) -> String {
    format!("usage-bootstrap-join-{role}")
}

fn data(secret: &Object, key: &str) -> String {
    let value = bytes::decode(secret.text(&format!("/data/{key}")).unwrap_or_default());
    String::from_utf8_lossy(&value.unwrap_or_default()).into_owned()
}

fn is_word(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| ALPHABET.contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_token_is_read() {
        let pin = "0a".repeat(32).try_into().expect("a fingerprint");
        let token = Token { role: Role::Master, pin, bootstrap: BootstrapToken::generate() };
        let text = token.to_string();
        assert_eq!(format!("{text}\n").parse(), Ok(token.clone()));
        assert_eq!(TokenInfo::id_in(&text), Some(token.bootstrap.id()));
        assert!(!format!("{token:?}").contains(&token.bootstrap.secret));
        for cut in 1..text.len() {
            assert!(text[cut..].parse::<Token>().is_err() && text[..cut].parse::<Token>().is_err());
        }
    }

    #[test]
    fn a_token_admits_its_role_until_it_expires() {
        let at = |second| Timestamp::from_second(second).expect("in range");
        let token = BootstrapToken::generate();
        let secret = token.to_secret(Role::Node, Some(at(60)), "");
        assert_eq!(token.check(Some(&secret), Role::Node, at(59)), Ok(()));
        let guess = BootstrapToken { id: token.id.clone(), ..BootstrapToken::generate() };
        for (token, secret, role, now, says) in [
            (&token, Some(&secret), Role::Node, 60, "expired at 1970-01-01T00:01:00Z"),
            (&token, Some(&secret), Role::Master, 0, "is not for a master"),
            (&token, None, Role::Node, 0, "is not known"),
            (&guess, Some(&secret), Role::Node, 60, "is not known"),
        ] {
            let why = token.check(secret, role, at(now)).expect_err(says);
            assert!(why.contains(says), "{why}");
        }
    }
}
