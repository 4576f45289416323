//! An export's way through all plans, and the admission of ranges.

use std::sync::Arc;

use serde_json::{Value, json};

use super::export::{self, Service};
use super::import;
use super::merge::{Quota, Source, merge};
use super::model::{Cause, Export, Import};
use super::ranges::{Claim, admit, fair_share, ranges_of};
use api::{Key, Object};

fn object(value: Value) -> Object {
    Object::from_value(value).expect("an object")
}

fn port(name: &str, port: u16) -> Value {
    json!({"name": name, "port": port, "protocol": "TCP"})
}

fn try_export(request: Value, spec: &Value, endpoints: Value) -> Result<Export, Cause> {
    let slice = export::subset(&object(json!({"ports": spec["ports"], "endpoints": endpoints})));
    let service = Service::of(&object(json!({"spec": spec})));
    export::export(&object(request), Some(&service), &[Arc::new(slice)])
}

/// The export of a Service with one endpoint, as the hub reads it.
fn exported(year: u16, spec: &Value, address: &str) -> Export {
    let endpoints = json!([{"addresses": [address], "nodeName": "n1", "zone": "z"}]);
    let export = try_export(json!({}), spec, endpoints).expect("valid");
    Export {
        created: year.to_string(),
        ..serde_json::from_value(json!(export)).expect("it reads back")
    }
}

/// `eu` has 10.1.0.0/16 and is healthy; `us` has 10.2.0.0/16.
fn merged(eu: &Export, us: &Export, us_is_healthy: bool) -> Import {
    let sources = [("eu", "10.1.0.0/16", true, eu), ("us", "10.2.0.0/16", us_is_healthy, us)];
    merge(Vec::from(sources.map(|(member, pods, is_healthy, export)| Source {
        member,
        cluster_cidr: pods.parse().expect("a range"),
        is_healthy,
        export,
    })))
}

/// One field of each slice.
fn in_slices(import: &Import, pointer: &str) -> Value {
    let owner = object(json!({"metadata": {"namespace": "default", "name": "web"}}));
    import::slices(import, &owner).iter().map(|slice| json!(slice.get(pointer))).collect()
}

#[test]
fn ports_are_united_and_each_leads_to_the_clusters_that_have_it() {
    let (http, admin) = (&port("http", 80), &port("admin", 90));
    let us = exported(2020, &json!({"ports": [http]}), "10.2.0.2");
    for (of_eu, united, slices) in [
        (json!([http]), 1, json!([[http], [http]])),
        (json!([admin, http]), 2, json!([[http, admin], [http]])),
        (json!([port("http", 81)]), 1, json!([[http]])),
        (json!([port("web", 80)]), 1, json!([[http], [http]])),
        (json!([port("", 81)]), 2, json!([[port("unnamed-81", 81)], [http]])),
    ] {
        let import = merged(&exported(2021, &json!({"ports": of_eu}), "10.1.0.2"), &us, true);
        assert_eq!((import.ports.len(), in_slices(&import, "/ports")), (united, slices), "{of_eu}");
        assert_eq!(import.conflict.is_none(), of_eu == json!([http]), "{of_eu}");
    }
}

#[test]
fn the_oldest_export_wins_and_every_difference_is_named() {
    let affinity = json!({"clientIP": {"timeoutSeconds": 10}});
    let ports = [port("http", 80)];
    let us = json!({"clusterIP": "None", "ports": ports, "sessionAffinityConfig": affinity});
    let (eu, us) =
        (exported(2021, &json!({"ports": ports}), "10.1.0.2"), exported(2020, &us, "10.2.0.2"));
    let import = merged(&eu, &us, true);
    let key = Key::namespaced("default", "web");
    let derived = import::derived_service(&key, &import, None);
    let expected = json!({"type": "Headless", "ports": ports, "ipFamilies": ["IPv4"],
        "sessionAffinity": "ClientIP", "sessionAffinityConfig": affinity});
    assert_eq!(import::service_import(&key, &import, &derived).get("/spec"), Some(&expected));
    assert_eq!(import.conflict.expect("a conflict").reason, "SessionAffinityConflict,TypeConflict");
}

#[test]
fn a_member_exports_only_its_own_addresses_and_no_node_name() {
    let spec = json!({"ports": [port("http", 80)], "trafficDistribution": "PreferSameNode"});
    let eu = exported(2020, &spec, "10.1.0.2");
    for address in ["10.1.0.9", "192.0.2.1"] {
        let import = merged(&eu, &exported(2020, &spec, address), true);
        assert_eq!(in_slices(&import, "/endpoints/0/addresses"), json!([["10.1.0.2"]]));
        assert_eq!(in_slices(&import, "/endpoints/0/nodeName"), json!([null]));
        let hints =
            json!({"forZones": [{"name": "z"}], "forNodes": [{"name": "clusterset.local"}]});
        assert_eq!(in_slices(&import, "/endpoints/0/hints"), json!([hints]));
    }
}

#[test]
fn a_silent_member_is_the_last_resort_and_keeps_its_host_names() {
    for (address, is_ready) in [("10.96.0.2", false), ("None", true)] {
        let spec = json!({"ports": [port("http", 80)], "clusterIP": address});
        let [eu, us] = ["10.1.0.2", "10.2.0.2"].map(|address| exported(2020, &spec, address));
        let import = merged(&eu, &us, false);
        assert_eq!(in_slices(&import, "/endpoints/0/conditions/ready"), json!([true, is_ready]));
        assert_eq!(in_slices(&import, "/endpoints/0/conditions/serving"), json!([true, true]));
    }
}

