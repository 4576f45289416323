//! Goal: a write that no log has taken ends with its caller.

use std::time::Duration;

use store::command::Revision;
use tokio::time::{sleep, timeout};

use super::transport::{Fault, Transport};
use super::{cluster, passes, until};

/// Method: the first write has an entry of its own, and the next three share one.
#[test]
fn only_writes_whose_callers_still_wait_are_sent_to_a_leader_that_is_back() {
    passes(async || {
        let transport = Transport::default();
        let [leader, apart, _] = cluster::start(&transport).await;
        let before = leader.revision();
        transport.begin(Fault::LateRequests, leader.id, apart.id);
        until("no leader", || apart.raft.status().leader.is_none()).await;
        let abandon =
            async || timeout(Duration::from_secs(1), apart.put("late")).await.unwrap_err();
        abandon().await;
        let heal = async {
            sleep(Duration::from_secs(2)).await;
            transport.heal();
        };
        let (_, awaited, ..) = tokio::join!(abandon(), apart.put("awaited"), abandon(), heal);
        sleep(Duration::from_secs(2)).await;
        assert_eq!([awaited, leader.revision()], [Revision(before.0 + 1); 2]);
    });
}
