//! Looks for the causes of copies that are not ready.
//!
//! A pod that cannot start changes nothing in its workload, and to watch all pods and events would
//! cost a healthy member much. So each unready copy is polled, the more rarely the longer it lasts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::Order;
use super::cause::{self, History, Pods};
use super::model::{Phase, report_message};
use super::resource::ObjectId;
use crate::names::{EVENT, POD};
use crate::reconcile::{Reconciled, Runner};
use crate::{Api, Error};
use api::Object;
use controller_runtime::WorkQueue;
use user_client::with_query;

const WORKERS: usize = 2;
/// The pause before a check is a quarter of the time that the copy has been unready, within these.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A worker rests this many times as long as it has worked, which bounds the load on the member.
const REST_FACTOR: u32 = 4;

/// Queues and map are keyed by the name of the Work.
pub(super) struct Checks {
    api: Api,
    due: WorkQueue<String>,
    /// Gets each Work that has been checked.
    reports: WorkQueue<String>,
    unready: Mutex<BTreeMap<String, Unready>>,
}

struct Unready {
    order: Arc<Order>,
    since: Instant,
    history: History,
}

impl Checks {
    pub(super) fn new(api: &Api, reports: WorkQueue<String>) -> Self {
        Self { api: api.clone(), due: WorkQueue::default(), reports, unready: Mutex::default() }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(&self, runner: &Runner) {
        runner.run("work-check", WORKERS, &self.due, |name| Box::pin(self.check(name))).await;
    }

    /// Starts or ends the checks of a copy that is now in `phase`.
    pub(super) fn follow(&self, name: &str, order: &Arc<Order>, phase: Phase) {
        if !cause::is_wanted(&order.work.spec.object, phase) {
            return self.forget(name);
        }
        let mut unready = self.unready.lock();
        if !unready.get(name).is_some_and(|known| known.order.is_same(order)) {
            // An agent that starts does not withdraw what its predecessor has found.
            let mut history = History::default();
            if let Some((_, found)) = order.work.problem().filter(|_| order.work.phase() == phase) {
                history.observe(found.to_owned(), Timestamp::now());
            }
            let new = Unready { order: Arc::clone(order), since: Instant::now(), history };
            unready.insert(name.to_owned(), new);
        }
        self.due.add_after(name.to_owned(), PAUSE_MIN);
    }

    pub(super) fn forget(&self, name: &str) {
        self.unready.lock().remove(name);
    }

    /// The message for the report on a copy that is being checked.
    pub(super) fn cause(&self, name: &str) -> Option<String> {
        self.unready.lock().get(name).map(|known| known.history.reported().to_owned())
    }

    async fn check(&self, name: String) -> Reconciled {
        let known = self.unready.lock().get(&name).map(|it| (Arc::clone(&it.order), it.since));
        let Some((order, since)) = known else { return Ok(None) };
        let spec = &order.work.spec;
        let began = Instant::now();
        let Some(copy) = self.api.get(&spec.object.path(&spec.version)).await? else {
            return Ok(None);
        };
        let has_ended = spec.object.runs_once() && Phase::of(&spec.object, &copy).is_finished();
        let found = self.find(&spec.object, &copy, has_ended).await?;
        if let Some(known) = self.unready.lock().get_mut(&name).filter(|it| it.since == since) {
            known.history.observe(report_message(&found), Timestamp::now());
        }
        self.reports.add(name);
        sleep((began.elapsed() * REST_FACTOR).min(PAUSE_MAX)).await;
        Ok((!has_ended).then(|| (since.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX)))
    }

    /// Empty if the copy only needs time.
    async fn find(&self, id: &ObjectId, copy: &Object, has_ended: bool) -> Result<String, Error> {
        let mut causes = Vec::from_iter(cause::of_conditions(copy));
        if let Some((parameter, selector)) = cause::pod_selector(id, copy) {
            let mut pods = Pods::default();
            let now = Timestamp::now();
            let path = with_query(&POD.list_path(copy.namespace()), &[(parameter, &selector)]);
            self.api.list_each(&path, &mut |pod| pods.add(pod, has_ended, now)).await?;
            if let Some(pod) = pods.suspect() {
                causes.extend(pods.fault(&self.warnings(pod).await?, now));
            }
            if causes.is_empty() {
                causes.extend(pods.refusal(&self.warnings(copy).await?));
            }
        }
        Ok(causes.join("; "))
    }

    async fn warnings(&self, object: &Object) -> Result<Vec<Object>, Error> {
        let selector = format!("type=Warning,involvedObject.uid={}", object.uid());
        let path = EVENT.list_path(object.namespace());
        self.api.list(&with_query(&path, &[("fieldSelector", &selector)])).await
    }
}
