//! The Works of the hub by their template, and by the objects that they depend on.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Policy;
use crate::work::model::Work;
use crate::work::resource::ObjectId;
use api::Key;

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Index {
    /// By template and member.
    works: BTreeMap<(ObjectId, String), Arc<Work>>,
    /// The number of Works by dependency, member and policy.
    dependents: BTreeMap<(ObjectId, String, String), usize>,
}

/// The dependencies that a change of a Work concerns.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) required: Vec<ObjectId>,
    pub(crate) released: Vec<ObjectId>,
}

impl Index {
    pub(crate) fn set(&mut self, id: &ObjectId, member: &str, new: Option<&Arc<Work>>) -> Changes {
        let key = (id.clone(), member.to_owned());
        let mut changes = Changes::default();
        let old = match new {
            Some(new) => self.works.insert(key, Arc::clone(new)),
            None => self.works.remove(&key),
        };
        let keys = |work: &Arc<Work>| {
            let key = |id: &ObjectId| (id.clone(), member.to_owned(), work.spec.policy.clone());
            Vec::from_iter(work.spec.all_dependencies().map(key))
        };
        for key in new.into_iter().flat_map(keys) {
            let count = self.dependents.entry(key.clone()).or_default();
            *count += 1;
            if *count == 1 {
                changes.required.push(key.0);
            }
        }
        for key in old.iter().flat_map(keys) {
            let count = self.dependents.get_mut(&key).expect("it was counted with its Work");
            *count -= 1;
            if *count == 0 {
                self.dependents.remove(&key);
                changes.released.push(key.0);
            }
        }
        changes
    }

    /// By member.
    pub(crate) fn works(&self, id: &ObjectId) -> BTreeMap<String, Arc<Work>> {
        let from = self.works.range((id.clone(), String::new())..);
        let works = from.take_while(|((template, _), _)| template == id);
        works.map(|((_, member), work)| (member.clone(), Arc::clone(work))).collect()
    }

    /// The members and policies of the Works that depend on an object.
    pub(crate) fn dependents(&self, id: &ObjectId) -> Vec<(String, String)> {
        let from = self.dependents.range((id.clone(), String::new(), String::new())..);
        let dependents = from.take_while(|((dependency, ..), _)| dependency == id);
        dependents.map(|((_, member, policy), _)| (member.clone(), policy.clone())).collect()
    }

    /// The value of [`super::Input::required_in`].
    pub(crate) fn required_in<E>(
        &self,
        id: &ObjectId,
        find_policy: impl Fn(&Key) -> Result<Option<Arc<Policy>>, E>,
    ) -> Result<BTreeMap<String, Option<Arc<Policy>>>, E> {
        let mut required_in = BTreeMap::new();
        for (member, policy) in self.dependents(id) {
            let (namespace, name) = policy.split_once('/').unwrap_or_default();
            let policy = find_policy(&Key::namespaced(namespace, name))?;
            let first: &mut Option<_> = required_in.entry(member).or_default();
            *first = first.take().or(policy);
        }
        Ok(required_in)
    }

    /// The templates that have a Work in a member.
    pub(crate) fn placed_in(&self, member: &str) -> Vec<ObjectId> {
        self.works.keys().filter(|(_, place)| place == member).map(|(id, _)| id.clone()).collect()
    }
}
