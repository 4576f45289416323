//! Compiles the objects of the Gateway API into the proxy's model, into Services and into statuses.
//! Pure.
//!
//! ```text
//! class, Gateway, ListenerSets, Secrets ──▶ gateway ──▶ placement ──▶ listeners, services
//!                                              │ Parent
//! BackendTLSPolicy, ConfigMaps ──▶ policy ──▶ route ◀── Services, ReferenceGrants, namespaces
//! ```
//!
//! Gateways, policies and routes are compiled one by one, through a [`Reader`] that records their
//! inputs. A change marks the readers of that input. So the work for a route does not depend on how
//! many others there are, and a renewed certificate compiles no route.

mod gateway;
mod listener;
mod merge;
mod placement;
mod policy;
mod reader;
mod route;
mod rules;
mod services;
mod status;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

use api::{Key, Object};
use reverse_proxy::model::{self, ListenerId, Origin};
use reverse_proxy::{Budget, Scheme, SharedListener};

pub(crate) use self::gateway::Gateway;
pub(crate) use self::listener::Port;
pub(crate) use self::merge::DesiredStatus;
pub(crate) use self::placement::PORTS_MAX;
use self::placement::Placement;
use self::policy::Policy;
pub(crate) use self::reader::{Cluster, Input};
use self::reader::{Dependencies, Reader, Sources};
use self::route::Route;
pub(crate) use self::services::{DesiredService, digest, gateway_of, service_key};
pub(crate) use self::status::Exposure;
use crate::gateway::objects::{Id, ObjectKind, Stored};
use crate::host_owners::{Claim, Usage};

/// The reason and the message of a condition that reports a problem.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Fault {
    reason: &'static str,
    /// Names the cause and the remedy.
    message: String,
}

impl Fault {
    fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

fn port(owner: &Value) -> Option<u16> {
    u16::try_from(owner["port"].as_u64()?).ok()
}

/// Gives the proxy a route, or takes one away. An error says why the route answers 500.
pub(crate) type SetRoute<'a> =
    &'a mut dyn FnMut(&Origin, Option<model::Route>) -> Result<(), String>;

/// The objects, and what they are compiled into.
pub(crate) struct Plan {
    sources: Sources,
    dependencies: Dependencies,
    /// The Gateways and policies to compile. They sort before the routes, which read the results.
    dirty: BTreeSet<Id>,
    gateways: BTreeMap<Key, Gateway>,
    routes: BTreeMap<Id, Route>,
    /// The number of routes of each listener.
    attached: BTreeMap<ListenerId, usize>,
    /// For a policy and a Gateway, how many routes use both.
    ancestors: BTreeMap<(Key, Key), usize>,
    regex_budget: Budget,
    /// The routes for which the proxy had no room.
    refused: BTreeSet<Id>,
    /// The objects whose status may have to change.
    outdated: BTreeSet<Id>,
}

impl Plan {
    pub(crate) fn new(cluster: Cluster) -> Self {
        Self {
            sources: Sources {
                cluster,
                objects: BTreeMap::new(),
                listener_sets: Default::default(),
                parents: BTreeMap::new(),
                policies: Default::default(),
                certificates: BTreeMap::new(),
                authorities: BTreeMap::new(),
            },
            dependencies: Dependencies::default(),
            dirty: BTreeSet::new(),
            gateways: BTreeMap::new(),
            routes: BTreeMap::new(),
            attached: BTreeMap::new(),
            ancestors: BTreeMap::new(),
            regex_budget: Budget::default(),
            refused: BTreeSet::new(),
            outdated: BTreeSet::new(),
        }
    }

    pub(crate) fn object(&self, id: &Id) -> Option<&Stored> {
        self.sources.objects.get(id)
    }

    pub(crate) fn ids(&self, kind: ObjectKind) -> impl Iterator<Item = &Id> {
        self.sources.objects_from(Id::new(kind, Key::cluster(""))).map(|(id, _)| id)
    }

    pub(crate) fn gateway(&self, key: &Key) -> Option<&Gateway> {
        self.gateways.get(key)
    }

