//! The zone and region labels of a bound volume, which a node must match: upstream's `VolumeZone`.
//! *Pure.*

use std::collections::BTreeMap;

/// The "resource" that a node lacks when it lies outside a volume's zones.
pub(super) const RESOURCE: &str = "volume-zone";

const ZONE: &str = "topology.kubernetes.io/zone";
const REGION: &str = "topology.kubernetes.io/region";
/// Each label of a volume, with the one that stands in for it on a node.
const LABELS: [(&str, &str); 4] = [
    (ZONE, ZONE),
    (REGION, REGION),
    ("failure-domain.beta.kubernetes.io/zone", ZONE),
    ("failure-domain.beta.kubernetes.io/region", REGION),
];
/// Separates the zones of a volume that is in several.
const SEPARATOR: &str = "__";

/// Whether a volume's labels allow a node with these labels.
pub(super) fn allows(volume: &BTreeMap<String, String>, node: &BTreeMap<String, String>) -> bool {
    let matches = |&(label, stand_in): &(&str, &str)| {
        let Some(zones) = volume.get(label) else { return true };
        let own = node.get(label).or_else(|| node.get(stand_in));
        let is_malformed = zones.split(SEPARATOR).any(str::is_empty);
        is_malformed || own.is_some_and(|own| zones.split(SEPARATOR).any(|zone| zone == own))
    };

    // The nodes of a cluster with a single zone may have none of the labels.
    LABELS.iter().all(matches) || !LABELS.iter().any(|(label, _)| node.contains_key(*label))
}
