//! Which slices of a Service to write. *Pure.*
//!
//! Pods are grouped into slices by how their named ports resolve. An endpoint stays in its slice.
//! New endpoints fill the slices that are written anyway, then one that has room for all the rest,
//! or else new slices. So the change of one pod writes one slice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::Value;

use super::desired::{self, Labels, PortNumbers};
use super::hints::{self, Capacity};
use super::write::{Action, Content, Item};
use super::{MANAGED_BY_LABEL, MANAGER};
use controller_runtime::view::discovery::{Endpoint, EndpointSlice};
use controller_runtime::view::{Node, ObjectRef, Pod, SERVICE_NAME_LABEL, Service};

/// The most endpoints in one slice, as upstream.
pub(super) const SLICE_MAX: usize = 100;

/// The objects that one run looks at.
pub(super) struct Input {
    pub(super) service: Arc<Service>,
    /// All slices that this controller has made for the Service's name.
    pub(super) slices: Vec<Arc<EndpointSlice>>,
    /// The pods and slices that the run compares; `None` for all.
    pub(super) scope: Option<Scope>,
    /// The selected pods within the scope, each with its node.
    pub(super) pods: Vec<(Arc<Pod>, Option<Arc<Node>>)>,
    pub(super) capacity: Capacity,
}

/// The changed pods and the slices that hold them, by name. All other endpoints are up to date.
pub(super) struct Scope {
    pub(super) pods: BTreeSet<String>,
    pub(super) slices: BTreeSet<String>,
}

/// The desired endpoints with the same ports that have no slice yet.
struct Group<'a> {
    ports: Vec<Value>,
    by_pod: BTreeMap<&'a str, (Endpoint<'a>, &'a Pod)>,
}

type Groups<'a> = BTreeMap<PortNumbers, Group<'a>>;

impl Input {
    /// The writes that bring the Service's slices up to date.
    pub(super) fn plan(&self) -> Vec<Action> {
        let Service { meta, spec, .. } = &*self.service;
        let mut actions = Vec::new();
        for family in ["IPv4", "IPv6"] {
            let is_desired = spec.ip_families.iter().any(|own| own == family)
                || (spec.ip_families.is_empty() && family == "IPv4");
            let slices = self.slices.iter().filter(|slice| slice.address_type == family);
            // Slices of an earlier Service of the same name would not be deleted with this one.
            let (own, stale): (Vec<_>, Vec<_>) =
                slices.partition(|slice| is_desired && slice.meta.is_controlled_by(&meta.uid));
            if is_desired {
                actions.extend(self.plan_family(family, own));
            }
            if !meta.is_deleting() {
                actions.extend(stale.into_iter().cloned().map(Action::Delete));
            }
        }

        // A finalizer may keep a terminating Service for long: update its slices, but create none.
        actions.retain(|action| !(meta.is_deleting() && matches!(action, Action::Create(_))));
        actions
    }

    /// The desired endpoints of one address family.
    pub(super) fn endpoints(&self, family: &str) -> Vec<(Endpoint<'_>, &Pod)> {
        let mut all = Vec::from_iter(self.pods.iter().filter_map(|(pod, node)| {
            let zone = node.as_deref().and_then(Node::zone).unwrap_or_default();
            Some((Endpoint { zone, ..desired::endpoint(&self.service, family, pod)? }, &**pod))
        }));
        hints::set(&self.service, &self.capacity, all.iter_mut().map(|(endpoint, _)| endpoint));
        all
    }

    /// The writes for one address family, whose existing slices are `own`.
    fn plan_family(&self, family: &'static str, own: Vec<&Arc<EndpointSlice>>) -> Vec<Action> {
        let service = &*self.service;
        let mut groups = Groups::new();
        for (endpoint, pod) in self.endpoints(family) {
            let group =
                groups.entry(desired::port_numbers(service, pod)).or_insert_with_key(|at| Group {
                    ports: desired::ports(service, at),
                    by_pod: BTreeMap::new(),
                });
            group.by_pod.insert(&pod.meta.name, (endpoint, pod));
        }

        // Endpoints stay in their slices, so only those that `refresh` leaves over are placed.
        let mut drafts =
            Vec::from_iter(own.into_iter().map(|slice| self.refresh(slice, &mut groups)));
        for group in groups.values().filter(|group| !group.by_pod.is_empty()) {
            place(group, &mut drafts);
        }

        let (mut empty, mut kept): (Vec<_>, Vec<_>) =
            drafts.into_iter().partition(|draft| draft.size() == 0);
        if kept.is_empty() {
            // An empty placeholder shows that the Service was reconciled and has no endpoints.
            let mut placeholder = empty.pop().unwrap_or_default();
            if !std::mem::take(&mut placeholder.ports).is_empty() {
                placeholder.edit();
            }
            kept.push(placeholder);
        }

        let own = [(SERVICE_NAME_LABEL, &*service.meta.name), (MANAGED_BY_LABEL, MANAGER)];
        let labels = desired::labels(service, &own);
        let writes = kept.into_iter().filter_map(|draft| self.write(draft, family, &labels));
        writes
            .chain(empty.iter().filter_map(|draft| draft.stored.cloned()).map(Action::Delete))
            .collect()
    }

