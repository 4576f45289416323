//! Why a Secret of an Ingress or a Gateway has no certificate, or one that clients refuse. Pure.
//!
//! The ACME controller keeps the reasons in an annotation of the object.

use std::collections::BTreeSet;

use jiff::Timestamp;
use object_model::Object;
use object_model::observed::ServedCertificate;
use serde_json::{Map, Value};

use super::{Related, covers, listener_secrets, secret_names};
use crate::why::remedy::only;
use crate::why::{Explanation, Finding, Step};
use crate::{items, list, namespace, text};

/// The most hosts of one object whose certificates are looked at.
const HOSTS_MAX: usize = 10;
pub(super) const STATUS: &str = "orchestrator.local/acme-status";

/// The status of each Secret that the ACME controller has yet to fill, by its name.
pub(super) fn statuses(object: &Object) -> Map<String, Value> {
    serde_json::from_str(object.annotation(STATUS).unwrap_or_default()).unwrap_or_default()
}

pub(super) fn findings(object: &Object, related: &Related) -> Vec<Finding> {
    let statuses = statuses(object);
    let unexplained = related.missing_secrets.iter().filter(|name| !statuses.contains_key(*name));
    let missing = unexplained.map(|name| {
        let home = namespace(object);
        let create =
            advice::command!("create secret tls {} -n {} --cert FILE --key FILE", name, home);
        let order = "Or check the issuer that is to create it, or start the masters with \
                     --acme-email to have it ordered.";
        let cause = format!("The Secret {name} with its certificate does not exist.");
        Finding::new(cause, format!("Create it: {create}")).or(order)
    });
    // A renewal that is under way is no obstacle.
    let obstacles = statuses.iter().filter(|(name, status)| {
        status["reason"] != "Ordering" || related.missing_secrets.contains(name)
    });
    let all = missing.chain(obstacles.map(|(name, status)| not_issued(object, name, status)));
    all.map(|finding| finding.at(Step::Certificate)).collect()
}

/// The exact hosts, with their ports, for which an Ingress or a Gateway means to have a certificate.
pub fn tls_hosts(object: &Object) -> Vec<(String, u64)> {
    let mut hosts = BTreeSet::new();
    for listener in object.items("/spec/listeners").iter().filter(|it| it["protocol"] == "HTTPS") {
        hosts.insert((text(&listener["hostname"]), listener["port"].as_u64().unwrap_or(443)));
    }

    let entries = object.items("/spec/tls").iter().filter(|tls| tls["secretName"].is_string());
    let listed = Vec::from_iter(entries.flat_map(|tls| items(&tls["hosts"])).map(text));
    let mut routed = Vec::from_iter(object.items("/spec/rules").iter().map(|it| text(&it["host"])));
    let is_listed = |host: &&str| listed.iter().any(|name| covers(name, host));
    // If no rule's host is listed, the list is absent or has a typo.
    if secret_names(object).is_empty() || routed.iter().any(is_listed) {
        routed.retain(is_listed);
    }
    hosts.extend(routed.into_iter().map(|host| (host, 443)));

    hosts.retain(|(host, _)| !host.is_empty() && !host.starts_with('*'));
    hosts.into_iter().take(HOSTS_MAX).map(|(host, port)| (host.to_owned(), port)).collect()
}

/// Judges the certificate that clients get for a host. `holder` is the object that names its Secret.
pub(in crate::why) fn certificate(
    host: &str,
    served: &ServedCertificate,
    holder: Option<&Object>,
    now: Timestamp,
    explanation: &mut Explanation,
) {
    let [start, end] = [served.not_before, served.not_after]
        .map(|second| Timestamp::from_second(second).unwrap_or(Timestamp::MAX));
    let problem = if served.is_fallback {
        let cause = format!("Clients of {host} get the proxy's self-signed certificate.");
        let remedy = if holder.is_some_and(|holder| has_secret_for(holder, host)) {
            "Give the Secret that spec.tls names for this host a certificate and its key."
        } else {
            "List the host in spec.tls of its Ingress, with a Secret that has its certificate."
        };
        explanation.add(Finding::new(cause, remedy).at(Step::Certificate));
        return;
    } else if now > end {
        format!("has expired at {end}")
    } else if now < start {
        format!("is not valid before {start}")
    } else if served.covers_host {
        explanation.pass(Step::Certificate, format!("is valid for {host} until {end}"));
        explanation.unchecked.push("whether clients trust the certificate's issuer".to_owned());
        return;
    } else if served.names.is_empty() {
        "has no subject alternative name".to_owned()
    } else {
        format!("is not valid for that name, but for {}", list(&served.names))
    };

    let secret =
        holder.and_then(|it| only(secret_names(it).into_iter().chain(listener_secrets(it))));
    let home = holder.map_or("NAMESPACE", namespace);
    let remedy = format!(
        "Replace it: {} | {}",
        advice::command!(
            "create secret tls {} -n {} --cert FILE --key FILE --dry-run=client -o yaml",
            secret.unwrap_or("NAME"),
            home
        ),
        advice::command!("apply -f - -n {}", home)
    );
    let cause = format!("The certificate that clients of {host} get {problem}.");
    explanation.add(Finding::new(cause, remedy).at(Step::Certificate));
}

fn has_secret_for(ingress: &Object, host: &str) -> bool {
    ingress.items("/spec/tls").iter().any(|tls| {
        tls["secretName"].is_string()
            && items(&tls["hosts"]).iter().any(|name| covers(text(name), host))
    })
}

fn not_issued(object: &Object, secret: &str, status: &Value) -> Finding {
    let (state, remedy) = match text(&status["reason"]) {
        "Ordering" => {
            let cause = format!("A certificate for the Secret {secret} is being ordered.");
            return Finding::new(cause, "Wait: an order takes some seconds.");
        }
        "OrderFailed" => (
            "could not be obtained",
            &*format!(
                "Check that the masters reach the issuer, and that it reaches port 80 of the \
                 cluster by each host's name. To try again at once: {}",
                advice::command!(
                    "annotate {} {} -n {} --overwrite orchestrator.local/acme-retry=$(date +%s)",
                    object.kind().to_lowercase(),
                    object.name(),
                    namespace(object)
                )
            ),
        ),
        "RateLimited" => {
            ("has to wait", "Wait for the next attempt, or write the Secret yourself.")
        }
        _ => ("is not ordered", "Do what the message says, or write the Secret yourself."),
    };
    let next = status["retryAt"].as_str().map(|time| format!("The next attempt is at {time}."));
    let cause = format!("A new certificate for the Secret {secret} {state}.");
    Finding::new(cause, remedy).with([text(&status["message"])]).with(next)
}
