//! Admission with a damaged configuration in the store.

use api::Key;
use api::kinds::{CONFIG_MAP, NODE, VALIDATING_ADMISSION_POLICY};
use registry::{Actor, Config, DeleteOptions, Registry};
use store_client::Txn;

use crate::{World, config_map};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undecodable_policy_refuses_writes_until_it_is_deleted() {
    let mut world = World::new().await;
    let damage = Txn::new().put("/registry/validatingadmissionpolicies/guard", "no JSON");
    world.registry.store().txn(damage).await.expect("written");
    // A new registry need not wait for its watch to bring the change.
    world.registry = Registry::new(world.registry.store().clone(), Config::default());

    let refusal = world.try_create(&CONFIG_MAP, config_map("c")).await.expect_err("refused");
    assert!(refusal.contains("delete validatingadmissionpolicies guard"), "{refusal}");

    let node = Actor::new("system:node:n1", &["system:nodes"]);
    let administrator = std::mem::replace(&mut world.actor, node);
    world.create(&NODE, serde_json::json!({"metadata": {"name": "n1"}})).await;
    world.actor = administrator;

    world
        .delete(&VALIDATING_ADMISSION_POLICY, &Key::cluster("guard"), &DeleteOptions::default())
        .await;
    world.create(&CONFIG_MAP, config_map("c")).await;
    world.end().await;
}