    /// Updates or removes the endpoints that a slice has, and takes them out of their group.
    fn refresh<'a>(&self, slice: &'a Arc<EndpointSlice>, groups: &mut Groups<'_>) -> Draft<'a> {
        let mut draft = Draft { stored: Some(slice), ports: &slice.ports, ..Draft::default() };
        if self.scope.as_ref().is_some_and(|scope| !scope.slices.contains(&slice.meta.name)) {
            return draft;
        }

        // A slice whose ports are those of no group loses all endpoints within the scope.
        let numbers = Vec::from_iter(self.service.spec.ports.iter().map(|port| {
            slice.ports.iter().find(|stored| stored["name"] == port.name)?["port"].as_i64()
        }));
        let mut group = groups.get_mut(&numbers).filter(|group| group.ports == slice.ports);

        let mut items = Vec::new();
        for (nth, old) in slice.endpoints.iter().enumerate() {
            let name = old.target_ref.name;
            if self.scope.as_ref().is_some_and(|scope| !scope.pods.contains(name)) {
                items.push(Item::Stored(nth));
            } else if let Some((new, pod)) =
                group.as_mut().and_then(|group| group.by_pod.remove(name))
            {
                if old.target_ref != new.target_ref || old.conditions.serving != pod.is_ready() {
                    draft.triggered_by(pod);
                }
                items.push(match new == old {
                    true => Item::Stored(nth),
                    false => Item::New(desired::endpoint_json(&new)),
                });
            }
        }

        let unchanged = items.iter().filter(|item| matches!(item, Item::Stored(_))).count();
        if unchanged < slice.endpoints.len() {
            draft.edited = Some(items);
        }
        draft
    }

    /// The create or update that a draft needs, if any.
    fn write(&self, mut draft: Draft<'_>, family: &'static str, labels: &Labels) -> Option<Action> {
        if draft.stored.is_none_or(|slice| slice.meta.labels != *labels) {
            draft.edit();
        }

        let meta = &self.service.meta;
        let content = Content {
            endpoints: draft.edited?,
            address_type: family,
            labels: labels.clone(),
            ports: draft.ports.to_vec(),
            triggered: if self.slices.is_empty() { meta.created } else { draft.triggered },
        };
        Some(match draft.stored {
            Some(slice) => Action::Update(Arc::clone(slice), content),
            None => content.create(meta, &ObjectRef::to(&*self.service).controller_reference()),
        })
    }
}

/// Finds slices for the new endpoints of a group.
fn place<'a>(group: &'a Group<'_>, drafts: &mut Vec<Draft<'a>>) {
    let mut rest = group.by_pod.values();

    // Slices that are written anyway take endpoints at no further cost.
    for draft in drafts.iter_mut().filter(|draft| draft.edited.is_some()) {
        let room = draft.room(&group.ports);
        rest.by_ref()
            .take(room)
            .for_each(|(endpoint, pod)| draft.push(&group.ports, endpoint, pod));
    }

    while rest.len() > 0 {
        let count = rest.len().min(SLICE_MAX);
        let nth = drafts.iter().position(|draft| draft.room(&group.ports) >= count);
        let nth = nth.unwrap_or_else(|| {
            drafts.push(Draft::default());
            drafts.len() - 1
        });
        rest.by_ref()
            .take(count)
            .for_each(|(endpoint, pod)| drafts[nth].push(&group.ports, endpoint, pod));
    }
}

/// A slice while it is planned.
#[derive(Default)]
struct Draft<'a> {
    stored: Option<&'a Arc<EndpointSlice>>,
    ports: &'a [Value],
    /// The slice's endpoints, if it has to be written.
    edited: Option<Vec<Item>>,
    /// The earliest change of readiness that the slice publishes. No object records the time of
    /// other causes.
    triggered: Option<Timestamp>,
}

impl<'a> Draft<'a> {
    fn size(&self) -> usize {
        let stored = self.stored.map_or(0, |slice| slice.endpoints.len());
        self.edited.as_ref().map_or(stored, Vec::len)
    }

    /// How many more endpoints with these ports the slice takes. An empty one takes any ports.
    fn room(&self, ports: &[Value]) -> usize {
        match self.size() {
            0 => SLICE_MAX,
            size @ 1..SLICE_MAX if self.ports == ports => SLICE_MAX - size,
            _ => 0,
        }
    }

    /// Marks the slice to be written, and returns its endpoints.
    fn edit(&mut self) -> &mut Vec<Item> {
        let size = self.size();
        self.edited.get_or_insert_with(|| (0..size).map(Item::Stored).collect())
    }

    fn push(&mut self, ports: &'a [Value], endpoint: &Endpoint<'_>, pod: &Pod) {
        // New ports are a change of the Service, however long ago its pods became ready.
        let had = self.stored.map_or(&[][..], |slice| &slice.ports);
        if self.stored.is_some() && (had.is_empty() || had == ports) {
            self.triggered_by(pod);
        }

        self.ports = ports;
        self.edit().push(Item::New(desired::endpoint_json(endpoint)));
    }

    fn triggered_by(&mut self, pod: &Pod) {
        let time = pod.condition("Ready").and_then(|ready| ready.transition);
        self.triggered = self.triggered.into_iter().chain(time).min();
    }
}
