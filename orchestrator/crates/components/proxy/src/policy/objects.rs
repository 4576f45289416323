//! The objects that the sets are filled from.
//!
//! Pods are followed without a cache, and only while there is a policy: they are by far the most
//! that a node has to watch.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use parking_lot::Mutex;

use super::compile::{Labels, Set};
use super::members::{self, Element, IndexedRules, PodSummary};
use super::pods::Pods;
use super::{POLICIES, RELISTED};
use crate::{DirtySet, view};
use api::{Key, LabelSelector, cluster_dns};
use controller_runtime::backend::Record;
use controller_runtime::reflector::Reflector;
use controller_runtime::view::discovery::EndpointSlice;
use controller_runtime::view::{Namespace, Node, Pod, View as _};
use controller_runtime::{Cache, Context};

/// The dirty-set name of the built-in DNS server. A pod's name there is `namespace/name`.
const DNS_SERVER: &str = "dns";
/// Begin the dirty-set names of a node and of a namespace.
const NODE: &str = "node:";
const NAMESPACE: &str = "namespace:";
/// Begins `namespace/key` for a label of a namespace that has changed.
const LABEL: &str = "label:";

#[derive(Default)]
pub(super) struct Objects {
    pub(super) pods: Mutex<Pods>,
    pub(super) namespaces: Cache<Namespace>,
    slices: Cache<EndpointSlice>,
    pub(super) nodes: Cache<Node>,
    own_node: String,
    own_dns_server: Option<SocketAddr>,
}

impl Objects {
    /// Marks the changes of all objects but pods from now on, and returns once they are listed.
    pub(super) async fn follow(
        context: &Context,
        own_node: String,
        own_dns_server: Option<SocketAddr>,
        dirty: &DirtySet,
    ) -> Self {
        let caches = &context.caches;
        let namespaces = caches.get();
        let slices = caches.get();
        let nodes = caches.summaries();
        let this =
            Self { pods: Mutex::default(), namespaces, slices, nodes, own_node, own_dns_server };
        let marks = dirty.clone();
        this.nodes.subscribe(move |change| marks.add(format!("{NODE}{}", change.key.name)));
        this.follow_namespaces(dirty.clone());
        let marks = dirty.clone();
        this.slices.subscribe(move |change| {
            if change.key.name == cluster_dns::NAME {
                marks.add(DNS_SERVER.to_owned());
            }
        });
        tokio::join!(this.namespaces.synced(), this.slices.synced(), this.nodes.synced());
        this
    }

    pub(super) fn follow_namespaces(&self, marks: DirtySet) {
        self.namespaces.subscribe(move |change| {
            let name = &change.key.name;
            let Some((old, new)) = change.old.zip(change.new) else {
                return marks.add(format!("{NAMESPACE}{name}"));
            };
            let old = &old.meta.labels;
            let new = &new.meta.labels;
            for key in old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)) {
                marks.add(format!("{LABEL}{name}/{key}"));
            }
        });
    }

    /// Takes in the next list or the next changes of the pods.
    pub(super) async fn read_pods(&self, reflector: &mut Reflector, dirty: &DirtySet) {
        let parse = |record: Record| {
            let text = record.json().and_then(Result::ok);
            let pod =
                text.and_then(|text| Pod::from_stored_text(std::str::from_utf8(&text).ok()?).ok());
            (record.key, pod.and_then(|pod| PodSummary::of(pod, &self.own_node)))
        };
        let update = loop {
            // The reflector logs a failure, and pauses before it tries again.
            if let Ok(update) = reflector.next(parse).await {
                break update;
            }
        };
        let mut pods = self.pods.lock();
        if update.is_list {
            *pods = Pods::default();
            dirty.add(RELISTED.to_owned());
        }
        for (key, pod) in update.items {
            if pods.get(&key) != pod.as_ref() {
                dirty.add(key.to_string());
                pods.set(key, pod);
            }
        }
    }

    pub(super) async fn follow_pods(&self, mut reflector: Reflector, dirty: &DirtySet) -> ! {
        loop {
            self.read_pods(&mut reflector, dirty).await;
        }
    }

    /// The dirty-set names of all that have elements.
    pub(super) fn all(&self) -> BTreeSet<String> {
        self.pods
            .lock()
            .keys()
            .map(Key::to_string)
            .chain(self.all_nodes())
            .chain([DNS_SERVER.to_owned()])
            .collect()
    }

    fn all_nodes(&self) -> Vec<String> {
        self.nodes.keys().into_iter().map(|key| format!("{NODE}{}", key.name)).collect()
    }

    /// The dirty-set names of at least the pods or nodes that a set holds.
    pub(super) fn members_of(&self, set: &Set) -> Vec<String> {
        let all = self.pods.lock();
        let keys = match set {
            Set::Pods { namespace, pods } => all.candidates(Some(namespace), pods),
            Set::Across { namespaces, pods } if namespaces.is_everything() => {
                all.candidates(None, pods)
            }
            Set::Across { namespaces, pods } => {
                let namespaces = self.namespaces.matching("", namespaces).into_iter();
                namespaces
                    .flat_map(|namespace| all.candidates(Some(&namespace.meta.name), pods))
                    .collect()
            }
            Set::Port(name) => all.with_port(name),
            Set::Links(_) => return self.all_nodes(),
        };
        keys.into_iter().map(Key::to_string).collect()
    }

    /// Marks what depends on the marked namespaces, but for labels by which no rule selects.
    pub(super) fn expand(&self, marks: &mut BTreeSet<String>, rules: &IndexedRules) {
        let namespaces = marks.iter().filter_map(|mark| {
            let label = mark.strip_prefix(LABEL).and_then(|label| label.split_once('/'));
            let used = label.filter(|(_, key)| rules.selects_namespaces_by(key));
            mark.strip_prefix(NAMESPACE).or_else(|| Some(used?.0)).map(str::to_owned)
        });
        let pods = self.pods.lock();
        for namespace in BTreeSet::from_iter(namespaces) {
            let within = pods.candidates(Some(&namespace), &LabelSelector::default());
            marks.extend(within.into_iter().map(Key::to_string));
            marks.extend((namespace == cluster_dns::NAMESPACE).then(|| POLICIES.to_owned()));
        }
    }

    pub(super) fn labels(&self, namespace: &str) -> Labels {
        let namespace = self.namespaces.get(&Key::cluster(namespace));
        namespace.map(|namespace| namespace.meta.labels.clone()).unwrap_or_default()
    }

    pub(super) fn elements(&self, name: &str, rules: &IndexedRules) -> Vec<Element> {
        if name == DNS_SERVER {
            let key = Key::namespaced(cluster_dns::NAMESPACE, cluster_dns::NAME);
            let published =
                self.slices.get(&key).and_then(|slice| view::slice(&slice, view::Place::default()));
            let both = published.into_iter().chain(self.own_dns_server.map(view::dns_server));
            return both.flat_map(|slice| members::of_dns_server(&slice)).collect();
        }
        let found = match name.strip_prefix(NODE) {
            Some(node) => self
                .nodes
                .get(&Key::cluster(node))
                .map(|node| members::of_node(&node, &rules.rules)),
            None => self.pods.lock().get(&view::key(name)).and_then(|pod| {
                let namespace = self.namespaces.get(&Key::cluster(name.split_once('/')?.0))?;
                Some(rules.elements(pod, &namespace.meta))
            }),
        };
        found.unwrap_or_default()
    }
}
