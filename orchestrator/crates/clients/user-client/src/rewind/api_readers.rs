//! The workloads that may have read a later ConfigMap or Secret through the API. Pure.
//!
//! Only their rights suggest that, and many such programs watch for changes. So they are listed,
//! and not restarted.

use std::collections::BTreeSet;

use object_model::Object;
use serde_json::Value;

use crate::rewind::items;
use crate::rewind::past::{Contents, Versions};
use crate::rewind::references::{Target, includes};
use crate::rewind::restarts::{has_started_since, has_token, rolls_out};
use crate::rewind::settings::{self, Read};
use crate::rewind::step::{Action, Remedy, Step};
use crate::rewind::workloads::{LivePod, Workload};

/// Adds a step for each such workload whose pods outlast `steps`.
pub(crate) fn add<'a>(contents: &Contents, workloads: &[Workload<'a>], steps: &mut Vec<Step<'a>>) {
    let rewound =
        Vec::from_iter(steps.iter().filter(|step| changes_values(step)).map(|step| step.versions));
    let mut looked_up = settings::by_name(&contents.objects);
    looked_up.retain(|name, _| contents.settings_at_start.keys().any(|(other, _)| other == name));
    looked_up.retain(|_, setting| {
        !Read::whole(setting).differs(setting.past.as_ref(), setting.live.as_ref())
    });
    let changed_back = Vec::from_iter(looked_up.into_values());

    for workload in workloads {
        if replaces_pods(steps, workload) {
            continue;
        }

        let can_restart = workload.versions.live.as_ref().is_some_and(rolls_out);
        for pod in &workload.live_pods {
            let Some(setting) = later_setting(contents, pod, &rewound, &changed_back) else {
                continue;
            };
            let mut reason = format!("it may have read later values of {setting} through the API");
            if can_restart {
                steps.push(Step::leave(contents, workload.versions, &reason, Remedy::Restart));
                break;
            }

            if pod.object.controller().is_none() {
                reason += ", and has no controller; delete it and create it again";
            }
            if steps.iter().all(|step| step.name != pod.versions.name()) {
                steps.push(Step::leave(contents, pod.versions, &reason, Remedy::Delete));
            }
        }
    }
}

/// The later pods with a service account of their own, if its roles could not be listed.
pub(crate) fn with_unknown_rights(
    contents: &Contents,
    workloads: &[Workload<'_>],
    steps: &[Step<'_>],
) -> BTreeSet<String> {
    let mut forbidden = contents.unread.forbidden.iter().chain(&contents.unread.forbidden_outside);
    let lacks_roles = forbidden.any(|it| it.ends_with("roles") || it.ends_with("rolebindings"));
    if !lacks_roles || !steps.iter().any(changes_values) {
        return BTreeSet::new();
    }

    let lasting = workloads.iter().filter(|workload| !replaces_pods(steps, workload));
    let pods = lasting.flat_map(|workload| &workload.live_pods).filter(|pod| {
        has_token(pod.object)
            && has_started_since(pod)
            && pod.object.text("/spec/serviceAccountName") != Some("default")
    });
    pods.map(|pod| pod.versions.name()).collect()
}

fn replaces_pods(steps: &[Step<'_>], workload: &Workload<'_>) -> bool {
    let name = workload.versions.name();
    let mut own = steps.iter().filter(|step| step.name == name);
    own.any(|step| step.action == Action::Delete || step.makes_pods())
}

/// Whether the step restores the values of a setting.
fn changes_values(step: &Step<'_>) -> bool {
    let Versions { past: Some(past), live, .. } = step.versions else { return false };
    let is_same = |field: &str| live.as_ref().is_some_and(|live| live.same_at(past, field));
    step.is_write()
        && matches!(step.versions.kind(), "ConfigMap" | "Secret")
        && !is_release_record(past)
        && !(is_same("/data") && is_same("/binaryData"))
}

fn is_release_record(setting: &Object) -> bool {
    setting.label("owner") == Some("helm")
}

/// The name of the first setting of which a pod could read later values at its start.
fn later_setting(
    contents: &Contents,
    pod: &LivePod<'_>,
    rewound: &[&Versions],
    changed_back: &[&Versions],
) -> Option<String> {
    if !has_started_since(pod) {
        return None;
    }

    let start = settings::last_start(pod.object).unwrap_or_default();
    let differed = changed_back.iter().copied().filter(|setting| {
        let at_start = contents.settings_at_start.get(&(setting.name(), start));
        at_start.is_some_and(|it| Read::whole(setting).differs(setting.past.as_ref(), it.as_ref()))
    });
    let later = Vec::from_iter(rewound.iter().copied().chain(differed));
    readable(contents, pod.object, &later).first().map(|setting| setting.name())
}

/// The settings that a pod's service account may read.
pub(crate) fn readable<'a>(
    contents: &Contents,
    pod: &Object,
    settings: &[&'a Versions],
) -> Vec<&'a Versions> {
    if settings.is_empty() || !has_token(pod) {
        return Vec::new();
    }

    let rules = rules(contents, pod.text("/spec/serviceAccountName").unwrap_or_default());
    let settings = settings.iter().copied().filter(|it| !it.both().any(is_release_record));
    settings.filter(|setting| rules.iter().any(|rule| lets_read(rule, setting))).collect()
}

/// The rules that hold for a service account within its namespace today.
fn rules<'a>(contents: &'a Contents, account: &str) -> Vec<&'a Value> {
    let account = Target::new("ServiceAccount", &contents.namespace, account);
    let in_reach = || {
        let live = contents.objects.iter().filter_map(|versions| versions.live.as_ref());
        live.filter(|object| object.namespace().is_none_or(|home| home == contents.namespace))
    };

    let mut rules = Vec::new();
    for binding in in_reach().filter(|object| object.kind().ends_with("RoleBinding")) {
        if binding.items("/subjects").iter().any(|subject| includes(subject, &account)) {
            let wanted = &binding["roleRef"];
            let roles = in_reach()
                .filter(|role| wanted["kind"] == role.kind() && wanted["name"] == role.name());
            rules.extend(roles.flat_map(|role| role.items("/rules")));
        }
    }
    rules
}

fn lets_read(rule: &Value, setting: &Versions) -> bool {
    let has = |field: &str, wanted: &str| {
        items(&rule[field]).iter().any(|entry| entry == wanted || entry == "*")
    };
    has("apiGroups", "")
        && has("resources", &setting.resource.plural)
        && (has("verbs", "get") || has("verbs", "list"))
        && (items(&rule["resourceNames"]).is_empty() || has("resourceNames", &setting.name))
}
