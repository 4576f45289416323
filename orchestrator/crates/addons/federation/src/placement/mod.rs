//! The hub's side of placement.
//!
//! ```text
//!   template ── PropagationPolicy ──▶ a Work in each member's namespace ──▶ copy in the member
//!   its status ◀────── added up ───── their statuses ◀────────────────────── its status
//! ```
//!
//! The unit of work is one template. All decisions are recorded in its Works, so a restarted hub
//! decides the same and writes nothing. What is wrong with a template shows in its events and its
//! status; `policies` does the same for each policy.

mod plan;
mod templates;
mod write;
mod policies;
mod events;
mod overview;
mod dry_run;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use parking_lot::Mutex;

pub(crate) use self::dry_run::dry_run;
use self::events::Events;
pub(crate) use self::overview::overview;
use self::plan::{Index, Input, Policy, Template};
use self::policies::Due;
use self::templates::{Lookup, Templates};
use crate::connection::other;
use crate::hub::Hub;
use crate::member::Member;
use crate::names::{API_VERSION, Kind, NAMESPACE, WORK, member_of_namespace};
use crate::reconcile::Reconciled;
use crate::work::model::Work;
use crate::work::pod_security::{self, Labels};
use crate::work::resource::ObjectId;
use api::Key;
use controller_runtime::WorkQueue;
use controller_runtime::projection::Projection;

pub(crate) const CRDS: &str = include_str!("crds.yaml");

pub(crate) const POLICY: Kind = Kind::new(API_VERSION, "PropagationPolicy", "propagationpolicies");
const WORKERS: usize = 16;
/// How often a template checks whether the caches have caught up.
const CACHE_POLL: Duration = Duration::from_secs(1);
/// How long it waits for its own write: a new list does not show one that was deleted meanwhile.
const WRITE_WAIT: Duration = Duration::from_secs(30);
/// A dependency outlasts its last dependent by this time, in case that is only being replaced.
const RELEASE_DELAY: Duration = Duration::from_secs(2);

struct Placer {
    hub: Hub,
    queue: WorkQueue<ObjectId>,
    templates: Arc<Templates>,
    /// An unreadable policy stops placement in its namespace: to skip it would delete its copies.
    policies: Projection<Result<Arc<Policy>, String>>,
    /// By namespace.
    pod_security: Projection<Labels>,
    index: Mutex<Index>,
    /// The highest `resourceVersion` of a Work in `index`.
    indexed_version: AtomicI64,
    /// The `resourceVersion` and time of a template's last write of a Work, until it is indexed.
    written: Mutex<BTreeMap<ObjectId, (i64, Instant)>>,
    events: Events,
    connected_since: Mutex<Option<Timestamp>>,
}

/// Runs until it is dropped.
pub(crate) async fn run(hub: &Hub) {
    let queue = WorkQueue::default();
    let reviews = Due::default();
    let placer = Arc::new(Placer {
        hub: hub.clone(),
        templates: Templates::new(&hub.api, queue.clone(), reviews.clone()),
        queue,
        policies: hub
            .api
            .project(POLICY.list_path(None), |policy| Some(Policy::of(&policy).map(Arc::new))),
        pod_security: hub
            .api
            .project(NAMESPACE.list_path(None), |namespace| Some(pod_security::labels(&namespace))),
        index: Mutex::default(),
        indexed_version: AtomicI64::new(0),
        written: Mutex::default(),
        events: Events::default(),
        connected_since: Mutex::default(),
    });
    let works = hub.api.project(WORK.list_path(None), |work| {
        Some((Arc::new(Work::of(&work)?), work.resource_version()?))
    });
    let this = Arc::clone(&placer);
    works.on_change(move |key, old, new| {
        let Some((work, version)) = new.or(old) else { return };
        this.work_changed(key, &work.spec.object, new.map(|_| work));
        this.indexed_version.fetch_max(*version, Ordering::Release);
    });
    let templates = Arc::clone(&placer.templates);
    placer.policies.on_change(move |key, _, _| {
        templates.enqueue_for_policies(key.namespace.as_deref().unwrap_or_default());
    });
    let templates = Arc::clone(&placer.templates);
    placer.pod_security.on_change(move |key, _, _| templates.enqueue_namespace(&key.name));
    let this = Arc::downgrade(&placer);
    hub.members.on_change(move |key, old, new| {
        // Free capacity matters only when replicas are added.
        let [before, after] =
            [old, new].map(|side| side.map(|member| (&member.labels, member.unhealthy_since)));
        if let Some(this) = this.upgrade().filter(|_| before != after) {
            this.member_changed(&key.name, old, new);
        }
    });
    let place = async {
        tokio::join!(works.synced(), placer.policies.synced());
        hub.runner
            .run("placement", WORKERS, &placer.queue, |id| Box::pin(placer.reconcile(id)))
            .await;
    };
    tokio::join!(
        works.run(),
        placer.policies.run(),
        placer.pod_security.run(),
        placer.templates.run(),
        policies::run(hub, &placer.templates, &reviews),
        place
    );
}

