//! Merges the exports of one Service. Ports are united, and the oldest export wins a conflict.

use std::collections::BTreeSet;

use super::model::{
    Cause, EXPORTED_ENDPOINTS_MAX, EXPORTS_PER_MEMBER_MAX, Export, IMPORTED_ENDPOINTS_MAX, Import,
    Port,
};
use super::ranges::fair_share;
use api::Cidr;

/// The export of an admitted member.
pub(crate) struct Source<'a> {
    pub(crate) member: &'a str,
    pub(crate) cluster_cidr: Cidr,
    pub(crate) is_healthy: bool,
    pub(crate) export: &'a Export,
}

/// The names of one member's exports.
#[derive(Default)]
pub(crate) struct Quota {
    pub(crate) accepted: BTreeSet<String>,
    /// Those beyond the limit.
    waiting: BTreeSet<String>,
}

impl Quota {
    /// Notes whether an export exists. Returns the one that is newly accepted.
    pub(crate) fn update(&mut self, name: &str, exists: bool) -> Option<String> {
        if !exists {
            self.accepted.remove(name);
            self.waiting.remove(name);
        } else if !self.accepted.contains(name) {
            self.waiting.insert(name.to_owned());
        }
        if self.accepted.len() == EXPORTS_PER_MEMBER_MAX {
            return None;
        }
        let next = self.waiting.pop_first()?;
        self.accepted.insert(next.clone());
        Some(next)
    }
}

/// The import that every admitted member gets.
pub(crate) fn merge(mut sources: Vec<Source<'_>>) -> Import {
    sources.sort_by_key(|source| (source.export.created.as_str(), source.member));
    let Some(oldest) = sources.first() else { return Import::default() };
    let properties = oldest.export.properties.clone();
    let mut import = Import { properties, conflict: conflict(&sources), ..Import::default() };
    for source in &sources {
        for port in &source.export.backends.ports {
            let clashes = |known: &Port| known.name == port.name || known.has_number_of(port);
            if !import.ports.iter().any(clashes) {
                import.ports.push(port.clone());
            }
        }
        let mut backends = source.export.backends.clone();
        backends.retain(|endpoint| source.cluster_cidr.contains(endpoint.address));
        // A silent cluster may be down, or only cut off from the hub: it is the last resort.
        if !source.is_healthy && !import.properties.headless {
            let endpoints = backends.subsets.iter_mut().flat_map(|subset| &mut subset.endpoints);
            endpoints.for_each(|endpoint| endpoint.terminating = true);
        }
        import.clusters.insert(source.member.to_owned(), backends);
    }
    let sizes = import.clusters.values().map(|backends| backends.endpoints().count());
    let share = fair_share(sizes.collect(), IMPORTED_ENDPOINTS_MAX).min(EXPORTED_ENDPOINTS_MAX);
    import.clusters.values_mut().for_each(|backends| backends.truncate(share));
    import
}

fn conflict(sources: &[Source<'_>]) -> Option<Cause> {
    let (oldest, others) = sources.split_first()?;
    let mut reasons = BTreeSet::new();
    let mut members = Vec::new();
    for other in others {
        let found = differences(oldest.export, other.export);
        members.extend((!found.is_empty()).then_some(other.member));
        reasons.extend(found);
    }
    let message = format!(
        "the exports of these clusters differ from the oldest, that of {}, which takes precedence: {}",
        oldest.member,
        members.join(", ")
    );
    (!members.is_empty()).then(|| Cause::new(&Vec::from_iter(reasons).join(","), message))
}

/// The reasons of the condition `Conflict`.
fn differences(one: &Export, other: &Export) -> Vec<&'static str> {
    let [ports, other_ports] =
        [one, other].map(|export| BTreeSet::from_iter(&export.backends.ports));
    let one = &one.properties;
    let other = &other.properties;
    let timeouts = one.affinity_seconds.zip(other.affinity_seconds);
    let all = [
        ("PortConflict", ports != other_ports),
        ("TypeConflict", one.headless != other.headless),
        ("SessionAffinityConflict", one.affinity_seconds.xor(other.affinity_seconds).is_some()),
        ("SessionAffinityConfigConflict", timeouts.is_some_and(|(one, other)| one != other)),
        ("LabelsConflict", one.labels != other.labels),
        ("AnnotationsConflict", one.annotations != other.annotations),
        (
            "InternalTrafficPolicyConflict",
            one.internal_traffic_policy != other.internal_traffic_policy,
        ),
        ("TrafficDistributionConflict", one.traffic_distribution != other.traffic_distribution),
    ];
    all.into_iter().filter(|(_, differs)| *differs).map(|(reason, _)| reason).collect()
}
