//! The content that blocks a terminating namespace, and the conditions that report it as upstream
//! does.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use api::{Key, Kind};
use controller_runtime::view::Meta;

/// Type, status, reason and message.
pub(super) type ConditionFields = (&'static str, &'static str, &'static str, String);

#[derive(Debug, Default)]
pub(super) struct RemainingContent {
    /// Objects by `plural.group`.
    objects: BTreeMap<String, usize>,
    /// Objects by each of their finalizers.
    finalizers: BTreeMap<String, usize>,
    /// Why a resource could not be emptied.
    pub(super) failures: Vec<String>,
    /// The discovery errors of group versions.
    pub(super) undiscovered: Vec<String>,
}

impl RemainingContent {
    /// Counts the objects of a kind, and returns those that are not terminating yet.
    pub(super) fn survey(
        &mut self,
        kind: &Kind,
        objects: impl Iterator<Item = impl Borrow<Meta>>,
    ) -> Vec<Key> {
        let mut live = Vec::new();
        let mut count = 0;
        for object in objects {
            let meta: &Meta = object.borrow();
            count += 1;
            self.count_finalizers(meta.finalizers.clone());
            live.extend((!meta.is_deleting()).then(|| meta.key()));
        }
        if count > 0 {
            *self.objects.entry(format!("{}.{}", kind.plural, kind.group)).or_default() += count;
        }
        live
    }

    /// Counts one object.
    pub(super) fn count(&mut self, plural: &str, group: &str, finalizers: Vec<String>) {
        *self.objects.entry(format!("{plural}.{group}")).or_default() += 1;
        self.count_finalizers(finalizers);
    }

    fn count_finalizers(&mut self, finalizers: Vec<String>) {
        for finalizer in finalizers {
            *self.finalizers.entry(finalizer).or_default() += 1;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.failures.is_empty() && self.undiscovered.is_empty()
    }

    pub(super) fn conditions(&self) -> [ConditionFields; 5] {
        let fine = |kind, reason, message: &str| -> ConditionFields {
            (kind, "False", reason, message.to_owned())
        };
        let unless = |fine: ConditionFields,
                      reason,
                      head: &str,
                      mut items: Vec<String>|
         -> ConditionFields {
            items.sort();
            let message = format!("{head}: {}", items.join(", "));
            if items.is_empty() { fine } else { (fine.0, "True", reason, message) }
        };
        let instances = |counts: &BTreeMap<String, usize>, word: &str| {
            let line = |(name, count)| format!("{name} {word} {count} resource instances");
            counts.iter().map(line).collect()
        };
        [
            unless(
                fine(
                    "NamespaceDeletionDiscoveryFailure",
                    "ResourcesDiscovered",
                    "All resources successfully discovered",
                ),
                "DiscoveryFailed",
                &format!(
                    "Discovery failed for some groups, {} failing: unable to retrieve the \
                     complete list of server APIs",
                    self.undiscovered.len()
                ),
                self.undiscovered.clone(),
            ),
            fine(
                "NamespaceDeletionGroupVersionParsingFailure",
                "ParsedGroupVersions",
                "All legacy kube types successfully parsed",
            ),
            unless(
                fine(
                    "NamespaceDeletionContentFailure",
                    "ContentDeleted",
                    "All content successfully deleted, may be waiting on finalization",
                ),
                "ContentDeletionFailed",
                &format!("Failed to delete all resource types, {} remaining", self.failures.len()),
                self.failures.clone(),
            ),
            unless(
                fine(
                    "NamespaceContentRemaining",
                    "ContentRemoved",
                    "All content successfully removed",
                ),
                "SomeResourcesRemain",
                "Some resources are remaining",
                instances(&self.objects, "has"),
            ),
            unless(
                fine(
                    "NamespaceFinalizersRemaining",
                    "ContentHasNoFinalizers",
                    "All content-preserving finalizers finished",
                ),
                "SomeFinalizersRemain",
                "Some content in the namespace has finalizers remaining",
                instances(&self.finalizers, "in"),
            ),
        ]
    }
}
