//! Zones and topology hints of endpoints. *Pure.*
//!
//! `trafficDistribution` gives each ready endpoint to its own zone, or also to its own node. The
//! annotation `topology-mode: Auto` takes precedence. It gives each zone a share of the endpoints
//! by its share of the CPU, and no hints at all where a zone would be overloaded.

use std::collections::{BTreeMap, VecDeque};

use controller_runtime::exposure::is_ready;
use controller_runtime::view::discovery::{Endpoint, Names};
use controller_runtime::view::{Node, Service};

/// The annotations that ask for automatic hints, in the order of their precedence.
const MODE_ANNOTATIONS: [&str; 2] =
    ["service.kubernetes.io/topology-aware-hints", "service.kubernetes.io/topology-mode"];
const MASTER_LABELS: [&str; 2] =
    ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
/// How much more than its share of the traffic an endpoint may get.
const OVERLOAD_MAX: f64 = 0.2;

/// Whether the Service asks for hints by the zones' capacity.
pub(super) fn is_automatic(service: &Service) -> bool {
    let mode = MODE_ANNOTATIONS.iter().find_map(|name| service.meta.annotation(name));
    matches!(mode, Some("Auto" | "auto"))
}

/// The allocatable CPU of the ready nodes that are no masters.
#[derive(Debug, Clone, Default)]
pub(super) struct Capacity {
    /// The CPU of each zone, in thousandths of a core.
    by_zone: BTreeMap<String, i64>,
    /// How many nodes lack a zone or CPU.
    unknown: i64,
}

impl Capacity {
    /// Takes in the change of one node, and returns whether it matters.
    pub(super) fn update(&mut self, old: Option<&Node>, new: Option<&Node>) -> bool {
        let old = old.and_then(share);
        let new = new.and_then(share);
        for (share, sign) in [(old, -1), (new, 1)] {
            match share {
                Some((Some(zone), cpu @ 1..)) => {
                    *self.by_zone.entry(zone.to_owned()).or_default() += sign * cpu;
                }
                Some(_) => self.unknown += sign,
                None => {}
            }
        }
        self.by_zone.retain(|_, cpu| *cpu > 0);

        old != new
    }

    /// For the zones of the ready endpoints, the zone that each is to serve; or why there are no
    /// hints.
    pub(super) fn allocate<'a>(&'a self, zones: &[&'a str]) -> Result<Vec<&'a str>, String> {
        let counts = format!("({} endpoints, {} zones)", zones.len(), self.by_zone.len());
        if self.unknown > 0 || self.by_zone.len() < 2 {
            return Err("Insufficient Node information: allocatable CPU or zone not specified on \
                        one or more nodes"
                .to_owned());
        }
        if self.by_zone.len() > zones.len() {
            return Err(format!("Insufficient number of endpoints {counts}"));
        }

        let total = self.by_zone.values().sum::<i64>() as f64;
        let endpoints = zones.len() as f64;
        // How many endpoints each zone has beyond those that it should.
        let mut surplus = BTreeMap::new();
        let mut least = 0.0;
        for (zone, cpu) in &self.by_zone {
            let fair = *cpu as f64 / total * endpoints;
            let minimum = (fair * (1.0 / (1.0 + OVERLOAD_MAX))).ceil();
            least += minimum;
            let has = zones.iter().filter(|own| **own == zone.as_str()).count() as f64;
            surplus.insert(zone.as_str(), has - fair.max(minimum));
        }
        if least > endpoints {
            return Err(format!(
                "Unable to allocate minimum required endpoints to each zone without exceeding \
                 overload threshold {counts}"
            ));
        }
        if zones.contains(&"") {
            return Err("One or more endpoints do not have a zone specified".to_owned());
        }

        let mut moves = BTreeMap::<_, VecDeque<_>>::new();
        while let Some((from, to)) = next_move(&mut surplus) {
            moves.entry(from).or_default().push_back(to);
        }
        let served = |own: &'a str| moves.get_mut(own).and_then(VecDeque::pop_front).unwrap_or(own);
        Ok(zones.iter().copied().map(served).collect())
    }
}

/// The zone and the CPU of a node that counts.
fn share(node: &Node) -> Option<(Option<&str>, i64)> {
    let is_master = MASTER_LABELS.iter().any(|label| node.meta.labels.contains_key(*label));
    let cpu = node.status.allocatable.get("cpu").map_or(0, |cpu| cpu.milli());
    if is_ready(node) && !is_master { Some((node.zone(), cpu)) } else { None }
}

/// Moves one endpoint from the zone with the largest surplus to the one with the largest lack, if
/// that helps one of them by a whole endpoint and both by half of one.
fn next_move<'a>(surplus: &mut BTreeMap<&'a str, f64>) -> Option<(&'a str, &'a str)> {
    let all = || surplus.iter().map(|(zone, amount)| (*zone, *amount));
    let (from, spare) = all().max_by(|one, other| one.1.total_cmp(&other.1))?;
    let (to, lack) = all().min_by(|one, other| one.1.total_cmp(&other.1))?;
    if spare.min(-lack) < 0.5 || spare.max(-lack) < 1.0 {
        return None;
    }

    surplus.extend([(from, spare - 1.0), (to, lack + 1.0)]);
    Some((from, to))
}

