//! Selectors: which objects a list, a watch or a controller is about.

mod field;
mod label;

pub use self::field::FieldSelector;
pub use self::label::{LabelSelector, Operator, Requirement, map_matches};

use super::kinds::Kind;
use super::object::Object;

/// What a list or a watch is limited to. The default selects everything.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Selector {
    /// By labels.
    pub labels: LabelSelector,
    /// By fields.
    pub fields: FieldSelector,
}

/// All that selectors look at of an object.
#[derive(Debug)]
pub struct Selectable {
    labels: Box<[(Box<str>, Box<str>)]>,
    fields: Box<[Box<str>]>,
}

impl Selectable {
    /// Of an object of a kind, for selectors that were parsed for that kind.
    pub fn of(kind: &Kind, object: &Object) -> Self {
        let labels = object.labels().map(|(key, value)| (key.into(), value.into())).collect();
        Self { labels, fields: field::values(kind, object) }
    }
}

impl Selector {
    /// Whether nothing is left out.
    pub fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    /// [`Selector::matches`] without the object.
    pub fn selects(&self, object: &Selectable) -> bool {
        let label = |key: &str| object.labels.iter().find(|one| &*one.0 == key).map(|one| &*one.1);
        self.fields.matches_values(&object.fields) && self.labels.matches_by(label)
    }

    /// Whether the object is selected.
    pub fn matches(&self, object: &Object) -> bool {
        self.labels.matches(object) && self.fields.matches(object)
    }
}