    /// Whether an object has changed since it was compiled.
    pub(crate) fn is_dirty(&self, id: &Id) -> bool {
        self.dirty.contains(id)
    }

    /// Adds, replaces or removes an object. Only its spec and its sharing of hosts are compiled.
    pub(crate) fn put(&mut self, id: Id, new: Option<Stored>) {
        let old = self.sources.objects.remove(&id);
        let sides = [old.as_ref(), new.as_ref()];
        let [before, after] = sides.map(|side| side.map(|it| (&it.version, &it.sharing)));
        let has_changed = before != after;
        if matches!(id.kind, ObjectKind::Gateway | ObjectKind::ListenerSet) {
            let claims = new.as_ref().map(|new| new.detached_claims(&id)).unwrap_or_default();
            self.sources.cluster.owners.set_claims("detached", &id, claims);
        }

        match id.kind {
            ObjectKind::ListenerSet => {
                let [old, new] = sides.map(|set| {
                    let parent = id.parent(&set?.spec()["parentRef"])?;
                    (parent.kind == ObjectKind::Gateway).then_some(parent.key)
                });
                self.sources.listener_sets.replace(&id.key, old.clone(), new.clone());
                for gateway in old.into_iter().chain(new) {
                    self.outdated.insert(Id::new(ObjectKind::Gateway, gateway.clone()));
                    if has_changed {
                        self.note(&Input::ListenerSets(gateway));
                    }
                }
            }
            ObjectKind::Grant => self.note(&Input::Grants(id.namespace().to_owned())),
            _ if !has_changed => {}
            ObjectKind::Class => self.note(&Input::Object(id.clone())),
            _ => _ = self.dirty.insert(id.clone()),
        }

        self.sources.objects.extend(new.map(|new| (id.clone(), new)));
        self.outdated.insert(id);
    }

    /// Marks the objects that have read an input that has changed.
    pub(crate) fn note(&mut self, input: &Input) {
        self.dirty.extend(self.dependencies.readers_of(input).cloned());
        if let Input::Secret(key) = input {
            self.sources.certificates.remove(key);
        } else if let Input::ConfigMap(key) = input {
            self.sources.authorities.remove(key);
        }
    }

    /// Marks all Gateways, because the master has other addresses.
    pub(crate) fn note_addresses(&mut self, is_dual_stack: bool) {
        self.sources.cluster.is_dual_stack = is_dual_stack;
        let gateways: Vec<_> = self.ids(ObjectKind::Gateway).cloned().collect();
        self.dirty.extend(gateways);
    }

    /// Provides a Secret or a ConfigMap for which [`Self::compile_gateways`] has asked.
    pub(crate) fn load(&mut self, input: Input, object: Option<&Object>) {
        self.sources.load(input, object);
    }

    /// Compiles the marked Gateways and policies, and returns the Gateways whose listeners may have
    /// changed. If some Secrets or ConfigMaps must be loaded first, it changes nothing.
    pub(crate) fn compile_gateways(&mut self) -> Result<BTreeSet<Key>, BTreeSet<Input>> {
        let mut compiled = Vec::new();
        let mut unloaded = BTreeSet::new();
        for id in self.dirty.iter().take_while(|id| id.kind.route().is_none()) {
            let mut reader = Reader::new(&self.sources);
            let stored = self.object(id);
            let (gateway, policy) = match stored {
                Some(stored) if id.kind == ObjectKind::Policy => {
                    (None, Some(Policy::compile(&mut reader, id, stored)))
                }
                _ => (stored.and_then(|stored| Gateway::compile(&mut reader, id, stored)), None),
            };
            unloaded.extend(reader.unloaded);
            compiled.push((id.clone(), reader.inputs, gateway, policy));
        }
        if !unloaded.is_empty() {
            return Err(unloaded);
        }

        let mut changed = BTreeSet::new();
        let has_compiled = !compiled.is_empty();
        for (id, inputs, gateway, policy) in compiled {
            self.dirty.remove(&id);
            self.dependencies.replace(&id, inputs);
            if id.kind == ObjectKind::Policy {
                self.set_policy(&id.key, policy);
            } else {
                self.set_gateway(&id.key, gateway);
                changed.insert(id.key);
            }
        }

        if !changed.is_empty() {
            changed.extend(placement::place(&mut self.gateways, &self.sources.cluster.owners));
            self.outdated
                .extend(changed.iter().map(|key| Id::new(ObjectKind::Gateway, key.clone())));
        }

        // Drop the Secrets and ConfigMaps that nothing reads any more.
        if has_compiled {
            let is_read = |input| self.dependencies.readers_of(&input).next().is_some();
            self.sources.certificates.retain(|key, _| is_read(Input::Secret(key.clone())));
            self.sources.authorities.retain(|key, _| is_read(Input::ConfigMap(key.clone())));
        }
        Ok(changed)
    }