/// Sets the hints of all endpoints of one address family.
pub(super) fn set<'a: 'b, 'b>(
    service: &Service,
    capacity: &'a Capacity,
    endpoints: impl Iterator<Item = &'b mut Endpoint<'a>>,
) {
    let ready = endpoints.filter(|endpoint| endpoint.conditions.ready);
    if is_automatic(service) {
        let mut ready = Vec::from_iter(ready);
        ready.sort_by_cached_key(|endpoint| endpoint.address());
        let zones = Vec::from_iter(ready.iter().map(|endpoint| endpoint.zone));
        for (endpoint, zone) in ready.into_iter().zip(capacity.allocate(&zones).unwrap_or_default())
        {
            endpoint.for_zones = Names::one(zone);
        }
        return;
    }

    let names_node = match service.spec.traffic_distribution.as_str() {
        "PreferClose" | "PreferSameZone" => false,
        "PreferSameNode" => true,
        _ => return,
    };
    for endpoint in ready {
        endpoint.for_zones = Names::one(endpoint.zone);
        if names_node {
            endpoint.for_nodes = Names::one(endpoint.node_name);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::desired::endpoint_json;
    use super::*;

    fn node(zone: &str, cpu: u8) -> Node {
        let node = json!({"metadata": {"labels": {Node::ZONE_LABEL: zone}}, "status": {
            "allocatable": {"cpu": cpu.to_string()},
            "conditions": [{"type": "Ready", "status": "True"}],
        }});
        serde_json::from_value(node).expect("a node")
    }

    #[test]
    fn zones_get_endpoints_by_their_share_of_the_cpu() {
        let mut capacity = Capacity::default();
        let allocated = |capacity: &Capacity, zones: &str| {
            let zones: Vec<_> = zones.split(' ').collect();
            capacity.allocate(&zones).map(|zones| zones.join(" "))
        };
        assert!(capacity.update(None, Some(&node("a", 4))));
        assert!(allocated(&capacity, "a a").is_err_and(|why| why.contains("Node information")));
        capacity.update(None, Some(&node("b", 4)));
        assert_eq!(allocated(&capacity, "a b").as_deref(), Ok("a b"));
        assert_eq!(allocated(&capacity, "a a a a").as_deref(), Ok("b b a a"));
        assert!(allocated(&capacity, "a").is_err_and(|why| why.contains("number of endpoints")));
        assert!(allocated(&capacity, "a a b").is_err_and(|why| why.contains("overload")));
        capacity.update(Some(&node("b", 4)), Some(&node("b", 12)));
        assert_eq!(allocated(&capacity, "a a b b").as_deref(), Ok("b a b b"));
        capacity.update(None, Some(&node("", 1)));
        assert!(allocated(&capacity, "a b b b").is_err(), "one node has no zone");
    }

    #[test]
    fn traffic_distribution_hints_at_the_ready_endpoints_own_place() {
        let hinted = |distribution: &str, ready: bool| {
            let mut service = Service::default();
            service.spec.traffic_distribution = distribution.to_owned();
            let capacity = Capacity::default();
            let mut one = Endpoint { zone: "a", node_name: "n", ..Endpoint::default() };
            one.conditions.ready = ready;
            set(&service, &capacity, [&mut one].into_iter());
            endpoint_json(&one)["hints"].clone()
        };
        let (zones, nodes) = (json!([{"name": "a"}]), json!([{"name": "n"}]));
        assert_eq!(hinted("PreferSameZone", true), json!({"forZones": zones}));
        assert_eq!(hinted("PreferSameNode", true), json!({"forZones": zones, "forNodes": nodes}));
        assert_eq!([hinted("PreferClose", false), hinted("", true)], [Value::Null, Value::Null]);
    }
}
