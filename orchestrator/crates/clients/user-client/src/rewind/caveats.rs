//! The lines below a plan, which say what it could not find out. Pure.

use std::collections::BTreeSet;

use crate::rewind::past::Contents;
use crate::rewind::scope::Part;
use crate::rewind::step::Step;
use crate::rewind::{api_readers, digests, hosts, settings, workloads};

const NEVER_COMPARED: &str = "Not compared: whether pods fit the nodes, systems outside the \
                              cluster, and names that only a program knows.";
/// The most names in one line.
const NAMES_MAX: usize = 8;

/// The dependencies that may differ although `steps` has no step for them, with their remedies.
pub fn caveats(contents: &Contents, steps: &[Step<'_>]) -> String {
    let workloads = workloads::group(&contents.objects);
    let mut lines = Vec::new();
    if let Some((time, location)) = &contents.backup {
        lines.push(format!(
            "The earlier objects are from the backup in {location}, as of {time:.0}."
        ));
    }
    for (release, time) in &contents.settled {
        lines.push(format!(
            "Helm was at work on the release {release} then, so that goes back to {time}."
        ));
    }
    lines.extend(contents.omissions());

    if let Some(hosts) = listing(&hosts::undecided(contents)) {
        let why = advice::command!("why -n {}", contents.namespace);
        lines.push(format!(
            "Not checked: whether the Gateway's namespace still admits {hosts}. After the rewind, \
             `{why}` tells."
        ));
    }
    if let Some(tags) = listing(&digests::unobserved(contents, &workloads, steps)) {
        lines.push(format!(
            "Not checked, for lack of pods: {tags}. If such a tag has moved, name the earlier \
             build as IMAGE@DIGEST."
        ));
    }
    if let Some(pins) = listing(&contents.unverified_pins) {
        lines.push(format!(
            "Kept, since the tag's earlier digest is unknown: {pins}. If that is a later build, \
             remove the digest from its workload."
        ));
    }

    let mut pods = api_readers::with_unknown_rights(contents, &workloads, steps);
    pods.extend(settings::started_during_change(contents));
    if let Some(pods) = listing(&pods) {
        lines.push(format!(
            "Not checked: whether {pods} read later settings. To be sure, replace such pods after \
             the rewind."
        ));
    }

    if let Some(claims) = listing(&with_present_files(contents, steps)) {
        lines.push(format!(
            "These claims keep their present files: {claims}. With --volumes they get those of \
             their backups."
        ));
    }

    lines.push(NEVER_COMPARED.to_owned());
    lines.join("\n")
}

/// The names of the claims that have a part and no step.
fn with_present_files(contents: &Contents, steps: &[Step<'_>]) -> BTreeSet<String> {
    let with_step: BTreeSet<&str> = steps.iter().map(|step| step.name.as_str()).collect();
    let claims = contents.objects.iter().filter(|versions| versions.is_claim());
    claims
        .filter(|claim| claim.part != Part::Unrelated && claim.both().count() == 2)
        .filter(|claim| !with_step.contains(claim.name().as_str()))
        .map(|claim| claim.name.clone())
        .collect()
}

fn listing(names: &BTreeSet<String>) -> Option<String> {
    let first = Vec::from_iter(names.iter().take(NAMES_MAX).map(String::as_str)).join(", ");
    match names.len() {
        0 => None,
        1..=NAMES_MAX => Some(first),
        count => Some(format!("{first} and {} more", count - NAMES_MAX)),
    }
}
