//! Default classes for new objects, such as a claim's StorageClass.

use std::cmp::Reverse;

use super::{Plugin, Registry};
use api::kinds::{self, ingress};
use api::{Key, Kind, Object, Status};

impl Registry {
    /// Gives an object that names no class the default one, if there is one: the newest, and by name
    /// among equally new ones.
    #[tasks::boxed]
    pub async fn choose_class(&self, kind: &Kind, object: &mut Object) -> Result<(), Status> {
        let Some(choice) = kind.create_strategy().default_class(object) else { return Ok(()) };
        if self.is_ignored_by_admission(choice.of) {
            return Ok(());
        }

        // A controller gives claims a class when it sees one, which may be before the cache does.
        let classes = if kind == &*kinds::POD {
            self.lookup_all(choice.of, None).await?
        } else {
            self.lookup_all_in_store(choice.of, None).await?
        };
        let defaults = classes.iter().filter(|class| (choice.is_default)(class));
        let best = defaults.map(|class| (Reverse(class.creation_timestamp()), class.name())).min();
        if let Some((_, name)) = best {
            object.set(choice.field, name);
        }
        Ok(())
    }

    /// Warnings for the writer of a new, valid object.
    pub(super) async fn warnings_of_new(&self, kind: &Kind, object: &Object) -> Vec<String> {
        if kind != &*kinds::INGRESS || !self.is_enabled(Plugin::InactiveObjectWarning) {
            return Vec::new();
        }
        let served = match ingress::class(object) {
            // A store that does not answer says nothing about the class.
            Some(class) => match self.get(&kinds::INGRESS_CLASS, &Key::cluster(class)).await {
                Ok(_) => true,
                Err(status) => !status.is_not_found(),
            },
            None => false,
        };
        (!served).then(|| ingress::unserved(object)).into_iter().collect()
    }
}
