//! The entries of `metadata.managedFields`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde_json::{Value, json};

use super::fields_v1::{write_key, write_string};
use super::set::FieldSet;
use crate::object::Part;
use crate::scan::{Json, Scanner};
use crate::status::{Cause, Details};
use crate::validate::error::text;
use crate::{Object, Status};

/// JSON pointer to the entries.
pub const MANAGED_FIELDS: &str = "/metadata/managedFields";
/// How many `Update` entries are kept, as upstream; older ones are merged.
const UPDATERS_MAX: usize = 10;
/// The fields of an entry beside `fieldsV1`, sorted.
const STRINGS: [&str; 6] =
    ["apiVersion", "fieldsType", "manager", "operation", "subresource", "time"];

/// The identity of a field manager's entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Manager {
    /// The field manager's name.
    pub name: String,
    /// The API version of an updater. `None` for an applier, which is the same in all versions.
    pub updates: Option<String>,
    /// The subresource that it wrote; empty for the main resource.
    pub subresource: String,
}

/// What a manager owns.
#[derive(Debug, Clone, Default)]
pub struct Entry {
    /// The version in which the fields have these paths.
    pub api_version: String,
    /// When it last changed something; empty if it never did.
    pub time: String,
    /// The owned fields.
    pub fields: FieldSet,
}

/// All entries of an object.
#[derive(Debug, Clone, Default)]
pub struct Managers(pub BTreeMap<Manager, Entry>);

impl Managers {
    /// The entries of an object; `None` if one of them is malformed.
    pub fn read(object: &Object) -> Option<Self> {
        let mut all = Self::default();
        let mut add = |(manager, entry)| drop(all.0.insert(manager, entry));
        match object.part_text(Part::ManagedFields) {
            Some(text) => Scanner::new(text).array(|from| {
                let (strings, fields) = scan_entry(text, from)?;
                entry_of(strings, fields).map(&mut add)
            })?,
            None => object
                .items(MANAGED_FIELDS)
                .iter()
                .try_for_each(|one| read_entry(one).map(&mut add))?,
        }
        Some(all)
    }

    /// The entries that a client sent to replace the stored ones. A client unaware of managed
    /// fields sends none, so clearing them takes an empty list or one empty entry.
    pub fn from_request(object: &Object) -> Option<Self> {
        if object.part_text(Part::ManagedFields).is_some_and(|text| &**text != "[{}]") {
            return Self::read(object);
        }
        match object.get(MANAGED_FIELDS)?.as_array()?.as_slice() {
            [one] if *one == json!({}) => Some(Self::default()),
            _ => Self::read(object),
        }
    }

    /// Writes the entries into an object.
    pub fn write(self, object: &mut Object) {
        let mut all: Vec<_> =
            self.0.into_iter().filter(|(_, one)| !one.fields.is_empty()).collect();
        all.sort_by(|(a, x), (b, y)| {
            (a.updates.is_some(), &x.time).cmp(&(b.updates.is_some(), &y.time))
        });
        if all.is_empty() {
            object.remove(MANAGED_FIELDS);
        } else {
            let mut text = String::with_capacity(4096);
            for (manager, entry) in &all {
                text.push(if text.is_empty() { '[' } else { ',' });
                write_entry(manager, entry, &mut text);
            }
            object.set_part_text(Part::ManagedFields, Json::new(&(text + "]")));
        }
    }

