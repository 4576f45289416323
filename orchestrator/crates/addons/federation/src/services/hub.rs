//! The hub's part: admits the members' networks, merges their exports, and writes both results into
//! the namespace of each member. Of what it has written it keeps only digests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::plan::export::problem;
use super::plan::merge::{Quota, Source, merge};
use super::plan::model::{Export, Import, digest, service_key};
use super::plan::ranges::{Admission, Claim, Networks, Ranges, admit, ranges_of};
use super::{
    EXPORTED_NETWORK, EXPORTED_SERVICE, IMPORTED_NETWORK, IMPORTED_SERVICE, network_key, spec,
    write_spec,
};
use crate::hub::Hub;
use crate::member::Member;
use crate::names::{Kind, member_namespace, member_of_namespace};
use crate::reconcile::Reconciled;
use api::{Key, Object};
use controller_runtime::projection::Projection;
use controller_runtime::{Describe, WorkQueue};
use pod_network::ClusterNetwork;

/// A change of one network is written to all members, so changes are collected for this long.
const NETWORK_BATCH: Duration = Duration::from_millis(100);
const WORKERS: usize = 4;
const WRITES_AT_ONCE: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Networks,
    /// By its name on the hub.
    Service(String),
}

impl Describe for Task {
    fn describe(&self) -> String {
        match self {
            Self::Networks => "the members' networks".to_owned(),
            Self::Service(name) => format!("Service {name}"),
        }
    }
}

struct Controller<'a> {
    hub: &'a Hub,
    queue: WorkQueue<Task>,
    networks: Projection<ClusterNetwork>,
    /// The digest, and the ranges that the member was admitted with.
    admissions: Projection<(String, Option<Ranges>)>,
    exports: Projection<Export>,
    /// By member.
    counted: Arc<Mutex<BTreeMap<String, Quota>>>,
    /// The digest.
    imports: Projection<String>,
    /// By member. It is ahead of `admissions`.
    admitted: Mutex<BTreeMap<String, Ranges>>,
}

/// Runs until it is dropped.
pub(crate) async fn run(hub: &Hub) {
    let api = &hub.api;
    let digested = |object| Some(digest(&json!(spec::<Import>(object)?)));
    let this = &Controller {
        hub,
        queue: WorkQueue::default(),
        networks: api.project(EXPORTED_NETWORK.list_path(None), spec),
        admissions: api.project(IMPORTED_NETWORK.list_path(None), read_admission),
        exports: api.project(EXPORTED_SERVICE.list_path(None), read_export),
        counted: Arc::default(),
        imports: api.project(IMPORTED_SERVICE.list_path(None), digested),
        admitted: Mutex::default(),
    };
    this.subscribe();
    let Controller { networks, admissions, exports, imports, .. } = this;
    let reconcile = async {
        tokio::join!(networks.synced(), admissions.synced(), exports.synced(), imports.synced());
        let stored = admissions.all().into_iter();
        this.admitted.lock().extend(
            stored.filter_map(|(key, admission)| Some((member_of(&key)?.to_owned(), admission.1?))),
        );
        hub.runner
            .run("services", WORKERS, &this.queue, |task| Box::pin(this.reconcile(task)))
            .await;
    };
    tokio::join!(networks.run(), admissions.run(), exports.run(), imports.run(), reconcile);
}

fn member_of(key: &Key) -> Option<&str> {
    member_of_namespace(key.namespace.as_deref()?)
}

fn read_export(object: Object) -> Option<Export> {
    service_key(object.name())?;
    let created = object.text("/metadata/creationTimestamp")?.to_owned();
    Some(Export { created, ..spec(object)? }).filter(|export| problem(export).is_none())
}

fn read_admission(object: Object) -> Option<(String, Option<Ranges>)> {
    let key = object.key();
    let admission = spec::<Admission>(object)?;
    Some((digest(&json!(admission)), admission.clusters.get(member_of(&key)?).map(ranges_of)))
}

