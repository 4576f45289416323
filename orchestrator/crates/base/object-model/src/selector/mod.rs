//! Label and field selectors, which filter lists and watches.

mod field;
mod label;

pub use self::field::FieldSelector;
pub use self::label::{LabelSelector, Operator, Requirement, map_matches};

use super::kind::Kind;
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
    /// The values of the fields, then each label's key and value. A cache holds one for every object,
    /// so they share an allocation.
    text: Box<str>,
    /// Where each of those ends.
    ends: Box<[u32]>,
    field_count: usize,
}

impl Selectable {
    /// Extracts them. Use the result only with selectors parsed for the same kind.
    pub fn of(kind: &Kind, object: &Object) -> Self {
        let fields = field::values(kind, object);
        let labels = object.labels().flat_map(<[&str; 2]>::from);
        let parts: Vec<&str> = fields.iter().map(String::as_str).chain(labels).collect();
        let mut end = 0;
        let ends = parts.iter().map(|part| {
            end += part.len();
            u32::try_from(end).expect("an object is smaller than 4 GiB")
        });
        Self { text: parts.concat().into(), ends: ends.collect(), field_count: fields.len() }
    }

    fn part(&self, nth: usize) -> Option<&str> {
        let end = *self.ends.get(nth)?;
        let start = nth.checked_sub(1).map_or(0, |before| self.ends[before]);
        self.text.get(start as usize..end as usize)
    }

    fn label(&self, key: &str) -> Option<&str> {
        let mut keys = (self.field_count..self.ends.len()).step_by(2);
        self.part(keys.find(|nth| self.part(*nth) == Some(key))? + 1)
    }
}

impl Selector {
    /// Whether the selector matches every object.
    pub fn is_everything(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    /// [`Selector::matches`] without the object.
    pub fn selects(&self, object: &Selectable) -> bool {
        self.fields.matches_values(|nth| object.part(nth))
            && self.labels.matches_by(|key| object.label(key))
    }

    /// Whether the object is selected.
    pub fn matches(&self, object: &Object) -> bool {
        self.labels.matches(object) && self.fields.matches(object)
    }
}
