//! Checks of one field of a struct. `path` is that of the struct.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use serde_json::Value;

use super::error::{Causes, NameForm, Path, items, list, strings, text};

impl Causes {
    /// Each of the fields is present and not empty.
    pub fn require_fields(&mut self, owner: &Value, fields: &[&str], path: &Path) {
        for field in fields.iter().filter(|field| owner[field].is_null() || owner[field] == "") {
            self.required(&path.child(field), "");
        }
    }

    /// None of the fields is present.
    pub fn forbid_fields(&mut self, owner: &Value, fields: &[&str], path: &Path, why: &str) {
        for field in fields.iter().filter(|field| !owner[field].is_null()) {
            self.forbidden(&path.child(field), why);
        }
    }

    /// The string has this format; a missing one counts as empty.
    pub fn format(&mut self, owner: &Value, field: &str, path: &Path, form: NameForm) {
        for why in form(text(owner, field)) {
            self.invalid(&path.child(field), text(owner, field), &why);
        }
    }

    /// The string has this format if it is present, even if empty.
    #[doc(hidden)]
    pub fn format_if_set(&mut self, owner: &Value, field: &str, path: &Path, form: NameForm) {
        if !owner[field].is_null() {
            self.format(owner, field, path, form);
        }
    }

    /// Each string of the list has this format.
    #[doc(hidden)]
    pub fn format_each(&mut self, owner: &Value, field: &str, path: &Path, form: NameForm) {
        for (path, item) in strings(owner, field, path) {
            self.invalid_all(&path, item, form(item));
        }
    }

    /// The value, if present, is one of `known`.
    pub fn supported_field(&mut self, owner: &Value, field: &str, path: &Path, known: &[&str]) {
        if let Some(value) = owner.get(field) {
            self.supported(&path.child(field), Some(value), known);
        }
    }

    /// The value is invalid.
    pub fn invalid_field(&mut self, owner: &Value, field: &str, path: &Path, why: &str) {
        self.invalid(&path.child(field), owner[field].clone(), why);
    }

    /// The number, if present, is at least `min`.
    pub fn at_least(&mut self, owner: &Value, field: &str, path: &Path, min: i64, why: &str) {
        if owner[field].as_i64().is_some_and(|number| number < min) {
            self.invalid_field(owner, field, path, why);
        }
    }

    /// The number, if present, is above zero.
    #[doc(hidden)]
    pub fn positive(&mut self, owner: &Value, field: &str, path: &Path) {
        self.at_least(owner, field, path, 1, "must be greater than zero");
    }

    /// The number, if present, is within `range`.
    pub fn between(&mut self, owner: &Value, field: &str, path: &Path, range: RangeInclusive<i64>) {
        if owner[field].as_i64().is_some_and(|number| !range.contains(&number)) {
            let why = format!("must be between {} and {}, inclusive", range.start(), range.end());
            self.invalid_field(owner, field, path, &why);
        }
    }

    /// The string has at most `max` bytes.
    #[doc(hidden)]
    pub fn max_bytes(&mut self, owner: &Value, field: &str, path: &Path, max: usize) {
        if text(owner, field).len() > max {
            self.too_long(&path.child(field), max);
        }
    }

    /// The list has at most `max` items.
    #[doc(hidden)]
    pub fn max_items(&mut self, owner: &Value, field: &str, path: &Path, max: usize) {
        let count = list(&owner[field]).len();
        if count > max {
            self.too_many(&path.child(field), count, max);
        }
    }

    /// No two items of the list agree in all of `keys`; without keys, no two are equal.
    #[doc(hidden)]
    pub fn unique(&mut self, owner: &Value, field: &str, path: &Path, keys: &[&str]) {
        let mut seen = BTreeSet::new();
        for (path, item) in items(owner, field, path) {
            let key: Value = match keys {
                [] => item.clone(),
                keys => keys.iter().map(|key| item[key].clone()).collect(),
            };
            if !seen.insert(key.to_string()) {
                self.duplicate(&path, item.clone());
            }
        }
    }

    /// No two items of the list have the same string in `key`, which is reported there.
    #[doc(hidden)]
    pub fn unique_field(&mut self, owner: &Value, field: &str, path: &Path, key: &str) {
        let mut seen = BTreeSet::new();
        for (path, item) in items(owner, field, path) {
            if !seen.insert(text(item, key)) {
                self.duplicate(&path.child(key), text(item, key));
            }
        }
    }
}
