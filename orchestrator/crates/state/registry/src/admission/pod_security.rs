//! The `PodSecurity` plugin: enforces the namespace's standard on pods, and warns of violations
//! when a pod template is written or the standard is tightened.
//!
//! A label may set a namespace below the cluster's default level. Unlike upstream, that needs the
//! right to patch all namespaces: otherwise a team that labels its own could switch the default off.

use std::collections::BTreeMap;

use serde_json::Value;

use super::Attempt;
use crate::annotations::annotate;
use crate::{ListOptions, Registry, Subresource};
use api::kinds::{NAMESPACE, POD};
use api::pod_security::{Configuration, Level, Standard};
use api::rbac::Attributes;
use api::{Key, Object, Status};

/// The most existing pods that are checked against a new standard.
const PODS_MAX: usize = 3000;
const ENFORCE: &str = "pod-security.kubernetes.io/enforce";

impl Registry {
    pub(super) async fn check_pod_security(
        &self,
        config: &Configuration,
        attempt: &Attempt<'_>,
    ) -> Result<(), Status> {
        let Attempt { kind, part: subresource, before, after, options, .. } = *attempt;
        let Some(after) = after else { return Ok(()) };
        // A write of a namespace's subresource may change its labels too.
        if kind == &*NAMESPACE {
            return Box::pin(self.check_namespace_labels(config, attempt)).await;
        }
        if matches!(subresource, Subresource::Status | Subresource::Scale) {
            return Ok(());
        }

        let pointer = match (kind.group.as_str(), kind.plural.as_str()) {
            ("", "pods") if before.is_none_or(|before| images(before).ne(images(after))) => "",
            ("", "podtemplates") => "/template",
            ("batch", "cronjobs") => "/spec/jobTemplate/spec/template",
            ("apps" | "batch", _) | ("", "replicationcontrollers") => "/spec/template",
            _ => return Ok(()),
        };
        let Some(pod) = api::pod_security::metadata_and_spec(after, pointer) else { return Ok(()) };
        if let Some(reason) = exemption(config, attempt, pod.1) {
            annotate("pod-security.kubernetes.io/exempt", reason);
            return Ok(());
        }

        let namespace = match self.lookup(&NAMESPACE, &Key::cluster(attempt.namespace())).await {
            Ok(namespace) => namespace,
            Err(status) if kind == &*POD => return Err(status),
            // A template could only have earned a warning.
            Err(_) => return Ok(()),
        };

        let policy = config.policy(&namespace);
        if kind == &*POD {
            annotate("pod-security.kubernetes.io/enforce-policy", &policy.enforce.to_string());
        }
        if let Some(why) = verdict(policy.audit, pod) {
            annotate(
                "pod-security.kubernetes.io/audit-violations",
                &format!("would violate {why}"),
            );
        }

        if let Some(why) = verdict(policy.enforce, pod)
            && kind == &*POD
        {
            let mut why = format!("violates {why}");
            if namespace.label(ENFORCE).is_none() {
                let remedy = match subresource {
                    Subresource::EphemeralContainers => debug_remedy(policy.enforce.level),
                    _ => remedy(namespace.name(), strictest_level(pod)),
                };
                why = format!("{why}. That is the cluster's default level; {remedy}");
            }
            return Err(attempt.forbidden(&why));
        }

        if let Some(why) = verdict(policy.warn, pod) {
            options.warnings.add(format!("would violate {why}"));
        }
        Ok(())
    }

    async fn check_namespace_labels(
        &self,
        config: &Configuration,
        attempt: &Attempt<'_>,
    ) -> Result<(), Status> {
        let name = attempt.object().name();
        let old = attempt.before.map(|before| config.policy(before).enforce);
        let new = config.policy(attempt.object()).enforce;
        if new == old.unwrap_or(config.defaults.enforce) {
            return Ok(());
        }

        if config.exempts_namespace(name) {
            if new.level > Level::Privileged && new != config.defaults.enforce {
                attempt.options.warnings.add(format!(
                    "namespace {name:?} is exempt from Pod Security, and the policy \
                     (enforce={new}) will be ignored"
                ));
            }
            return Ok(());
        }

        let is_tightened = old.is_some_and(|old| new.level >= old.level && new.minor >= old.minor);
        if !is_tightened && config.is_below_default(new) && !self.is_administrator(attempt).await? {
            return Err(attempt.forbidden(&format!(
                "PodSecurity \"{new}\" may admit pods that the cluster's default \"{}\" refuses; \
                 only a user who may patch all namespaces can set that",
                config.defaults.enforce
            )));
        }

        match old {
            Some(old) => self.check_existing_pods(config, attempt, old, new).await,
            None => Ok(()),
        }
    }

