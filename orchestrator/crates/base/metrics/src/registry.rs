//! The metrics that one component keeps between scrapes.

use std::any::{Any, type_name};
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::Page;

/// A group of metrics that belong together, such as those of work queues.
pub trait Collect: Any + Send + Sync {
    /// Adds their present values to a page.
    fn collect(&self, page: &mut Page);
}

/// The groups of metrics of one component, one of each type. Clones share them.
#[derive(Clone, Default)]
pub struct Registry(Arc<Mutex<Groups>>);

/// By the name of the type.
type Groups = BTreeMap<&'static str, Arc<dyn Collect>>;

impl Registry {
    /// The group of this type. It is made at the first call, and so outlasts terms of leadership.
    pub fn get<T: Collect + Default>(&self) -> Arc<T> {
        let mut groups = self.groups();
        let group = groups.entry(type_name::<T>()).or_insert_with(|| Arc::new(T::default()));
        let group: Arc<dyn Any + Send + Sync> = group.clone();
        group.downcast().expect("a group is kept under the name of its type")
    }

    /// The component's page `/metrics`.
    pub fn page(&self) -> Page {
        let mut page = Page::of_component();
        self.groups().values().for_each(|group| group.collect(&mut page));
        page
    }

    fn groups(&self) -> MutexGuard<'_, Groups> {
        self.0.lock()
    }
}
