//! Sets of fields.
//!
//! A set is a tree of path elements: `f:NAME` for a field, `k:{…}` for the item of a list with these
//! keys, `v:VALUE` for the item of a set.

use serde_json::{Map, Value};

use super::fields_v1::Children;

/// A set of field paths, stored as a tree of path elements.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldSet {
    /// The path that leads here is in the set.
    pub(super) member: bool,
    /// The subtrees by path element. None is empty.
    pub(super) children: Children,
}

impl FieldSet {
    /// Whether the set has no members.
    pub fn is_empty(&self) -> bool {
        !self.member && self.children.is_empty()
    }

    pub(super) fn insert(&mut self, element: String, child: Self) {
        if !child.is_empty() {
            self.children.insert(element, child);
        }
    }

    /// Adds the members of `other`.
    pub fn extend(&mut self, other: Self) {
        self.member |= other.member;
        if self.children.is_empty() {
            self.children = other.children;
            return;
        }
        for (element, child) in other.children.into_map() {
            self.children.entry(element).or_default().extend(child);
        }
    }

    /// Removes the members of `other`; their descendants stay.
    pub fn subtract(&mut self, other: &Self) {
        self.member &= !other.member;
        if self.children.is_empty() {
            return;
        }
        for (element, theirs) in other.children.iter() {
            let Some(ours) = self.children.get_mut(element) else { continue };
            ours.subtract(theirs);
            if ours.is_empty() {
                self.children.remove(element);
            }
        }
    }

    /// The members of both sets.
    pub fn intersection(&self, other: &Self) -> Self {
        let mut both = Self { member: self.member && other.member, ..Self::default() };
        if self.children.is_empty() {
            return both;
        }
        for (element, theirs) in other.children.iter() {
            if let Some(ours) = self.children.find(element, other.children.len()) {
                both.insert(element.clone(), ours.intersection(theirs));
            }
        }
        both
    }

    /// Whether all members of `other` are members of this set.
    #[doc(hidden)]
    pub fn includes(&self, other: &Self) -> bool {
        if other.member && !self.member {
            return false;
        }
        if self.children.is_empty() {
            return other.children.is_empty();
        }
        other.children.iter().all(|(element, theirs)| {
            let ours = self.children.find(element, other.children.len());
            ours.is_some_and(|ours| ours.includes(theirs))
        })
    }

    /// Removes a top-level field and its descendants.
    pub fn remove_field(&mut self, name: &str) {
        self.children.remove(&field(name));
    }

    /// Removes the identifying and server-set fields, which no manager owns.
    pub fn strip_identity(&mut self) {
        const OF_METADATA: [&str; 8] = [
            "f:name",
            "f:namespace",
            "f:creationTimestamp",
            "f:selfLink",
            "f:uid",
            "f:generation",
            "f:managedFields",
            "f:resourceVersion",
        ];
        self.member = false;
        self.children.remove("f:apiVersion");
        self.children.remove("f:kind");
        if let Some((element, mut metadata)) = self.children.remove_entry("f:metadata") {
            metadata.member = false;
            metadata.children.retain(|name, _| !OF_METADATA.contains(&name.as_str()));
            self.insert(element, metadata);
        }
    }

    /// The number of [`Self::paths`].
    pub(super) fn count(&self) -> usize {
        self.children.values().map(|child| usize::from(child.member) + child.count()).sum()
    }

    /// The members as error messages spell them: `.spec.ports[port=80].name`.
    #[doc(hidden)]
    pub fn paths(&self) -> Box<dyn Iterator<Item = String> + '_> {
        let members = self.children.iter().filter(|(_, child)| child.member);
        let below = self
            .children
            .iter()
            .flat_map(|(element, child)| child.paths().map(move |rest| show(element) + &rest));
        Box::new(members.map(|(element, _)| show(element)).chain(below))
    }
}

/// The path element of a field.
pub(super) fn field(name: &str) -> String {
    ["f:", name].concat()
}

/// A path element as error messages spell it.
pub(super) fn show(element: &str) -> String {
    match element.split_once(':') {
        Some(("f", name)) => format!(".{name}"),
        Some(("v", value)) => format!("[={value}]"),
        Some(("k", keys)) => {
            let keys: Map<String, Value> = serde_json::from_str(keys).unwrap_or_default();
            let keys: Vec<_> = keys.iter().map(|(name, value)| format!("{name}={value}")).collect();
            format!("[{}]", keys.join(","))
        }
        _ => format!("[{element}]"),
    }
}