impl Controller<'_> {
    fn subscribe(&self) {
        let queue = self.queue.clone();
        self.networks.on_change(move |_, _, _| queue.add_after(Task::Networks, NETWORK_BATCH));
        let queue = self.queue.clone();
        self.admissions.on_change(move |_, _, _| queue.add_after(Task::Networks, NETWORK_BATCH));
        let queue = self.queue.clone();
        let counted = Arc::clone(&self.counted);
        self.exports.on_change(move |key, _, new| {
            let (mut counted, Some(member)) = (counted.lock(), member_of(key)) else { return };
            let mut quota = counted.remove(member).unwrap_or_default();
            let next = quota.update(&key.name, new.is_some());
            counted.extend((!quota.accepted.is_empty()).then(|| (member.to_owned(), quota)));
            next.into_iter()
                .chain([key.name.clone()])
                .for_each(|name| queue.add(Task::Service(name)));
        });
        let queue = self.queue.clone();
        self.imports.on_change(move |key, _, _| queue.add(Task::Service(key.name.clone())));
        let queue = self.queue.clone();
        let exports = self.exports.clone();
        self.hub.members.on_change(move |key, old, new| {
            if old.map(is_healthy) != new.map(is_healthy) {
                queue.add_after(Task::Networks, NETWORK_BATCH);
                for (export, _) in exports.in_namespace(&member_namespace(&key.name)) {
                    queue.add(Task::Service(export.name));
                }
            }
        });
    }

    async fn reconcile(&self, task: Task) -> Reconciled {
        match task {
            Task::Networks => self.reconcile_networks().await,
            Task::Service(name) => self.reconcile_service(&name).await,
        }
    }

    async fn reconcile_networks(&self) -> Reconciled {
        let (clusters, refused) = self.admit();
        let mut answers = Vec::from_iter(refused.into_iter().map(|(member, why)| {
            (vec![member], Admission { refusal: Some(why), ..Admission::default() })
        }));
        answers.push((clusters.keys().cloned().collect(), Admission { refusal: None, clusters }));
        let mut result = Ok(None);
        for (members, admission) in answers {
            let spec = json!(admission);
            let wanted = digest(&spec);
            let mut keys =
                Vec::from_iter(members.iter().map(|member| network_key(&member_namespace(member))));
            keys.retain(|key| self.admissions.get(key).is_none_or(|stored| stored.0 != wanted));
            result = result.and(self.write(IMPORTED_NETWORK, &keys, &spec).await);
        }
        result
    }

    /// Judges the members in the order in which they have joined.
    fn admit(&self) -> (Networks, BTreeMap<String, String>) {
        let mut members = self.hub.members.all();
        let mut admitted = self.admitted.lock();
        members.sort_by_key(|(_, member)| member.joined);
        let claims = members.into_iter().filter_map(|(Key { name: member, .. }, _)| {
            let network = (*self.networks.get(&network_key(&member_namespace(&member)))?).clone();
            Some(Claim { network, admitted: admitted.get(&member).copied(), member })
        });
        let (clusters, refused) = admit(claims.collect());
        let ranges = BTreeMap::from_iter(
            clusters.iter().map(|(name, network)| (name.clone(), ranges_of(network))),
        );
        if *admitted != ranges {
            *admitted = ranges;
            for (export, _) in self.exports.all() {
                self.queue.add(Task::Service(export.name));
            }
        }
        (clusters, refused)
    }

    async fn reconcile_service(&self, name: &str) -> Reconciled {
        let mut exports = Vec::new();
        let mut connected = Vec::new();
        let mut others = Vec::new();
        for (_, member) in self.hub.members.all() {
            let key = Key::namespaced(member_namespace(&member.name), name);
            let Some((pods, _)) = self.admitted.lock().get(&member.name).copied() else {
                others.push(key);
                continue;
            };
            if self
                .counted
                .lock()
                .get(&member.name)
                .is_some_and(|quota| quota.accepted.contains(name))
            {
                exports.extend(self.exports.get(&key).map(|export| (member, pods, export)));
            }
            connected.push(key);
        }
        let sources = exports.iter().map(|(member, pods, export)| Source {
            member: &member.name,
            cluster_cidr: *pods,
            is_healthy: is_healthy(member),
            export,
        });
        let merged = merge(sources.collect());
        let mut result = Ok(None);
        for (mut keys, import) in [(connected, merged), (others, Import::default())] {
            let spec = json!(import);
            let wanted = digest(&spec);
            let is_removal = import.clusters.is_empty();
            keys.retain(|key| {
                self.imports.get(key).map_or(!is_removal, |stored| *stored != wanted)
            });
            result = result.and(self.write(IMPORTED_SERVICE, &keys, &spec).await);
        }
        result
    }

    /// A failure for one member does not keep the others from getting theirs.
    async fn write(&self, kind: Kind, keys: &[Key], spec: &Value) -> Reconciled {
        let mut result = Ok(None);
        for keys in keys.chunks(WRITES_AT_ONCE) {
            let writes =
                Vec::from_iter(keys.iter().map(|key| write_spec(&self.hub.api, kind, key, spec)));
            result = join_all(writes).await.into_iter().fold(result, Result::and);
        }
        result
    }
}

fn is_healthy(member: &Member) -> bool {
    member.unhealthy_since.is_none()
}