    /// Whether the writer may patch all namespaces. The cluster's own components may.
    async fn is_administrator(&self, attempt: &Attempt<'_>) -> Result<bool, Status> {
        let Some(validator) = &self.validator else { return Ok(true) };
        Ok(validator.allows(attempt.actor, &Attributes::on("patch", &NAMESPACE, "", "")).await?.0)
    }

    /// A line for each namespace with running pods that the default level would refuse today.
    #[doc(hidden)]
    #[tasks::boxed]
    pub async fn pods_below_default(&self, config: &Configuration) -> Result<Vec<String>, Status> {
        if config.defaults.enforce.level == Level::Privileged {
            return Ok(Vec::new());
        }

        let all = ListOptions::default();
        let mut standards = BTreeMap::new();
        let mut namespaces = self.listing(&NAMESPACE, None, &all).await?;
        while let Some(namespace) = namespaces.next().await? {
            if namespace.label(ENFORCE).is_none() && !config.exempts_namespace(namespace.name()) {
                standards.insert(namespace.name().to_owned(), config.policy(&namespace).enforce);
            }
        }

        // By namespace: the first such pod, their number, and the level that all of them meet.
        let mut found = BTreeMap::new();
        let mut pods = self.listing(&POD, None, &all).await?;
        while let Some(pod) = pods.next().await? {
            let parts = (&pod["metadata"], &pod["spec"]);
            if let Some((namespace, standard)) =
                standards.get_key_value(pod.namespace().unwrap_or_default())
                && !matches!(pod.text("/status/phase"), Some("Succeeded" | "Failed"))
                && !config.exempts_runtime_class(parts.1)
                && verdict(*standard, parts).is_some()
            {
                let first = || (pod.name().to_owned(), 0, Level::Baseline);
                let (_, count, level) = found.entry(namespace).or_insert_with(first);
                *count += 1;
                *level = strictest_level(parts).min(*level);
            }
        }

        let line = |(namespace, (first, count, level)): (&String, (String, usize, Level))| {
            format!(
                "pod {namespace}/{first}{} violates the default level of pod security, and would be \
                 refused if it were replaced; {}",
                others(count - 1),
                remedy(namespace, level)
            )
        };
        Ok(found.into_iter().map(line).collect())
    }

    async fn check_existing_pods(
        &self,
        config: &Configuration,
        attempt: &Attempt<'_>,
        old: Standard,
        new: Standard,
    ) -> Result<(), Status> {
        if new.level == Level::Privileged || (new.minor == old.minor && new.level <= old.level) {
            return Ok(());
        }

        let namespace = attempt.object().name();
        let some = ListOptions { limit: PODS_MAX, ..ListOptions::default() };
        let mut pods = self.listing(&POD, Some(namespace), &some).await?;
        let mut alike: BTreeMap<Vec<&str>, Vec<String>> = BTreeMap::new();
        while let Some(pod) = pods.next().await? {
            if config.exempts_runtime_class(&pod["spec"]) {
                continue;
            }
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
                "existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \
                 \"{new}\""
            ));
            let others = others(names.len() - 1);
            warnings.add(format!("{}{others}: {}", names[0], reasons.join(", ")));
        }
        Ok(())
    }
}

/// Why a pod or template is not checked, in the words of upstream's audit annotation.
fn exemption(config: &Configuration, attempt: &Attempt<'_>, spec: &Value) -> Option<&'static str> {
    if config.exempts_namespace(attempt.namespace()) {
        Some("namespace")
    } else if config.exempt_users.contains(&attempt.actor.user) {
        Some("user")
    } else {
        config.exempts_runtime_class(spec).then_some("runtimeClass")
    }
}

/// The strictest level that admits a pod which the default refuses.
fn strictest_level(pod: (&Value, &Value)) -> Level {
    match verdict(Standard::latest(Level::Baseline), pod) {
        None => Level::Baseline,
        Some(_) => Level::Privileged,
    }
}

fn remedy(namespace: &str, level: Level) -> String {
    let (label, risk) = match level {
        Level::Baseline => (
            advice::for_client!(
                "label namespace {} pod-security.kubernetes.io/enforce=baseline",
                namespace
            ),
            "",
        ),
        _ => (
            advice::for_client!(
                "label namespace {} pod-security.kubernetes.io/enforce=privileged",
                namespace
            ),
            ", which gives root on the nodes to everybody who can create pods there",
        ),
    };
    format!("an administrator can allow such pods with `{label}`{risk}")
}

/// One debug container is no reason to lower a namespace's level.
fn debug_remedy(level: Level) -> String {
    let profile = if level == Level::Baseline { "baseline" } else { "restricted" };
    format!("`debug --profile {profile}` adds a container that meets it")
}

fn others(count: usize) -> String {
    match count {
        0 => String::new(),
        1 => " (and 1 other pod)".to_owned(),
        more => format!(" (and {more} other pods)"),
    }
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
