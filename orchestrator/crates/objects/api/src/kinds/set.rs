//! The kinds that are served at one moment.

use super::built_in;
use object_model::kind::Kind;

/// A set of kinds. Groups are in the order in which clients should try them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kinds(Vec<Kind>);

impl Default for Kinds {
    /// The built-in kinds.
    fn default() -> Self {
        Self(built_in().cloned().collect())
    }
}

impl Kinds {
    /// Every kind.
    pub fn iter(&self) -> impl Iterator<Item = &Kind> {
        self.0.iter()
    }

    /// Finds a kind by the group, version and resource of a URL path.
    pub fn find(&self, group: &str, version: &str, plural: &str) -> Option<&Kind> {
        self.iter()
            .find(|kind| kind.plural == plural && kind.group == group && kind.version == version)
    }

    /// Finds a kind by an object's `apiVersion` and `kind`.
    pub fn of(&self, api_version: &str, name: &str) -> Option<&Kind> {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        self.in_group(group, version).find(|kind| kind.kind == name)
    }

    /// The kinds of a group and version.
    pub fn in_group(&self, group: &str, version: &str) -> impl Iterator<Item = &Kind> {
        self.0.iter().filter(move |kind| kind.group == group && kind.version == version)
    }

    /// The groups with their served versions, each once, in order of priority.
    pub fn groups(&self) -> Vec<(String, String)> {
        let mut groups = Vec::new();
        for kind in self.iter().filter(|kind| kind.served) {
            let one = (kind.group.to_string(), kind.version.to_string());
            if !groups.contains(&one) {
                groups.push(one);
            }
        }
        groups
    }

    /// Adds a kind, or replaces the one with the same group, version and name.
    pub fn insert(&mut self, kind: Kind) {
        match self.0.iter_mut().find(|known| **known == kind) {
            Some(one) => *one = kind,
            None => self.0.push(kind),
        }
    }

    /// Removes a kind.
    pub fn remove(&mut self, kind: &Kind) {
        self.0.retain(|known| known != kind);
    }
}
