//! The `PodSecurity` plugin: enforces the namespace's standard on pods, and warns of violations
//! when a pod template is written or the standard is tightened.

use std::collections::BTreeMap;

use serde_json::Value;

use super::Attempt;
use crate::annotations::annotate;
use crate::{ListOptions, Registry, Subresource};
use api::kinds::{NAMESPACE, POD};
use api::pod_security::{Level, Policy, Standard};
use api::validate::error::Causes;
use api::{Key, Object, Status};

/// The most existing pods that are checked against a new standard.
const PODS_MAX: usize = 3000;

impl Registry {
    pub(super) async fn check_pod_security(&self, attempt: &Attempt<'_>) -> Result<(), Status> {
        let Attempt { kind, part: subresource, before, after, options, .. } = *attempt;
        let Some(after) =
            after.filter(|_| !matches!(subresource, Subresource::Status | Subresource::Scale))
        else {
            return Ok(());
        };
        let pointer = match (kind.group.as_str(), kind.plural.as_str()) {
            ("", "namespaces") => return Box::pin(self.check_existing_pods(attempt)).await,
            ("", "pods") if before.is_none_or(|before| images(before).ne(images(after))) => "",
            ("", "podtemplates") => "/template",
            ("batch", "cronjobs") => "/spec/jobTemplate/spec/template",
            ("apps" | "batch", _) | ("", "replicationcontrollers") => "/spec/template",
            _ => return Ok(()),
        };
        let Some(pod) = api::pod_security::metadata_and_spec(after, pointer) else { return Ok(()) };
        let policy = match self.lookup(&NAMESPACE, &Key::cluster(attempt.namespace())).await {
            Ok(namespace) => policy(&namespace),
            Err(status) if kind == &*POD => return Err(status),
            // A template could only have earned a warning.
            Err(_) => return Ok(()),
        };
        if kind == &*POD {
            annotate("pod-security.kubernetes.io/enforce-policy", &policy.enforce.to_string());
        }
        if let Some(why) = verdict(policy.audit, pod) {
            annotate(
                "pod-security.kubernetes.io/audit-violations",
                &format!("would violate {why}"),
            );
        }
        if let Some(why) = verdict(policy.enforce, pod).filter(|_| kind == &*POD) {
            return Err(attempt.forbidden(&format!("violates {why}")));
        }
        if let Some(why) = verdict(policy.warn, pod) {
            options.warnings.add(format!("would violate {why}"));
        }
        Ok(())
    }

    async fn check_existing_pods(&self, attempt: &Attempt<'_>) -> Result<(), Status> {
        let Some(before) = attempt.before else { return Ok(()) };
        let old = policy(before).enforce;
        let new = policy(attempt.object()).enforce;
        if new.level == Level::Privileged || (new.minor == old.minor && new.level <= old.level) {
            return Ok(());
        }
        let some = ListOptions { limit: PODS_MAX, ..ListOptions::default() };
        let mut pods = self.listing(&POD, Some(before.name()), &some).await?;
        let mut alike: BTreeMap<Vec<&str>, Vec<String>> = BTreeMap::new();
        while let Some(pod) = pods.next().await? {
            let reasons = new.violations(pod.as_value()).into_iter().map(|(reason, _)| reason);
            alike.entry(reasons.collect()).or_default().push(pod.name().to_owned());
        }
        let warnings = &attempt.options.warnings;
        if let Some(rest) = pods.end().and_then(|end| usize::try_from(end.remaining?).ok()) {
            warnings.add(format!(
                "new PodSecurity enforce level only checked against the first {PODS_MAX} of {} \
                 existing pods",
                PODS_MAX + rest
            ));
        }
        for (reasons, names) in alike.iter().filter(|(reasons, _)| !reasons.is_empty()) {
            warnings.add(format!(
                "existing pods in namespace {:?} violate the new PodSecurity enforce level \"{new}\"",
                before.name()
            ));
            let others = match names.len() - 1 {
                0 => String::new(),
                1 => " (and 1 other pod)".to_owned(),
                more => format!(" (and {more} other pods)"),
            };
            warnings.add(format!("{}{others}: {}", names[0], reasons.join(", ")));
        }
        Ok(())
    }
}

fn policy(namespace: &Object) -> Policy {
    Policy::read(namespace, &mut Causes::default())
}

/// A pod's images: an admitted pod is checked again only when these change.
fn images(pod: &Object) -> impl Iterator<Item = &Value> {
    let fields = ["/spec/initContainers", "/spec/containers", "/spec/ephemeralContainers"];
    fields.into_iter().flat_map(|field| pod.items(field)).map(|container| &container["image"])
}

fn verdict(standard: Standard, (metadata, spec): (&Value, &Value)) -> Option<String> {
    let found = standard.violations_of(metadata, spec).into_iter();
    let found: Vec<_> = found.map(|(reason, detail)| format!("{reason} ({detail})")).collect();
    (!found.is_empty()).then(|| format!("PodSecurity \"{standard}\": {}", found.join(", ")))
}
