//! Warnings about Service fields that are valid, but deprecated or without effect.

use super::validate::{TOPOLOGY_HINTS, TOPOLOGY_MODE};
use crate::object::Object;
use crate::validate::error::{Path, strings, text};
use crate::validate::ip;

pub(super) fn of(service: &Object) -> Vec<String> {
    let (spec, path) = (&service["spec"], Path::root("spec"));
    let has = |field: &str| spec.get(field).is_some();
    let headless = spec["clusterIP"] == "None";
    let alias = spec["type"] == "ExternalName";
    let hints =
        format!("annotation {TOPOLOGY_HINTS} is deprecated, please use {TOPOLOGY_MODE} instead");
    let rules = [
        (service.annotation(TOPOLOGY_HINTS).is_some(), hints.as_str()),
        (headless && has("loadBalancerIP"), "spec.loadBalancerIP is ignored for headless services"),
        (headless && has("externalIPs"), "spec.externalIPs is ignored for headless services"),
        (
            headless && spec["sessionAffinity"] != "None",
            "spec.SessionAffinity is ignored for headless services",
        ),
        (
            !headless && !alias && has("externalIPs"),
            "spec.externalIPs is deprecated and may no longer be implemented in some clusters",
        ),
        (
            alias && has("externalIPs"),
            "spec.externalIPs is ignored when spec.type is \"ExternalName\"",
        ),
        (
            !alias && has("externalName"),
            "spec.externalName is ignored when spec.type is not \"ExternalName\"",
        ),
        (
            spec["trafficDistribution"] == "PreferClose",
            "spec.trafficDistribution: \"PreferClose\" is deprecated; use \"PreferSameZone\"",
        ),
    ];
    let mut all: Vec<String> =
        rules.iter().filter(|(holds, _)| *holds).map(|(_, why)| (*why).into()).collect();
    all.extend(
        strings(spec, "clusterIPs", &path)
            .chain(strings(spec, "externalIPs", &path))
            .filter_map(|(path, one)| ip::warning(path.as_str(), one)),
    );
    all.extend(ip::warning("spec.loadBalancerIP", text(spec, "loadBalancerIP")));
    all.extend(
        strings(spec, "loadBalancerSourceRanges", &path)
            .flat_map(|(path, one)| ip::range_warnings(path.as_str(), one)),
    );
    all
}
