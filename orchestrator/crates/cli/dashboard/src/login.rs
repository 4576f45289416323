//! Codes that log a browser in once, and the key for which it trades them.
//!
//! A code passes through a command line and the browser's history, so it must not last. The key
//! travels in a header and not in a cookie, which every other port of the host would receive too.

use std::collections::VecDeque;

use parking_lot::Mutex;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::{SignedDuration, Timestamp};
use sha2::{Digest as _, Sha256};

/// Long enough to set up `ssh -L` after the address is printed.
pub(crate) const CODE_LIFE: SignedDuration = SignedDuration::from_mins(10);
const CODES_MAX: usize = 32;

/// Who may redeem a code.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holder {
    /// Only our user has seen the code, and may bring it through a tunnel.
    Anybody,
    /// The code is an argument of the browser, which every user can read. A private file could carry
    /// it instead, but not to a browser in a snap or a flatpak.
    OurUser,
}

pub(crate) struct Logins {
    /// Valid until the process ends.
    key: String,
    /// With their ends, oldest first.
    codes: Mutex<VecDeque<(String, Holder, Timestamp)>>,
}

impl Default for Logins {
    fn default() -> Self {
        Self { key: secret(), codes: Mutex::default() }
    }
}

impl Logins {
    pub(crate) fn new_code(&self, holder: Holder, now: Timestamp) -> String {
        let code = secret();
        let mut codes = self.codes.lock();
        if codes.len() == CODES_MAX {
            codes.pop_front();
        }
        codes.push_back((code.clone(), holder, now + CODE_LIFE));
        code
    }

    /// The key, if the code is valid. It is not afterwards, unless the wrong user has tried it.
    pub(crate) fn redeem(
        &self,
        code: &str,
        now: Timestamp,
        is_our_user: impl Fn() -> bool,
    ) -> Option<&str> {
        let mut codes = self.codes.lock();
        let index = codes.iter().position(|(known, holder, _)| {
            is_same(known, code) && (*holder == Holder::Anybody || is_our_user())
        })?;
        codes.remove(index).filter(|(.., end)| now < *end).map(|_| self.key.as_str())
    }

    pub(crate) fn is_key(&self, key: &str) -> bool {
        is_same(&self.key, key)
    }
}

fn secret() -> String {
    URL_SAFE_NO_PAD.encode(rand::random::<[u8; 18]>())
}

/// Compares digests, so that the time taken tells nothing about the secret.
fn is_same(secret: &str, given: &str) -> bool {
    Sha256::digest(secret) == Sha256::digest(given)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_works_once_and_not_for_long() {
        let logins = Logins::default();
        let now = Timestamp::UNIX_EPOCH;
        let [first, second] = [(); 2].map(|()| logins.new_code(Holder::Anybody, now));
        assert!(!logins.is_key(&first));
        assert!(logins.redeem(&first, now, || false).is_some_and(|key| logins.is_key(key)));
        assert_eq!(logins.redeem(&first, now, || true), None);
        assert_eq!(logins.redeem(&second, now + CODE_LIFE, || true), None);
        assert_eq!(logins.redeem("", now, || true), None);
    }
}