    fn set_gateway(&mut self, key: &Key, gateway: Option<Gateway>) {
        let old = self.gateways.remove(key);
        let mut parents = BTreeMap::from_iter(
            old.into_iter().flat_map(|old| old.owners).map(|owner| (owner.id, None)),
        );
        let owners = self.sources.cluster.owners.clone();
        if let Some(gateway) = gateway {
            for owner in &gateway.owners {
                owners.set_claims(owner.id.kind.name(), &owner.id.key, gateway.claims(owner));
            }
            parents.extend(
                gateway.owners.iter().map(|owner| (owner.id.clone(), Some(gateway.parent(owner)))),
            );
            self.gateways.insert(key.clone(), gateway);
        }

        // Routes are compiled again only if their view of a parent has changed.
        for (id, new) in parents {
            let old = self.sources.parents.get(&id);
            // A ListenerSet may have moved to a Gateway that was compiled first.
            let has_moved = new.is_none() && old.is_some_and(|old| old.gateway != *key);
            if new.is_none() && !has_moved {
                owners.set_claims(id.kind.name(), &id.key, Vec::new());
            }
            if old != new.as_ref() && !has_moved {
                self.sources.parents.remove(&id);
                self.sources.parents.extend(new.map(|new| (id.clone(), new)));
                self.note(&Input::Parent(id));
            }
        }
    }

    fn set_policy(&mut self, key: &Key, policy: Option<Policy>) {
        let id = |key: &Key| Id::new(ObjectKind::Policy, key.clone());
        for service in self.sources.policies.replace(key, policy) {
            self.outdated.extend(self.sources.policies.naming(&service).map(id));
            self.note(&Input::Policies(service));
        }
        self.outdated.insert(id(key));
    }

    /// Compiles up to `count` marked routes, after [`Self::compile_gateways`] has succeeded.
    /// Returns whether there are more.
    pub(crate) fn compile_routes(&mut self, count: usize, set_route: SetRoute<'_>) -> bool {
        for _ in 0..count {
            let Some(id) = self.dirty.pop_first() else { return false };
            self.compile_route(id, set_route);
            if self.dirty.is_empty() {
                self.dirty
                    .extend(self.regex_budget.with_more_room().iter().filter_map(route_of_budget));
            }
        }
        !self.dirty.is_empty()
    }