    /// The entries after an update by the only manager, to fields that it owns already: `text` with
    /// another time. `None` for any other update.
    #[doc(hidden)]
    pub fn renewed(text: &Json, updater: &Manager, changed: &FieldSet, time: &str) -> Option<Json> {
        let api_version = updater.updates.as_deref()?;
        let expected: [&str; 5] =
            [api_version, "FieldsV1", &updater.name, "Update", &updater.subresource];
        let mut old_time = None;
        Scanner::new(text).array(|from| {
            let ([identity @ .., time], fields) = scan_entry(text, from)?;
            old_time = Some(time);
            let is_only = from.peek() == Some(b']');
            (is_only && identity == expected && fields.includes(changed)).then_some(())
        })?;

        // The time is an entry's last field.
        const END: &str = r#""}]"#;
        let start = text.strip_suffix(END)?.strip_suffix(old_time.as_deref()?)?;
        start.ends_with(r#","time":""#).then(|| Json::new(&[start, time, END].concat()))
    }

    /// Gives `new` the entries of `old` if the objects differ only in those entries' timestamps.
    /// Applying the same configuration again is then a no-op, even if it spells a value differently
    /// from the server, or a webhook reverts the change.
    pub fn ignore_times(old: &Object, new: &mut Object) {
        fn timeless(entry: &Value) -> impl Iterator<Item = (&String, &Value)> {
            entry.as_object().into_iter().flatten().filter(|(name, _)| *name != "time")
        }
        if old.differences(new).next().is_some() || old.same_at(new, MANAGED_FIELDS) {
            return;
        }
        let ours = old.items(MANAGED_FIELDS);
        let theirs = new.items(MANAGED_FIELDS);
        if ours.len() == theirs.len()
            && ours.iter().all(|a| theirs.iter().any(|b| timeless(a).eq(timeless(b))))
        {
            new.copy(old, MANAGED_FIELDS);
        }
    }

    /// Bounds the number of updaters: the oldest of each version become `ancient-changes`.
    pub fn cap_updaters(&mut self) {
        self.0.retain(|_, entry| !entry.fields.is_empty());
        let updaters =
            |all: &Self| all.0.keys().filter(|manager| manager.updates.is_some()).count();
        let Some(mut excess) = updaters(self).checked_sub(UPDATERS_MAX) else { return };
        let mut oldest: Vec<Manager> = self.0.keys().cloned().collect();
        oldest.sort_by_key(|manager| self.0[manager].time.clone());
        for manager in oldest.into_iter().filter(|manager| manager.updates.is_some()) {
            if excess == 0 {
                return;
            }
            let Some(mut entry) = self.0.remove(&manager) else { continue };
            let name = "ancient-changes".into();
            let subresource = String::new();
            let bucket = Manager { name, subresource, ..manager };
            if let Some(earlier) = self.0.remove(&bucket) {
                entry.fields.extend(earlier.fields);
                excess -= 1;
            }
            self.0.insert(bucket, entry);
        }
    }
}

fn read_entry(entry: &Value) -> Option<(Manager, Entry)> {
    let fields =
        entry.get("fieldsV1").map_or_else(|| Some(FieldSet::default()), FieldSet::decode)?;
    entry_of(STRINGS.map(|name| text(entry, name).into()), fields)
}

/// The [`STRINGS`] and the fields of an entry, from a scanner of `text`.
fn scan_entry<'a>(text: &Json, from: &mut Scanner<'a>) -> Option<([Cow<'a, str>; 6], FieldSet)> {
    let mut strings = STRINGS.map(|_| Cow::Borrowed(""));
    let mut fields = FieldSet::default();
    from.object(|from, key| {
        let key = key.plain()?;
        match STRINGS.iter().position(|name| *name == key) {
            Some(nth) if from.peek() == Some(b'"') => strings[nth] = from.string()?.value()?,
            None if key == "fieldsV1" => fields = FieldSet::of_text(text.slice(from.span()?))?,
            _ => from.skip()?,
        }
        Some(())
    })?;
    Some((strings, fields))
}

fn entry_of(strings: [Cow<'_, str>; 6], fields: FieldSet) -> Option<(Manager, Entry)> {
    let [api_version, fields_type, name, operation, subresource, time] = strings;
    let api_version = Some(api_version.into_owned()).filter(|version| !version.is_empty())?;
    let updates = match (&*operation, &*fields_type) {
        ("Apply", "FieldsV1") => None,
        ("Update", "FieldsV1") => Some(api_version.clone()),
        _ => return None,
    };
    let manager = Manager { name: name.into(), updates, subresource: subresource.into() };
    Some((manager, Entry { api_version, time: time.into(), fields }))
}

fn write_entry(manager: &Manager, entry: &Entry, to: &mut String) {
    let operation = if manager.updates.is_some() { "Update" } else { "Apply" };
    let strings: [&str; 6] = [
        &entry.api_version,
        "FieldsV1",
        &manager.name,
        operation,
        &manager.subresource,
        &entry.time,
    ];
    to.push('{');
    for (name, text) in STRINGS.into_iter().zip(strings).filter(|(_, text)| !text.is_empty()) {
        write_key("", name, to);
        write_string("", text, to);
        if name == "fieldsType" {
            write_key("", "fieldsV1", to);
            entry.fields.write(to);
        }
    }
    to.push('}');
}

impl fmt::Display for Manager {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}", self.name)?;
        if !self.subresource.is_empty() {
            write!(formatter, " with subresource {:?}", self.subresource)?;
        }
        self.updates.iter().try_for_each(|version| write!(formatter, " using {version}"))
    }
}

/// The conflict error for an apply that would change these fields of other managers, if any.
pub fn conflict(taken: &[(Manager, FieldSet)]) -> Option<Status> {
    /// Further conflicts are only counted: each repeats the keys above it, which may be long.
    const LISTED_BYTES_MAX: usize = 1 << 20;
    let mut causes = Vec::new();
    let mut lines = Vec::new();
    let mut count = 0;
    let mut bytes = 0;
    for (manager, fields) in taken.iter().filter(|(_, fields)| !fields.is_empty()) {
        lines.push(format!("conflicts with {manager}:"));
        count += fields.count();
        for field in fields.paths() {
            if bytes > LISTED_BYTES_MAX {
                break;
            }
            lines.push(format!("- {field}"));
            let message = format!("conflict with {manager}");
            bytes += field.len() + message.len();
            causes.push(Cause { reason: "FieldManagerConflict", message, field });
        }
    }
    let message = match causes.as_slice() {
        [] => return None,
        [one] if count == 1 => {
            format!("Apply failed with 1 conflict: {}: {}", one.message, one.field)
        }
        _ => format!("Apply failed with {count} conflicts: {}", lines.join("\n")),
    };
    Some(Status::new(409, "Conflict", message).with(Details { causes, ..Details::default() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_sole_owner_of_the_changed_fields_is_renewed() {
        let entry = |manager: &str, time: &str| {
            json!({
                "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": {"f:a": {}},
                "manager": manager, "operation": "Update", "time": time,
            })
        };
        let updater =
            Manager { name: "m".into(), updates: Some("v1".into()), subresource: String::new() };
        let renewed = |entries: Value, field: &str| {
            let changed = FieldSet::decode(&json!({field: {}})).expect("a set");
            let text =
                Managers::renewed(&Json::new(&entries.to_string()), &updater, &changed, "new");
            text.as_ref().map(Json::parse)
        };

        assert_eq!(renewed(json!([entry("m", "old")]), "f:a"), Some(json!([entry("m", "new")])));
        assert_eq!(renewed(json!([entry("m", "old")]), "f:b"), None);
        assert_eq!(renewed(json!([entry("other", "old")]), "f:a"), None);
        assert_eq!(renewed(json!([entry("m", "old"), entry("other", "old")]), "f:a"), None);
        assert_eq!(renewed(json!([]), "f:a"), None);
    }
}
