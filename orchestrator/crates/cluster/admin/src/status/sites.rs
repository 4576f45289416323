//! The certificates of Ingresses and Gateways that are about to expire. It reads the Secrets
//! themselves, so it also tells when no controller renews them.

use std::collections::BTreeMap;
use std::path::Path;

use futures_util::{StreamExt as _, stream};
use jiff::{SignedDuration, Timestamp};

use api::kinds::{INGRESS, SECRET};
use api::{Key, Object};
use pod_health::why::related::{listener_secrets, secret_names};
use registry::Registry;
use registry::builtin_crds::GATEWAY_API;

use crate::datastore::secrets_encrypt;
use crate::status::probes::each;
use crate::status::{Health, Line, files};

pub(crate) const SUBJECT: &str = "sites";
/// Marks a Secret that the cluster has ordered.
const ORDERED: &str = "orchestrator.local/acme-digest";
/// Secrets that are read at a time.
const READS_MAX: usize = 32;
/// No certificate is reported earlier than this before it expires.
const WARNING_MAX: SignedDuration = SignedDuration::from_hours(30 * 24);

pub(crate) async fn all(registry: &Registry, data_dir: &Path) -> anyhow::Result<Vec<Line>> {
    let users = users_by_secret(registry).await?;
    if users.is_empty() {
        return Ok(Vec::new());
    }

    let store = secrets_encrypt::with_keys(registry.store(), data_dir);
    let decrypting = Registry::new(store, registry::Config::default());
    let now = Timestamp::now();
    let mut lines = Vec::new();
    let reads = users.iter().map(async |(key, user)| {
        let secret = decrypting.find(&SECRET, key).await?;
        anyhow::Ok(secret.and_then(|secret| judge(&secret, user, now)))
    });
    let mut reads = stream::iter(reads).buffered(READS_MAX);
    while let Some(line) = reads.next().await {
        lines.extend(line?);
    }
    lines.sort_by_key(|line| line.health != Health::Problem);
    Ok(lines)
}

/// For each Secret of a site, one object that names it, as the arguments of `why`.
async fn users_by_secret(registry: &Registry) -> anyhow::Result<BTreeMap<Key, String>> {
    let gateways = GATEWAY_API.watched("Gateway", "gateways", true);
    let listener_sets = GATEWAY_API.watched("ListenerSet", "listenersets", true);
    let mut users = BTreeMap::new();
    for kind in [&*INGRESS, &gateways, &listener_sets] {
        let note = |object: Object| {
            let namespace = object.namespace().unwrap_or_default();
            let user = format!("{}/{} -n {namespace}", kind.kind.to_lowercase(), object.name());
            for secret in secret_names(&object).union(&listener_secrets(&object)) {
                users.insert(Key::namespaced(namespace, *secret), user.clone());
            }
        };
        each(registry, kind, note).await?;
    }
    Ok(users)
}

/// A Secret without a certificate gets no line: `why` and the events report that.
fn judge(secret: &Object, user: &str, now: Timestamp) -> Option<Line> {
    let chain = api::bytes::decode(secret.text("/data/tls.crt")?).ok()?;
    let [start, end] = files::validity_period(&chain).ok()?;
    let is_ordered = secret.annotation(ORDERED).is_some();
    let health = health(end.duration_since(start), end.duration_since(now), is_ordered)?;

    let tense = if end < now { "expired" } else { "expires" };
    let remedy = if is_ordered {
        format!("check that a master has --acme-email, and run: orchestrator why {user}")
    } else {
        "the cluster did not order it, so renew it where it came from".to_owned()
    };
    let time = end.strftime("%F %R UTC");
    let text = format!("the certificate in Secret {} {tense} on {time}; {remedy}", secret.key());
    Some(health.line(SUBJECT, text))
}

/// A renewal is usually due with a third of the lifetime left, and at the latest with a tenth. Only
/// a certificate that the cluster should have renewed makes it unwell.
fn health(lifetime: SignedDuration, left: SignedDuration, is_ordered: bool) -> Option<Health> {
    if left >= (lifetime / 4).min(WARNING_MAX) {
        None
    } else if is_ordered && left < lifetime / 12 {
        Some(Health::Problem)
    } else {
        Some(Health::Warning)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_reported_by_the_share_of_its_life_that_is_left() {
        let hours = SignedDuration::from_hours;
        for (lifetime, left, is_ordered, expected) in [
            (24, 8, true, None),
            (24, 5, true, Some(Health::Warning)),
            (24, 1, true, Some(Health::Problem)),
            (90 * 24, 22 * 24, true, Some(Health::Warning)),
            (90 * 24, 7 * 24, true, Some(Health::Problem)),
            (3650 * 24, 31 * 24, false, None),
            (24, -1, false, Some(Health::Warning)),
        ] {
            assert_eq!(health(hours(lifetime), hours(left), is_ordered), expected, "{left}");
        }
    }
}
