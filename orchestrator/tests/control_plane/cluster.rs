//! The simulated machines, and the ways to reach them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use serde_json::Value;
use tokio::time::sleep;

use crate::master::{self, Masters};
use crate::members::Members;
use crate::network::Network;
use crate::plan::Plan;
use crate::runtime::Containers;
use crate::scheduler;
use crate::tap::Tap;
use pki::{Names, Pki};
use store_client::{Range, Store};
use tests::jepsen::cluster::Cluster as _;
use tests::jepsen::injector::Injector;
use tests::jepsen::orchestrator::api::Client;
use tests::jepsen::orchestrator::history::Recorder;
use tests::load::endpoint::{Endpoint, TlsFiles};

pub(crate) const POLL: Duration = Duration::from_millis(500);

pub(crate) struct Cluster {
    pub(crate) plan: Plan,
    pub(crate) members: Arc<Members>,
    pub(crate) network: Network,
    pub(crate) injector: Injector,
    pub(crate) containers: Arc<Containers>,
    pub(crate) log: Arc<Recorder>,
    /// The first master's member, past its tap.
    pub(crate) store: Store,
    pub(crate) masters: Arc<Masters>,
    endpoint: Endpoint,
}

/// Makes certificates that are valid also by a clock that is set back.
pub(crate) fn backdated<T>(issue: impl FnOnce() -> T) -> T {
    scheduler::change(0, |process| process.offset = -2 * 86_400);
    let issued = issue();
    scheduler::change(0, |process| process.offset = 0);
    issued
}

fn open_pki() -> Pki {
    let names = Names {
        node: "master".to_owned(),
        host: "master".to_owned(),
        addresses: Vec::new(),
        api_service: [10, 96, 0, 1].into(),
    };
    Pki::open(Path::new("pki"), &names, &[], time::OffsetDateTime::now_utc()).unwrap()
}

impl Cluster {
    /// Starts the masters.
    pub(crate) fn start(plan: Plan, history: &Path) -> Self {
        for process in 0..=plan.machines() {
            scheduler::change(process, |process| process.is_preemptible = false);
        }
        let log = Arc::new(Recorder::new(history).unwrap());
        let masters = Arc::new(Masters::new(backdated(open_pki), plan.masters));
        let network = Network::new(plan.machines(), false);
        let members =
            Arc::new(Members::start_in(masters.clone(), plan.masters, || network.clone()));
        let injector = Injector::start(members.clone(), plan.seed, "store.jsonl".as_ref()).unwrap();
        let urls = (1..=plan.masters).map(|nth| format!("https://{}", master::address(nth)));
        let files = TlsFiles { cacert: Some("pki/ca.crt".into()), ..TlsFiles::default() };
        let endpoint = Endpoint::new(&Vec::from_iter(urls).join(","), &files).unwrap();
        let store = Store::from_channel(tests::jepsen::client::connect(&members.url(1)));
        let containers = Arc::new(Containers::new(Arc::clone(&log), plan.bug));
        Self { plan, members, network, injector, containers, log, store, masters, endpoint }
    }

    pub(crate) fn tap(&self, master: usize) -> &Tap {
        &self.masters.taps[master - 1]
    }

    /// An administrator's client that stays with a master.
    pub(crate) fn client_of(&self, master: usize) -> Client {
        Client::new(&self.endpoint, &self.masters.pki.admin_token, master - 1, false)
    }

    /// One that goes on at the next master after a failure.
    pub(crate) fn client(&self) -> Client {
        let first = rand::random_range(0..self.plan.masters);
        Client::new(&self.endpoint, &self.masters.pki.admin_token, first, true)
    }

    /// The master that runs the controllers, or any if the store does not say.
    pub(crate) async fn leader(&self) -> usize {
        let candidates = Range::prefix(registry::key::election("controllers"));
        let found = tokio::time::timeout(POLL, self.store.range(&candidates)).await;
        let candidates = found.into_iter().flatten().flat_map(|found| found.entries);
        let first = candidates.min_by_key(|candidate| candidate.create_revision);
        let is_first =
            |nth: &usize| first.as_ref().is_some_and(|it| it.value == master::name(*nth));
        let all = 1..=self.plan.masters;
        all.clone().find(is_first).unwrap_or_else(|| rand::random_range(all))
    }

    pub(crate) fn broken(&self, guarantee: &str, what: &str) {
        tracing::error!("{guarantee}: {what}");
        self.log.failure(format!("{guarantee}: {what}"));
    }
}

/// Repeats a request until it is carried out, or finds its object there already.
pub(crate) async fn insist(client: &mut Client, method: Method, path: &str, body: &Value) -> Value {
    loop {
        match client.call(method.clone(), path, Some(body)).await {
            Some((..300, answer)) => return answer,
            Some((409, answer)) if method == Method::POST => return answer,
            Some((400 | 422, answer)) => panic!("{path}: {answer}"),
            _ => sleep(POLL).await,
        }
    }
}
