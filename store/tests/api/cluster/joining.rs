//! How a joining member finds its id.

use super::*;

/// Goal: a joining member does not take the id of a removed one that had its URL. Method: at first
/// only a learner answers, which was down during the removal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outdated_peer_does_not_decide_the_id() {
    let mut cluster = Cluster::start_with(1, |config| {
        config.cluster.learners_max = 2;
        config.cluster.strict_reconfig_check = false;
    })
    .await;
    cluster.introduced().await;
    let outdated = cluster.add(true).await;
    cluster.introduced().await;
    let joiner = cluster.announce(true).await;
    cluster.caught_up(outdated).await;
    cluster.stop(outdated).await;

    let list = pb::MemberListRequest { linearizable: true };
    let members = cluster.members(0).member_list(list).await.expect("a list").into_inner().members;
    let removed = members.into_iter().find(|it| it.name.is_empty()).expect("one has not started");
    let remove = pb::MemberRemoveRequest { id: removed.id };
    cluster.members(0).member_remove(remove).await.expect("it is removed");
    let add = pb::MemberAddRequest { peer_ur_ls: removed.peer_ur_ls, is_learner: true };
    let added = cluster.members(0).member_add(add).await.expect("it is added").into_inner();

    cluster.stop(0).await;
    cluster.restart(outdated).await;
    let mut starting = Box::pin(Node::start(cluster.configs[joiner].clone()));
    if let Ok(early) = tokio::time::timeout(Duration::from_secs(1), &mut starting).await {
        panic!("it has not waited for a voter; error: {:?}", early.err());
    }

    cluster.restart(0).await;
    cluster.caught_up(0).await;
    let started = tokio::time::timeout(TIMEOUT, starting).await.expect("the voter answers");
    cluster.nodes[joiner] = Some(started.expect("the member starts"));
    cluster.caught_up(joiner).await;
    assert_eq!(cluster.id(joiner).await, added.member.expect("a member").id);
    cluster.end().await;
}