#[test]
fn what_cannot_be_imported_is_not_exported() {
    for (request, spec, reason) in [
        (json!({}), json!({"type": "ExternalName"}), "InvalidServiceType"),
        (json!({}), json!({"ipFamilies": ["IPv6"]}), "InvalidServiceType"),
        (json!({"exportedLabels": {"a": "b c"}}), json!({"clusterIP": "None"}), "Invalid"),
        (json!({}), json!({"ports": []}), "Invalid"),
        (json!({}), json!({"ports": vec![port("a", 80); 101]}), "Invalid"),
        (json!({}), json!({"clusterIP": "None", "trafficDistribution": "Far"}), "Invalid"),
        (json!({}), json!({"ports": [port("A B", 80)]}), "Invalid"),
    ] {
        let refused = try_export(json!({"spec": request}), &spec, json!([]));
        assert_eq!(refused.expect_err("invalid").reason, reason, "{spec}");
    }
}

#[test]
fn of_too_many_endpoints_the_ready_ones_are_kept() {
    let endpoints = (0..1200).map(|nth| {
        let conditions = json!({"ready": nth >= 300, "serving": nth >= 50, "terminating": true});
        json!({"addresses": [format!("10.1.{}.{}", nth / 250, nth % 250)], "conditions": conditions})
    });
    let mut backends = try_export(json!({}), &json!({"clusterIP": "None"}), endpoints.collect())
        .expect("valid")
        .backends;
    assert_eq!(backends.endpoints().count(), 1150);
    let message = export::restrict(&mut backends, "10.1.0.0/16".parse().expect("a range"));
    assert!(message.contains("only 1000 endpoints"), "{message}");
    let count = |kind| backends.endpoints().filter(|it| it.terminating == kind).count();
    assert_eq!([count(false), count(true)], [900, 100]);
    assert_eq!([fair_share(vec![9, 2, 7], 10), fair_share(vec![8, 2], 10)], [4, usize::MAX]);
}

#[test]
fn defaults_are_no_difference_but_a_withdrawn_field_is() {
    let key = Key::namespaced("default", "web");
    let mut import = Import::default();
    let plain = import::derived_service(&key, &import, None);
    import.properties.traffic_distribution = Some("PreferClose".to_owned());
    let wanted = import::derived_service(&key, &import, None);
    let mut present = wanted.clone();
    present.set("/spec/type", "ClusterIP");
    present.remove("/spec/ports");
    assert!(import::is_current(present.as_value(), wanted.as_value()));
    assert!(!import::is_current(present.as_value(), plain.as_value()));
}

#[test]
fn an_export_beyond_the_limit_waits_until_another_goes() {
    let mut quota = Quota::default();
    assert_eq!((0..=1000).filter_map(|nth| quota.update(&nth.to_string(), true)).count(), 1000);
    assert_eq!(quota.update("7", true), None);
    assert_eq!(quota.update("7", false).as_deref(), Some("1000"));
}

fn claim(member: &str, [pods, services]: [&str; 2], nodes: Value, is_admitted: bool) -> Claim {
    let network = json!({"clusterCidr": pods, "serviceCidr": services, "nodes": nodes});
    let network = serde_json::from_value(network).expect("a network");
    Claim { member: member.to_owned(), admitted: is_admitted.then(|| ranges_of(&network)), network }
}

fn eu() -> Claim {
    claim("eu", ["10.244.0.0/16", "10.96.0.0/12"], json!({"10.244.0.0/24": "192.168.1.2"}), true)
}

#[test]
fn no_member_gets_addresses_that_are_not_its_own() {
    let (services, node) = ("10.96.0.0/12", "192.168.1.3");
    for (ranges, node, refusal) in [
        (["10.245.0.0/16", services], node, None),
        (["10.244.0.0/16", services], node, Some("--cluster-cidr 10.245.0.0/16")),
        (["10.0.0.0/8", services], node, Some("the pod range 10.244.0.0/16 of cluster eu")),
        (["10.100.0.0/16", services], node, Some("the Service range 10.96.0.0/12 of")),
        (["192.168.1.0/24", services], node, Some("the node 192.168.1.2 of")),
        (["203.0.113.0/24", services], node, Some("not a private range")),
        (["10.245.0.0/16", "10.244.0.0/20"], node, Some("--service-cidr")),
        (["10.245.0.0/16", services], "10.244.0.9", Some("the node 10.244.0.9 lies in")),
    ] {
        // Having joined earlier does not help a new claim.
        let (admitted, refused) =
            admit(vec![claim("us", ranges, json!({ranges[0]: node}), false), eu()]);
        assert!(admitted.contains_key("eu"));
        assert_eq!(admitted.contains_key("us"), refusal.is_none(), "{ranges:?}");
        assert!(refusal.is_none_or(|words| refused["us"].contains(words)), "{refused:?}");
    }
}

#[test]
fn a_node_with_the_addresses_of_others_is_left_out_and_evicts_nobody() {
    let nodes = json!({"10.245.0.0/24": "192.168.1.3", "10.244.1.0/24": "192.168.1.4",
        "10.245.1.0/24": "10.244.0.9", "10.245.2.0/24": "127.0.0.1"});
    let (admitted, _) =
        admit(vec![claim("us", ["10.245.0.0/16", "10.96.0.0/12"], nodes, true), eu()]);
    assert_eq!(json!(admitted["us"].nodes), json!({"10.245.0.0/24": "192.168.1.3"}));
    assert_eq!(admitted["eu"], eu().network);
}
