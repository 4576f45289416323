//! The move from etcd is one decision: no member gives up etcd's data until all have converted them.
//!
//! Until then the operator can start etcd again everywhere. A member that serves shows that the
//! decision was made, so the others follow it, whoever is missing by then. A member that decides
//! alone does no harm: etcd's log goes on in ours, and a quorum can run only one of the programs.

use std::collections::BTreeMap;
use std::time::Duration;

use base::backoff::Backoff;
use futures_util::future::join_all;
use store_config::Url;
use store_server::ids::Ids;
use store_server::rpc::{Dialer, MoveState};
use tokio::time::{Instant, sleep};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pauses between two rounds. Clients are waiting, so they stay short.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Members that start within this time cause no warning.
const QUIET: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Returns once this member may give up etcd's data. `others` have their peer URLs.
pub(crate) async fn await_decision(dialer: &Dialer, me: Ids, others: &BTreeMap<u64, Vec<String>>) {
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    let began = Instant::now();
    let mut told = (Vec::new(), began);
    loop {
        let states = join_all(others.iter().map(|(id, urls)| ask(dialer, me, *id, urls))).await;
        if states.contains(&MoveState::Serving)
            || states.iter().all(|it| *it == MoveState::Converted)
        {
            return;
        }

        if began.elapsed() >= QUIET && (told.0 != states || told.1.elapsed() >= WARNING_INTERVAL) {
            for ((id, urls), state) in others.iter().zip(&states) {
                let Some(reason) = explain(*state) else { continue };
                let (member, url) = (format!("{id:x}"), urls.join(","));
                tracing::warn!(
                    member,
                    url,
                    reason,
                    "waiting for all members; etcd's data are unchanged"
                );
            }
            told = (states, Instant::now());
        }
        sleep(backoff.next_exact()).await;
    }
}

/// The furthest state that a member shows at one of its URLs.
async fn ask(dialer: &Dialer, me: Ids, other: u64, urls: &[String]) -> MoveState {
    let urls = Vec::from_iter(urls.iter().filter_map(|url| Url::parse(url).ok()));
    let states = urls.iter().map(|url| dialer.move_state(url, me, other, PROBE_TIMEOUT));
    join_all(states).await.into_iter().max().unwrap_or(MoveState::Silent)
}

/// Why a member holds up the move, and the ways on.
fn explain(state: MoveState) -> Option<&'static str> {
    Some(match state {
        MoveState::Silent => {
            "it does not answer: start the store there, and let it convert its data. If that machine is \
             lost, start etcd again on the others, `etcdctl member remove` it, and move again"
        }
        MoveState::RunsEtcd => {
            "it still runs etcd, and etcd and this store cannot be in one cluster: stop etcd there \
             and start the store, or stop this store and start etcd again"
        }
        MoveState::Foreign => {
            "it serves a cluster without this member: to join that, move this data directory away, \
             and add the member with `etcdctl member add`"
        }
        MoveState::Converted | MoveState::Serving => return None,
    })
}
