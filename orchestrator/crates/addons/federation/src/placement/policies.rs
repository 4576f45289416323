//! Writes the status and the events of policies.
//!
//! The unit of work is a namespace, because its policies compete for its templates. A namespace is
//! reviewed a moment after a change, so that a whole chart costs one review.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;

use super::events::{Events, Subject};
use super::plan::{ADMIN_NAMESPACE, NO_OBJECT, Policy, Review, Snapshot};
use super::templates::Templates;
use super::write::replace_status;
use super::{CACHE_POLL, POLICY};
use crate::Error;
use crate::hub::Hub;
use crate::reconcile::Reconciled;
use crate::work::resource::ObjectId;
use api::Object;
use controller_runtime::WorkQueue;
use controller_runtime::projection::Projection;

const WORKERS: usize = 2;
const DELAY: Duration = Duration::from_secs(1);
/// How long after the start a kind that cannot be listed holds up the reviews.
const SYNC_WAIT: Duration = Duration::from_secs(60);

/// The namespaces whose policies are to be reviewed. `None` stands for all.
#[derive(Clone, Default)]
pub(super) struct Due(WorkQueue<Option<String>>);

impl Due {
    pub(super) fn namespace(&self, namespace: &str) {
        self.0.add_after(Some(namespace.to_owned()), DELAY);
    }

    pub(super) fn all(&self) {
        self.0.add_after(None, DELAY);
    }
}

#[derive(PartialEq)]
struct Stored {
    policy: Result<Arc<Policy>, String>,
    /// Its identity, versions and status.
    object: Object,
}

struct Reviewer<'a> {
    hub: &'a Hub,
    templates: &'a Templates,
    due: &'a Due,
    stored: Projection<Stored>,
    events: Events,
    started: Instant,
}

/// Runs until it is dropped.
pub(super) async fn run(hub: &Hub, templates: &Templates, due: &Due) {
    let stored = hub.api.project(POLICY.list_path(None), |mut object| {
        let policy = Policy::of(&object).map(Arc::new);
        for field in ["/spec", "/metadata/annotations", "/metadata/managedFields"] {
            object.remove(field);
        }
        Some(Stored { policy, object })
    });
    let changed = due.clone();
    stored.on_change(move |key, old, new| {
        let namespace = key.namespace.as_deref().unwrap_or_default();
        changed.namespace(namespace);
        // The administrators' policies compete with all others for cluster-scoped objects.
        match namespace {
            _ if old.map(|it| &it.policy) == new.map(|it| &it.policy) => {}
            ADMIN_NAMESPACE => changed.all(),
            _ => changed.namespace(ADMIN_NAMESPACE),
        }
    });
    let changed = due.clone();
    hub.members.on_change(move |_, old, new| {
        if old.map(|member| &member.labels) != new.map(|member| &member.labels) {
            changed.all();
        }
    });
    let events = Events::default();
    let started = Instant::now();
    let reviewer = Reviewer { hub, templates, due, stored, events, started };
    let review = async {
        reviewer.stored.synced().await;
        hub.runner.run("policy", WORKERS, &due.0, |key| Box::pin(reviewer.reconcile(key))).await;
    };
    tokio::join!(reviewer.stored.run(), review);
}

impl Reviewer<'_> {
    async fn reconcile(&self, namespace: Option<String>) -> Reconciled {
        let Some(namespace) = namespace else {
            self.stored.all().into_iter().for_each(|(key, _)| self.due.0.add(key.namespace));
            return Ok(None);
        };
        let stored = self.stored.in_namespace(&namespace);
        self.events.forget_missing(&namespace, |name| stored.iter().any(|(it, _)| it.name == name));
        if stored.is_empty() {
            return Ok(None);
        }
        // A count from half-filled caches would be written only to be corrected.
        if !self.templates.is_synced() && self.started.elapsed() < SYNC_WAIT {
            return Ok(Some(CACHE_POLL));
        }
        let mut reviews = self.snapshot(&namespace).review(&namespace, &self.templates.kinds());
        let mut result = Ok(());
        for (_, stored) in stored {
            let review = match &stored.policy {
                Ok(policy) => reviews.remove(&policy.name).unwrap_or_default(),
                Err(why) => Review::invalid(why),
            };
            result = result.and(self.write(&stored.object, review).await);
        }
        result.map(|()| None)
    }

    /// The templates that the policies of a namespace may select, and all policies for those.
    fn snapshot(&self, namespace: &str) -> Snapshot {
        let templates = self.templates.selectable_from(namespace);
        let rivals = templates.iter().flat_map(|template| template.policy_namespaces());
        let namespaces = BTreeSet::from_iter(rivals.chain([namespace]));
        let stored = namespaces.into_iter().flat_map(|name| self.stored.in_namespace(name));
        let policies =
            stored.filter_map(|(key, it)| Some((key, it.policy.clone().ok()?))).collect();
        let members = self.hub.members.all().into_iter().map(|(_, member)| member).collect();
        Snapshot { templates, policies, members, ..Snapshot::default() }
    }

    async fn write(&self, policy: &Object, mut review: Review) -> Result<(), Error> {
        let api = &self.hub.api;
        if let Some(status) = review.status(policy, Timestamp::now()) {
            let version = policy.resource_version().unwrap_or(0);
            // A 404 is retried: a master of an earlier release may have restored its definition.
            replace_status(api, &POLICY.path(&policy.key()), version, &status).await?;
        }
        review.findings.retain(|(reason, _)| *reason != NO_OBJECT);
        let id = &ObjectId::new(POLICY.plural, policy.namespace(), policy.name());
        let api_version = POLICY.api_version;
        let kind = POLICY.kind;
        let subject = Subject { id, api_version, kind, uid: policy.uid() };
        self.events.record(api, subject, &review.findings).await
    }
}
