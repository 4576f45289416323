//! Label and field selectors, which filter lists and watches.

mod field;
mod label;

pub use self::field::FieldSelector;
pub use self::label::{LabelSelector, Operator, Requirement, map_matches};

use super::kinds::Kind;
use super::object::Object;

/// The filter of a list or a watch. The default selects everything.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Selector {
    /// By labels.
    pub labels: LabelSelector,
    /// By fields.
    pub fields: FieldSelector,
}

/// The labels and selectable fields of an object, extracted for repeated matching.
#[derive(Debug)]
pub struct Selectable {
    labels: Box<[(Box<str>, Box<str>)]>,
    fields: Box<[Box<str>]>,
}

impl Selectable {
    /// Extracts them. Use the result only with selectors parsed for the same kind.
    pub fn of(kind: &Kind, object: &Object) -> Self {
        let labels = object.labels().map(|(key, value)| (key.into(), value.into())).collect();
        Self { labels, fields: field::values(kind, object) }
    }
}

impl Selector {
    /// Whether the selector matches every object.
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
