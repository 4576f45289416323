//! A stored object that cannot be decoded.

use tests::cluster::Cluster;

use super::{etcdctl, fails};

#[test]
fn a_cluster_restarts_with_an_undecodable_policy_and_status_names_the_remedy() {
    if !tests::root(
        "backup::damage::a_cluster_restarts_with_an_undecodable_policy_and_status_names_the_remedy",
    ) {
        return;
    }
    let mut cluster = Cluster::up("damage");
    let damage = etcdctl(&cluster, "put /registry/validatingadmissionpolicies/guard garbage");
    assert!(damage.status.success());
    cluster.terminate();
    cluster.up_again();

    let remedy = "delete validatingadmissionpolicies guard";
    fails(&cluster, "status", remedy);
    cluster.kubectl(remedy);
    cluster.kubectl("create configmap written");
}
