//! Bootstrap tokens, `ID.SECRET`: short enough to type, each kept in a Secret of `kube-system`.
//! Upstream's kubelet asks for its certificate with one. Those of `orchestrator token` lack the
//! usage `authentication`, and are good only in `joining.rs`.

use std::collections::BTreeSet;

use jiff::Timestamp;
use sha2::{Digest as _, Sha256};

use api::{Key, Object, bytes, time};
use registry::Actor;

const GROUP: &str = "system:bootstrappers";

/// The Secret that would hold a token, if it has the form of a bootstrap token.
pub(super) fn secret_of(token: &str) -> Option<Key> {
    join::BootstrapToken::parse(token).map(|token| join::secret_key(token.id()))
}

/// The token's user, if the Secret validates the token.
pub(super) fn user(token: &str, secret: &Object, now: Timestamp) -> Option<Actor> {
    let data = |key: &str| {
        let value = bytes::decode(secret.text(&format!("/data/{key}")).unwrap_or_default());
        String::from_utf8_lossy(&value.unwrap_or_default()).into_owned()
    };
    let [id, expires, extra] = ["token-id", "expiration", "auth-extra-groups"].map(data);
    let mut groups: BTreeSet<&str> = extra.split_terminator(',').collect();
    let good = !secret.is_deleting()
        && secret.text("/type") == Some("bootstrap.kubernetes.io/token")
        // By digest, so that the time taken tells nothing of the secret.
        && Sha256::digest(format!("{id}.{}", data("token-secret"))) == Sha256::digest(token)
        && (expires.is_empty() || time::parse(&expires).is_some_and(|end| now < end))
        && data("usage-bootstrap-authentication") == "true"
        && groups.iter().all(|group| is_extra_group(group));
    groups.insert(GROUP);
    good.then(|| Actor::new(&format!("system:bootstrap:{id}"), &Vec::from_iter(groups)))
}

fn is_extra_group(group: &str) -> bool {
    let name = group.strip_prefix(&format!("{GROUP}:")).unwrap_or_default();
    (1..=256).contains(&name.len())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b':' | b'-'))
        && !name.ends_with([':', '-'])
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::kinds::SECRET;

    #[test]
    fn the_secret_says_whether_a_token_is_good() {
        const TOKEN: &str = "abcdef.0123456789abcdef";
        const USAGE: &str = "usage-bootstrap-authentication";
        for (change, good) in [
            (("auth-extra-groups", "system:bootstrappers:a"), true),
            (("auth-extra-groups", "system:masters"), false),
            (("auth-extra-groups", "system:bootstrappers:A"), false),
            (("expiration", "1971-01-01T00:00:00Z"), true),
            (("expiration", "1969-01-01T00:00:00Z"), false),
            (("expiration", "soon"), false),
            (("token-secret", "0123456789abcdee"), false),
            ((USAGE, "false"), false),
        ] {
            let mut secret = Object::new(&SECRET, &secret_of(TOKEN).expect("well formed"));
            secret.set("/type", "bootstrap.kubernetes.io/token");
            for (key, value) in
                [("token-id", &TOKEN[..6]), ("token-secret", &TOKEN[7..]), (USAGE, "true"), change]
            {
                secret.set(&format!("/data/{key}"), bytes::encode(value.as_bytes()));
            }
            assert_eq!(user(TOKEN, &secret, Timestamp::UNIX_EPOCH).is_some(), good, "{change:?}");
        }
    }
}