impl Placer {
    fn work_changed(&self, key: &Key, id: &ObjectId, work: Option<&Arc<Work>>) {
        let Some(member) = key.namespace.as_deref().and_then(member_of_namespace) else { return };
        let changes = self.index.lock().set(id, member, work);
        changes.required.into_iter().for_each(|id| self.queue.add(id));
        changes.released.into_iter().for_each(|id| self.queue.add_after(id, RELEASE_DELAY));
        self.queue.add(id.clone());
    }

    fn member_changed(&self, name: &str, old: Option<&Member>, new: Option<&Member>) {
        let before = *self.connected_since.lock();
        let since = plan::connected_since(before, &self.members(), Timestamp::now());
        *self.connected_since.lock() = since;
        let concerned = self.policies.all().into_iter().filter(|(_, policy)| {
            let selects = |member| policy.as_deref().is_ok_and(|policy| policy.selects(member));
            since != before || old.into_iter().chain(new).any(selects)
        });
        for namespace in BTreeSet::from_iter(concerned.filter_map(|(key, _)| key.namespace)) {
            self.templates.enqueue_for_policies(&namespace);
        }
        self.index.lock().placed_in(name).into_iter().for_each(|id| self.queue.add(id));
    }

    async fn reconcile(&self, id: ObjectId) -> Reconciled {
        let template = match self.templates.get(&id) {
            _ if self.awaits_own_write(&id) => return Ok(Some(CACHE_POLL)),
            Lookup::Found(template) => Some(template),
            Lookup::Unknown if !self.index.lock().works(&id).is_empty() => {
                return Ok(Some(CACHE_POLL));
            }
            Lookup::Unknown => return Ok(None),
            Lookup::Absent => None,
        };
        let pod_security = match self.pod_security.get(&Key::cluster(&id.namespace)) {
            Some(labels) => (*labels).clone(),
            None if template.is_none() || id.namespace.is_empty() => Labels::new(),
            // Nothing travels without these labels. The namespace's arrival enqueues it again.
            None => return Ok(None),
        };
        let input = self.input(id, template, pod_security).map_err(other)?;
        let plan = plan::plan(&input);
        // A member that cannot be written to holds up neither the others nor the status.
        let works = self.write_works(&input, &plan.actions).await;
        let status = self.write_status(&input, plan.status.as_ref()).await;
        let warnings = self.write_warnings(&input, &plan.warnings).await;
        works.and(status).and(warnings)?;
        let present = input.template.as_ref().map(|template| &template.uid);
        if let Some(uid) = input.orphaned.as_ref().filter(|uid| present != Some(uid)) {
            self.templates.forget_orphaned(&input.id, uid);
        }
        Ok(plan.again_at.map(|at| at.duration_since(input.now).unsigned_abs()))
    }

    fn awaits_own_write(&self, id: &ObjectId) -> bool {
        let mut written = self.written.lock();
        let indexed = self.indexed_version.load(Ordering::Acquire);
        let waits = written
            .get(id)
            .is_some_and(|(version, at)| *version > indexed && at.elapsed() < WRITE_WAIT);
        if !waits {
            written.remove(id);
        }
        waits
    }

    fn input(
        &self,
        id: ObjectId,
        template: Option<Arc<Template>>,
        pod_security: Labels,
    ) -> Result<Input, String> {
        let namespaces = template.iter().flat_map(|template| template.policy_namespaces());
        let policies = namespaces.flat_map(|namespace| self.policies.in_namespace(namespace));
        let policies: Vec<_> =
            policies.map(|(_, policy)| (*policy).clone()).collect::<Result<_, _>>()?;
        let index = self.index.lock();
        let find_policy =
            |key: &Key| self.policies.get(key).map(|policy| (*policy).clone()).transpose();
        Ok(Input {
            policy: template.as_ref().and_then(|template| Policy::choose(&policies, template)),
            orphaned: self.templates.orphaned(&id),
            required_in: index.required_in(&id, find_policy)?,
            pod_security,
            members: self.members(),
            works: index.works(&id),
            connected_since: *self.connected_since.lock(),
            now: Timestamp::now(),
            template,
            id,
        })
    }

    fn members(&self) -> Vec<Arc<Member>> {
        self.hub.members.all().into_iter().map(|(_, member)| member).collect()
    }
}
