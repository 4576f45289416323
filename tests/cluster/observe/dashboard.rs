//! The dashboard in Chromium. The steps are in `tests/dashboard`; this file gives them a cluster.

use std::sync::Arc;

use tests::browser::{browse, can_run};
use tests::cluster::Cluster;
use tests::machines::Machines;
use tests::world::{World, run};

#[test]
fn every_page_works_in_a_browser() {
    if can_run("dashboard::every_page_works_in_a_browser") {
        let cluster = Cluster::start(quiet_world("dashboard"), &[], |_| ());
        browse(&cluster.world, cluster.dir(), "all.js");
    }
}

#[test]
fn pages_drain_a_node_and_outlive_a_master() {
    if can_run("dashboard::pages_drain_a_node_and_outlive_a_master") {
        let cluster = Machines::up_in(quiet_world("dashboard-ha"), 3, 0, &[]);
        browse(&cluster.world, cluster.dir(), "masters.js");
    }
}

/// A machine whose new links get no IPv6 address. Chromium drops its requests when an address appears.
fn quiet_world(test: &str) -> Arc<World> {
    let world = World::new(test);
    let script = "cd /proc/sys/net/ipv6/conf/default || exit 0; echo 1 >addr_gen_mode";
    run(world.command("sh").args(["-c", script]));
    Arc::new(world)
}
