//! Cluster IPs of both families, and those from further ServiceCIDRs.

use super::*;

async fn world_with(ranges: &str) -> World {
    let mut world = World::new().await;
    let store = world.registry.store().clone();
    let ranges = ranges.parse().expect("ranges");
    world.registry = Registry::with_service_cidr(store, Config::default(), ranges);
    world
}

async fn create(world: &World, name: &str, mut spec: Value) -> Result<Object, String> {
    spec["ports"] = json!([{"port": 80}]);
    world.try_create(&kinds::SERVICE, service(name, spec)).await
}

#[tokio::test]
async fn a_service_gains_and_releases_its_second_address() {
    // The IPv6 range has a single address to give.
    let world = world_with("10.96.0.0/24,fd00::/127").await;
    create(&world, "s", json!({"clusterIP": "10.96.0.9"})).await.expect("created");
    let patch = async |spec: Value| {
        let change = Patch::Merge(json!({"spec": spec}));
        let patched = world
            .registry
            .patch(
                &world.actor,
                &kinds::SERVICE,
                &in_a("s"),
                Subresource::Main,
                &change,
                &WriteOptions::strict(),
            )
            .await;
        patched
            .map(|service| service["spec"]["clusterIPs"].clone())
            .map_err(|status| status.message)
    };

    let both = Ok(json!(["10.96.0.9", "fd00::1"]));
    assert_eq!(patch(json!({"ipFamilyPolicy": "RequireDualStack"})).await, both);
    assert_eq!(patch(json!({"type": "NodePort"})).await, both);
    let replaced = patch(json!({"clusterIPs": ["10.96.0.9", "fd00::2"]})).await;
    assert!(replaced.expect_err("immutable").contains("may not change once set"));
    let respelled = create(&world, "t", json!({"clusterIP": "FD00:0::1"})).await;
    assert!(respelled.expect_err("taken").contains("already allocated"));

    assert_eq!(patch(json!({"ipFamilyPolicy": "SingleStack"})).await, Ok(json!(["10.96.0.9"])));
    let spec = json!({"ipFamilyPolicy": "PreferDualStack", "ipFamilies": ["IPv6"]});
    let other = create(&world, "t", spec).await.expect("created");
    assert_eq!(other["spec"]["clusterIP"], "fd00::1");
    assert_eq!(world.keys(registry::key::service_ips()).await.len(), 3);

    world.delete(&kinds::SERVICE, &in_a("t"), &DeleteOptions::default()).await;
    let alias = json!({"type": "ExternalName", "externalName": "a.test"});
    assert_eq!(patch(alias).await, Ok(Value::Null));
    assert!(world.keys(registry::key::service_ips()).await.is_empty());
    world.end().await;
}

#[tokio::test]
async fn a_service_cidr_extends_a_full_range_until_it_terminates() {
    let world = world_with("fd00::/127").await;
    let refusal = async |spec| create(&world, "refused", spec).await.expect_err("refused");
    create(&world, "first", json!({})).await.expect("created");
    assert!(refusal(json!({})).await.contains("range is full"));

    // The new range has three addresses: one is reserved, one is named and one is left.
    let metadata = json!({"name": "more", "finalizers": [kinds::service_cidr::FINALIZER]});
    let range = json!({"metadata": metadata, "spec": {"cidrs": ["fd01::/126"]}});
    world.create(&kinds::SERVICE_CIDR, range).await;
    let spec = json!({"parentRef": {"resource": "gateways", "name": "g"}});
    world.create(&kinds::IP_ADDRESS, json!({"metadata": {"name": "fd01::1"}, "spec": spec})).await;
    assert!(refusal(json!({"clusterIP": "fd01::1"})).await.contains("already allocated"));
    let mut named =
        create(&world, "named", json!({"clusterIP": "fd01::2"})).await.expect("created");
    let chosen = create(&world, "chosen", json!({})).await.expect("created");
    assert_eq!(chosen["spec"]["clusterIP"], "fd01::3");

    world.delete(&kinds::SERVICE, &in_a("chosen"), &DeleteOptions::default()).await;
    world.delete(&kinds::SERVICE_CIDR, &Key::cluster("more"), &DeleteOptions::default()).await;
    assert!(refusal(json!({})).await.contains("range is full"));
    assert!(refusal(json!({"clusterIP": "fd01::3"})).await.contains("does not match"));
    named.set("/spec/type", "NodePort");
    world.update(&kinds::SERVICE, Subresource::Main, named).await.expect("it keeps its address");
    world.end().await;
}
