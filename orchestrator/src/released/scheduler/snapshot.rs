//! The released `Snapshot`, whose public fields hold released pods and ports.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::client::view::{HostPort, Node, Pod};
use ::scheduler::snapshot::Snapshot as Inner;
pub use ::scheduler::snapshot::{
    Column, NodeAttributes, NodeAttributes as Traits, Requests, non_zero_requests,
    non_zero_requests as scored,
};

/// See [`::scheduler::snapshot::Snapshot`].
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    pub names: Vec<String>,
    pub alive: Vec<bool>,
    pub cpu: Column,
    pub memory: Column,
    pub ephemeral: Column,
    pub pods: Column,
    pub scored: Vec<(i64, i64)>,
    pub traits: Vec<NodeAttributes>,
    pub extended: Vec<BTreeMap<String, i64>>,
    pub ports: Vec<Vec<HostPort>>,
    pub owners: Vec<BTreeMap<String, i64>>,
    pub residents: Vec<BTreeMap<String, Arc<Pod>>>,
    indexes: Indexes,
}

/// The scheduler's snapshot. It gets the public fields anew for each call, since a program may
/// have changed them.
#[derive(Debug, Default)]
struct Indexes(Mutex<Inner>);

// As released. The locks of `parking_lot` lack this.
impl std::panic::RefUnwindSafe for Indexes {}

impl Clone for Indexes {
    fn clone(&self) -> Self {
        Self(Mutex::new(self.0.lock().clone()))
    }
}

/// Passes the fields that have the same type in both snapshots.
macro_rules! columns {
    ($($field:ident),*) => {
        fn swap_columns(&mut self) {
            $(mem::swap(&mut self.$field, &mut self.indexes.0.get_mut().$field);)*
        }

        fn copy_columns_to(&self, inner: &mut Inner) {
            $(if inner.$field != self.$field {
                inner.$field.clone_from(&self.$field);
            })*
        }
    };
}

impl Snapshot {
    columns!(names, alive, cpu, memory, ephemeral, pods, scored, traits, extended, owners);

    pub(super) fn read<T>(&self, read: impl FnOnce(&Inner) -> T) -> T {
        let mut inner = self.indexes.0.lock();
        self.copy_columns_to(&mut inner);
        let ports = self.ports.iter().map(|ports| ports.iter().map(HostPort::to_view).collect());
        let own_ports = mem::replace(&mut inner.ports, ports.collect());
        let result = read(&inner);
        inner.ports = own_ports;
        result
    }

    fn change<T>(&mut self, change: impl FnOnce(&mut Inner) -> T) -> T {
        self.swap_columns();
        let result = change(self.indexes.0.get_mut());
        self.swap_columns();
        self.ports.resize_with(self.names.len(), Vec::new);
        self.residents.resize_with(self.names.len(), BTreeMap::new);
        result
    }

    pub fn set_node(&mut self, node: &Node) -> bool {
        self.change(|inner| inner.set_node(node))
    }

    pub fn remove_node(&mut self, name: &str) {
        self.change(|inner| inner.remove_node(name));
    }

    pub fn add_pod(&mut self, pod: &Arc<Pod>, node: &str) {
        let uid = &pod.meta.uid;
        self.remove_pod(uid);
        self.change(|inner| inner.assign(&Arc::new(Pod::clone(pod).into()), node));
        let slot = self.indexes.0.get_mut().slot_of(uid).expect("it was just assigned");
        self.ports[slot].extend(HostPort::of_pod(pod));
        self.residents[slot].insert(uid.clone(), Arc::clone(pod));
    }

    #[deprecated(note = "renamed to `add_pod`")]
    pub fn place(&mut self, pod: &Arc<Pod>, node: &str) {
        self.add_pod(pod, node);
    }

    pub fn remove_pod(&mut self, uid: &str) -> bool {
        let Some(slot) = self.indexes.0.get_mut().slot_of(uid) else { return false };
        let pod = self.residents[slot].remove(uid);
        for port in pod.iter().flat_map(|pod| HostPort::of_pod(pod)) {
            if let Some(at) = self.ports[slot].iter().position(|used| *used == port) {
                self.ports[slot].swap_remove(at);
            }
        }
        self.change(|inner| inner.remove_pod(uid))
    }

    pub fn capacity(&self, slot: usize, resource: &str) -> i64 {
        match resource {
            "cpu" => self.cpu.capacity[slot],
            "memory" => self.memory.capacity[slot],
            "ephemeral-storage" => self.ephemeral.capacity[slot],
            _ => self.traits[slot].extended.get(resource).copied().unwrap_or(0),
        }
    }

    pub fn placed(&self) -> impl Iterator<Item = (usize, &Pod)> {
        let slots = self.residents.iter().enumerate();
        slots.flat_map(|(slot, pods)| pods.values().map(move |pod| (slot, &**pod)))
    }

    pub fn placed_with_affinity(&self) -> impl Iterator<Item = (usize, &Pod)> {
        self.placed().filter(|(_, pod)| pod.affinity.is_about_pods())
    }

    pub fn lowest_priority(&self) -> Option<i32> {
        self.indexes.0.lock().lowest_priority()
    }

    pub fn nodes(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.names.len()).filter(|&slot| self.alive[slot])
    }
}
