//! The released validation needs no registry to check the address of a Service.

use orchestrator::api::kinds::SERVICE;
use orchestrator::api::lifecycle::Part;
use orchestrator::api::validate::{self, Limits};
use orchestrator::api::{Key, Object};
use serde_json::json;

fn service(cluster_ip: &str) -> Object {
    let mut service = Object::new(&SERVICE, &Key::namespaced("default", "web"));
    service.set("/spec", json!({"clusterIP": cluster_ip, "ports": [{"port": 80}]}));
    SERVICE.scheme().set_defaults(&mut service);
    service
}

#[test]
fn a_new_cluster_ip_must_be_in_range() {
    let limits = Limits::default();
    let outside = service("1.2.3.4");
    assert_eq!(validate::create(&SERVICE, &service("10.96.0.9"), limits), []);

    let causes = validate::create(&SERVICE, &outside, limits);
    let [cause] = &causes[..] else { panic!("{causes:?}") };
    assert_eq!(cause.field, "spec.clusterIPs");
    assert_eq!(
        cause.message,
        "Invalid value: [\"1.2.3.4\"]: failed to allocate IP 1.2.3.4: the provided network does \
         not match the current range"
    );

    let update = |before: &Object| validate::update(&SERVICE, Part::Main, before, &outside, limits);
    assert!(update(&service("")).contains(cause));
    assert_eq!(update(&outside), [], "an address that it holds may stay");
}