    fn compile_route(&mut self, id: Id, set_route: SetRoute<'_>) {
        let kind = id.kind.route().expect("all others are compiled first");
        let charged =
            Key::namespaced(id.namespace(), format!("{}/{}", id.kind.name(), id.key.name));
        let mut reader = Reader::new(&self.sources);
        let mut allowance = self.regex_budget.allowance(&charged);
        let compiled = self
            .object(&id)
            .and_then(|stored| Route::compile(&mut reader, &id, stored, &mut allowance));
        self.dependencies.replace(&id, reader.inputs);
        let spent = if compiled.is_some() { Some(&allowance) } else { None };
        self.regex_budget.record(&charged, spent);

        let (mut new, served) = compiled.unzip();
        let attached = new.as_mut().map(|new| std::mem::take(&mut new.claims));
        self.set_route_claims(&id, attached.unwrap_or_default());

        let old = self.routes.remove(&id).unwrap_or_default();
        let served = served.unwrap_or_default();
        let origin = |nth| {
            let name =
                if nth == 0 { id.key.name.clone() } else { format!("{}/{nth}", id.key.name) };
            Origin { key: Key::namespaced(id.namespace(), name), kind }
        };
        let variants = served.len();
        self.refused.remove(&id);
        if let Some(new) = &mut new {
            new.variants = variants;
            for (nth, route) in served.into_iter().enumerate() {
                if let Err(why) = set_route(&origin(nth), Some(route)) {
                    new.refuse(format!("Its requests get 500: {why}. Delete other routes."));
                    self.refused.insert(id.clone());
                }
            }
        }
        for nth in variants..old.variants {
            // A removal exceeds no limit.
            let _ = set_route(&origin(nth), None);
        }

        self.count(&old, -1);
        if let Some(new) = new {
            self.count(&new, 1);
            self.routes.insert(id.clone(), new);
        }
        self.outdated.insert(id);
    }

    /// Sets a route's claims on its listeners, and a detached claim for each of its other hosts.
    fn set_route_claims(&self, id: &Id, attached: Vec<Claim>) {
        let mut claims = self.object(id).map(|it| it.detached_claims(id)).unwrap_or_default();
        let routed = attached.iter().filter(|claim| claim.usage == Usage::Routed);
        let routed = BTreeSet::from_iter(routed.map(Claim::key));
        claims.retain(|claim| !routed.contains(claim.key()));

        claims.extend(attached);
        self.sources.cluster.owners.set_claims(id.kind.name(), &id.key, claims);
    }

    /// Adds a route to the counts of its listeners and policies, or subtracts it.
    fn count(&mut self, route: &Route, step: isize) {
        fn add<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K, step: isize) {
            let sum = counts.remove(&key).unwrap_or(0).checked_add_signed(step);
            let sum = sum.expect("only a route that was added is subtracted");
            if sum > 0 {
                counts.insert(key, sum);
            }
        }
        for section in &route.sections {
            add(&mut self.attached, Arc::clone(&section.id), step);
            self.outdated.insert(Id::new(ObjectKind::Gateway, section.gateway.clone()));
        }
        for pair in &route.ancestors {
            add(&mut self.ancestors, pair.clone(), step);
            self.outdated.insert(Id::new(ObjectKind::Policy, pair.0.clone()));
        }
    }

    pub(crate) fn has_refused_routes(&self) -> bool {
        !self.refused.is_empty()
    }

    /// Marks the routes for which the proxy had no room.
    pub(crate) fn retry_refused_routes(&mut self) {
        self.dirty.append(&mut self.refused);
    }

    /// The listeners on the port that Gateways share with Ingresses, by the age of their Gateways.
    pub(crate) fn shared_listeners(&self, scheme: Scheme) -> Vec<SharedListener> {
        let mut gateways = Vec::from_iter(self.gateways.values());
        gateways.sort_by_key(|gateway| gateway.version().created);

        let mut shared = Vec::new();
        for (nth, gateway) in gateways.into_iter().enumerate() {
            for listener in gateway.listeners() {
                if matches!(listener.placement, Some(Placement::Shared(own, _)) if own == scheme)
                    && let Some(served) = listener.served()
                {
                    let namespace = listener.section.namespace.clone();
                    shared.push(SharedListener { listener: served, namespace, gateway: nth });
                }
            }
        }
        shared
    }

    /// The objects whose status may have to change since the last call.
    pub(crate) fn take_outdated(&mut self) -> BTreeSet<Id> {
        std::mem::take(&mut self.outdated)
    }
}

/// The route that has this key in the budget, where the name begins with its kind.
fn route_of_budget(charged: &Key) -> Option<Id> {
    let (kind, name) = charged.name.split_once('/')?;
    Some(Id::new(ObjectKind::named(kind)?, Key::namespaced(charged.namespace.as_ref()?, name)))
}
