//! Seeded bugs, one for each checker. The product has no code for them: they are in the tap, in the
//! nodes' runtime, or in a client that plays a faulty controller.

use std::time::Duration;

use http::Method;
use serde_json::json;
use tokio::time::sleep;

use crate::cluster::{Cluster, POLL};
use crate::plan::{Plan, Scenario};
use crate::workloads::CLAIMS;
use crate::{child, is_child, progress, spec, volumes};
use proto::etcdserverpb::TxnRequest;
use proto::etcdserverpb::request_op::Request as Operation;
use tests::jepsen::cluster::Cluster as _;
use tests::jepsen::orchestrator::api::{self, PODS};
use tests::jepsen::orchestrator::check::{budget, convergence, pods, watches, writes};
use tests::jepsen::orchestrator::history::{GUARDED, ROLLING, STATEFUL};

const LIST: &str = "/registry/configmaps/default/list-0-0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A put is acknowledged and not made.
    LoseWrite,
    /// A list is read at an old revision.
    StaleRead,
    /// The watch cache misses the events of one list.
    SkipEvents,
    /// Watchers resume before their last event.
    ResumeEarly,
    /// A write changes a pod's node.
    Rebind,
    /// All nodes have the same range of addresses.
    ShareAddresses,
    /// A StatefulSet's pod is deleted by force while its node is frozen.
    ForceDelete,
    /// The guarded pods are deleted without an eviction.
    IgnoreBudget,
    /// A controller's cache misses events, and does not notice.
    DeafController,
    /// The writes of EndpointSlices go nowhere.
    ForgetEndpoints,
    /// A controller replaces a healthy pod every few seconds.
    Flap,
    /// A controller deletes a claim with its pod.
    CollectClaim,
    /// A master whose disk hangs does not learn that the others write, and renews its lease.
    KeepRole,
}

fn mentions(bytes: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(bytes).contains(text)
}

impl Bug {
    /// Begins once the workloads run.
    pub(crate) async fn inflict(self, cluster: &Cluster) {
        (1..=cluster.plan.masters).for_each(|master| *cluster.tap(master).bug.lock() = Some(self));
        let mut client = cluster.client();
        let pods_of = |app: &str| format!("{PODS}?labelSelector=app={app}");
        match self {
            Self::Rebind | Self::ForgetEndpoints => {
                client.call(Method::DELETE, &pods_of(ROLLING), None).await;
            }
            Self::IgnoreBudget => _ = client.call(Method::DELETE, &pods_of(GUARDED), None).await,
            Self::ForceDelete => force_delete(cluster).await,
            Self::DeafController => {
                let path = format!("/apis/apps/v1/namespaces/default/statefulsets/{STATEFUL}");
                client.call(Method::PATCH, &path, Some(&json!({"spec": {"replicas": 1}}))).await;
            }
            Self::CollectClaim => {
                client.call(Method::DELETE, &format!("{CLAIMS}/data-{STATEFUL}-0"), None).await;
                client.call(Method::DELETE, &format!("{PODS}/{STATEFUL}-0"), None).await;
            }
            Self::Flap => drop(tokio::spawn(async move {
                loop {
                    sleep(Duration::from_secs(9)).await;
                    client.call(Method::DELETE, &format!("{PODS}/{STATEFUL}-0"), None).await;
                }
            })),
            _ => {}
        }
    }

    /// Does it to a transaction, if it is done there. Returns whether that was the last time.
    pub(crate) fn changes_txn(self, txn: &mut TxnRequest) -> bool {
        for operation in txn.success.iter_mut().filter_map(|it| it.request.as_mut()) {
            match (self, operation) {
                (Self::LoseWrite, Operation::RequestPut(put)) if put.key == LIST => {
                    put.key = "nowhere".into();
                    return true;
                }
                (Self::StaleRead, Operation::RequestRange(range)) if range.key == LIST => {
                    range.revision = 1;
                }
                (Self::ForgetEndpoints, Operation::RequestPut(put))
                    if mentions(&put.key, "/registry/endpointslices/") =>
                {
                    put.key = "nowhere".into();
                }
                (Self::Rebind, Operation::RequestPut(put))
                    if mentions(&put.key, "/registry/pods/") =>
                {
                    let pod = String::from_utf8_lossy(&put.value);
                    put.value = pod.replace(r#""nodeName":"sim"#, r#""nodeName":"other"#).into();
                    return true;
                }
                _ => {}
            }
        }
        false
    }

    /// Whether it loses these messages of a watch.
    pub(crate) fn drops_events(self, messages: &[u8]) -> bool {
        match self {
            Self::SkipEvents => mentions(messages, LIST),
            Self::DeafController => mentions(messages, "/registry/statefulsets/"),
            _ => false,
        }
    }
}

async fn force_delete(cluster: &Cluster) {
    let (mut client, pod) = (cluster.client(), format!("{PODS}/{STATEFUL}-0"));
    let node = api::pod(&client.get(&pod).await.unwrap()).node.unwrap();
    let process = cluster.plan.masters + node.trim_start_matches("sim-").parse::<usize>().unwrap();
    let path = format!("/api/v1/nodes/{node}");
    let cordon = |is_on: bool| json!({"spec": {"unschedulable": is_on}});
    cluster.members.pause(process, true);
    client.call(Method::PATCH, &path, Some(&cordon(true))).await;
    client.call(Method::DELETE, &format!("{pod}?gracePeriodSeconds=0"), None).await;
    sleep(POLL * 6).await;
    client.call(Method::PATCH, &path, Some(&cordon(false))).await;
    cluster.members.pause(process, false);
}

#[track_caller]
fn is_found(bug: Bug, guarantee: &str) {
    let (masters, scenario) =
        if bug == Bug::KeepRole { (3, Scenario::HalfFailure) } else { (1, Scenario::Calm) };
    if !is_child(|seed| Plan { seed, masters, scenario, bug: Some(bug) }) {
        let findings = child::spawn(0).findings;
        assert!(findings.iter().any(|finding| finding.contains(guarantee)), "{findings:#?}");
    }
}

macro_rules! found {
    ($($test:ident: $bug:ident breaks $guarantee:path,)*) => {$(
        #[test]
        fn $test() {
            is_found(Bug::$bug, $guarantee);
        }
    )*};
}

found! {
    a_lost_write: LoseWrite breaks writes::DURABLE,
    a_stale_read: StaleRead breaks writes::FRESH,
    a_skipped_event: SkipEvents breaks watches::COMPLETE,
    a_repeated_event: ResumeEarly breaks watches::ORDERED,
    a_second_binding: Rebind breaks pods::ONE_NODE,
    a_shared_address: ShareAddresses breaks pods::ONE_ADDRESS,
    a_forced_deletion: ForceDelete breaks pods::ONE_PER_ORDINAL,
    an_ignored_budget: IgnoreBudget breaks budget::KEPT,
    a_deaf_controller: DeafController breaks convergence::CONVERGES,
    forgotten_endpoints: ForgetEndpoints breaks spec::REACHED,
    a_controller_that_flaps: Flap breaks spec::STAYS,
    a_collected_claim: CollectClaim breaks volumes::KEPT,
    a_role_kept_on_a_hung_disk: KeepRole breaks progress::GOES_ON,
}
