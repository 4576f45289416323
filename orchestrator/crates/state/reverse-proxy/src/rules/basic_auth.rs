//! Basic authentication against the hashes of `htpasswd`: apr1 (its default), bcrypt and SHA-1.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use api::bytes;
use http::HeaderValue;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

/// The limit of `htpasswd`.
const PASSWORD_BYTES_MAX: usize = 255;
/// Hashes are slow by design: wrong passwords get two threads and no more.
static HASHING: Semaphore = Semaphore::const_new(2);

/// Admits the requests that have the password of a user.
pub struct BasicAuth {
    pub(crate) users: Arc<Users>,
    pub(crate) challenge: HeaderValue,
}

impl fmt::Debug for BasicAuth {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("BasicAuth").finish_non_exhaustive()
    }
}

pub struct Users(BTreeMap<Vec<u8>, Arc<User>>);

struct User {
    hash: String,
    /// A fast digest of the password, cached after the first successful check.
    verified: OnceLock<[u8; 32]>,
}

impl Users {
    /// Reads lines of `user:hash`.
    pub fn parse(file: &str) -> Result<Self, String> {
        let lines = file.lines().filter(|line| !line.starts_with('#'));
        let mut users = BTreeMap::new();
        for (name, hash) in lines.filter_map(|line| line.trim().split_once(':')) {
            let cost = hash.parse::<bcrypt::HashParts>().map(|parts| parts.get_cost());
            let known = hash.starts_with("$apr1$") || hash.starts_with("{SHA}");
            if !known && !cost.is_ok_and(|cost| cost <= 17) {
                return Err("a password hash is none of apr1, SHA-1, bcrypt up to cost 17".into());
            }
            let user = User { hash: hash.to_owned(), verified: OnceLock::new() };
            users.insert(name.into(), Arc::new(user));
        }
        Ok(Self(users))
    }

    pub(crate) async fn admit(&self, authorization: Option<HeaderValue>) -> bool {
        let Some((user, password)) = authorization.and_then(|value| self.find(&value)) else {
            return false;
        };

        let quick: [u8; 32] =
            Sha256::new_with_prefix(&user.hash).chain_update(&password).finalize().into();
        if user.verified.get() == Some(&quick) {
            return true;
        }

        let permit = HASHING.acquire().await;
        let checked = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            let right = verify(&password, &user.hash);
            if right {
                user.verified.get_or_init(|| quick);
            }
            right
        });
        checked.await.unwrap_or(false)
    }

    fn find(&self, authorization: &HeaderValue) -> Option<(Arc<User>, Vec<u8>)> {
        let (scheme, encoded) = authorization.to_str().ok()?.split_once(' ')?;
        let pair = bytes::decode(encoded.trim()).ok()?;
        let mut parts = pair.splitn(2, |byte| *byte == b':');
        let user = self.0.get(parts.next()?)?;
        let password = parts.next()?;
        let valid = scheme.eq_ignore_ascii_case("basic") && password.len() <= PASSWORD_BYTES_MAX;
        valid.then(|| (Arc::clone(user), password.to_vec()))
    }
}

fn verify(password: &[u8], hash: &str) -> bool {
    // Compared by digest, so that the time tells nothing about the hash.
    let same = |made: String, stored: &str| Sha256::digest(made) == Sha256::digest(stored);
    if let Some((salt, sum)) = hash.strip_prefix("$apr1$").and_then(|rest| rest.split_once('$')) {
        same(apr1(password, salt.as_bytes()), sum)
    } else if let Some(sum) = hash.strip_prefix("{SHA}") {
        same(bytes::encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password).as_ref()), sum)
    } else {
        bcrypt::verify(password, hash).unwrap_or(false)
    }
}

/// Apache's variant of MD5-crypt.
fn apr1(password: &[u8], salt: &[u8]) -> String {
    const DIGITS: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const ORDER: [usize; 16] = [11, 4, 10, 5, 3, 9, 15, 2, 8, 14, 1, 7, 13, 0, 6, 12];
    let md5 = |parts: &[&[u8]]| md5::compute(parts.concat()).0;

    let mut input = [password, b"$apr1$", salt].concat();
    input.extend(md5(&[password, salt, password]).iter().cycle().take(password.len()));
    let bits = (0..).map(|shift| password.len() >> shift).take_while(|rest: &usize| *rest > 0);
    input.extend(bits.map(|rest| if rest & 1 == 1 { 0 } else { password[0] }));

    let mut sum = md5(&[&input]);
    for round in 0..1000 {
        let (first, last) =
            if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        let salt = if round % 3 == 0 { &[] } else { salt };
        sum = md5(&[first, salt, if round % 7 == 0 { &[] } else { password }, last]);
    }

    let number = u128::from_be_bytes(ORDER.map(|nth| sum[nth]));
    (0..22).map(|nth| char::from(DIGITS[((number >> (6 * nth)) & 63) as usize])).collect()
}
