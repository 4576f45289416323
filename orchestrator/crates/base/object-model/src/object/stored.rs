//! An object as the text that is stored, with the places of its [parts](super::Part).

use std::ops::Range;

use serde::Serialize;
use serde_json::{Map, Value};

use super::shared::{Shared, Slot};
use super::{Object, Part};
use crate::scan::{Json, Scanner};

/// Most objects fit.
const USUAL_BYTES: usize = 8 << 10;

/// The canonical JSON of an object.
#[derive(Clone)]
pub struct Stored {
    text: Json,
    places: Places,
}

type Places = [Option<Place>; 3];

#[derive(Clone)]
struct Place {
    bytes: Range<usize>,
    has_defaults: bool,
}

impl Stored {
    /// Writes an object without `resourceVersion` and `selfLink`. A shared part is serialized once,
    /// and copied from then on. An object that shares parts keeps the text until it is edited.
    pub fn of(object: &Object) -> Self {
        match &object.shared {
            Some(shared) => shared.stored.get_or_init(|| Self::write(object)).clone(),
            None => Self::write(object),
        }
    }

    fn write(object: &Object) -> Self {
        let to = Vec::with_capacity(USUAL_BYTES);
        let mut writer = Writer { object, to, places: Places::default() };
        writer.fields(object.tree.as_object().expect("an object is a JSON object"), false);
        let text = Json::new(std::str::from_utf8(&writer.to).expect("JSON is UTF-8"));
        let stored = Self { text, places: writer.places };
        for (part, place) in stored.parts() {
            if let Some(slot) = object.slot(part) {
                slot.content.text.get_or_init(|| stored.text.slice(place.bytes.clone()));
            }
        }
        stored
    }

    /// Finds the parts in a text; `None` unless that is an object in canonical JSON.
    pub fn scan(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let mut places = Places::default();
        let mut skip = |from: &mut Scanner<'_>, part: Option<Part>| {
            let bytes = from.span()?;
            if let Some(part) = part {
                places[part as usize] = Some(Place { bytes, has_defaults: false });
            }
            Some(())
        };

        let mut from = Scanner::strict(text);
        from.object(|from, key| match key.plain()? {
            "metadata" => from.object(|from, key| {
                skip(from, (key.plain()? == "managedFields").then_some(Part::ManagedFields))
            }),
            name => skip(from, Part::named(name)),
        })?;
        from.peek().is_none().then(|| Self { text: Json::new(text), places })
    }

    /// The text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The object, whose parts are not parsed yet.
    pub fn to_object(&self) -> Option<Object> {
        self.assemble(&mut |shallow| serde_json::from_str(shallow).ok())
    }

    /// The object of a text that a client has sent. It shares the parts that `known` has too, and
    /// `parse` gets all the rest.
    pub fn into_object_like(
        mut self,
        known: &Self,
        parse: &mut dyn FnMut(&str) -> Option<Value>,
    ) -> Option<Object> {
        for (ours, theirs) in self.places.iter_mut().zip(&known.places) {
            *ours = ours.take().zip(theirs.clone()).and_then(|(ours, theirs)| {
                (self.text[ours.bytes.clone()] == known.text[theirs.bytes])
                    .then_some(Place { has_defaults: theirs.has_defaults, ..ours })
            });
        }
        self.assemble(parse)
    }

    /// Makes a copy of `new` out of its previous version, if only their parts differ and spec and
    /// status have their defaults. The copy holds on to no text but the stored one of `new`.
    pub fn recycle(mut old: Object, new: &Object) -> Option<Object> {
        old.set_resource_version(new.resource_version()?);
        if !new.is_shared() || old.tree != new.tree {
            return None;
        }

        let stored = Self::of(new);
        let mut shared = Shared::default();
        for (part, place) in stored.parts() {
            if part != Part::ManagedFields && !place.has_defaults {
                return None;
            }
            let text: &str = new.part_text(part)?;
            let slot = if std::ptr::eq(text, &stored.text[place.bytes.clone()]) {
                new.slot(part)?.clone()
            } else {
                Slot::of_text(stored.text.slice(place.bytes.clone()), place.has_defaults)
            };
            shared.slots[part as usize] = Some(slot);
        }
        **old.shared.as_mut()? = shared;
        Some(old)
    }

    fn assemble(&self, parse: &mut dyn FnMut(&str) -> Option<Value>) -> Option<Object> {
        let mut shallow = String::with_capacity(1024);
        let mut end = 0;
        for (_, place) in self.parts() {
            shallow.extend([&self.text[end..place.bytes.start], "null"]);
            end = place.bytes.end;
        }
        shallow.push_str(&self.text[end..]);
        let mut object = Object::from_value(parse(&shallow)?)?;
        let slot = |place: Place| Slot::of_text(self.text.slice(place.bytes), place.has_defaults);
        object.shared.get_or_insert_default().slots = self.places.clone().map(|one| one.map(slot));
        Some(object)
    }

    fn parts(&self) -> impl Iterator<Item = (Part, &Place)> {
        Part::ALL.into_iter().filter_map(|part| Some((part, self.places[part as usize].as_ref()?)))
    }
}

impl AsRef<[u8]> for Stored {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

struct Writer<'a> {
    object: &'a Object,
    to: Vec<u8>,
    places: Places,
}

impl Writer<'_> {
    fn fields(&mut self, fields: &Map<String, Value>, of_metadata: bool) {
        let is_stored =
            |name: &str| !of_metadata || !matches!(name, "resourceVersion" | "selfLink");

        self.to.push(b'{');
        for (nth, (name, value)) in fields.iter().filter(|(name, _)| is_stored(name)).enumerate() {
            if nth > 0 {
                self.to.push(b',');
            }
            self.value(name);
            self.to.push(b':');
            match (of_metadata, name.as_str(), value) {
                (false, "metadata", Value::Object(fields)) => self.fields(fields, true),
                (true, "managedFields", _) => self.part(Part::ManagedFields, value),
                (false, "spec", _) => self.part(Part::Spec, value),
                (false, "status", _) => self.part(Part::Status, value),
                _ => self.value(value),
            }
        }
        self.to.push(b'}');
    }

    fn part(&mut self, part: Part, own: &Value) {
        let start = self.to.len();
        let slot = self.object.slot(part);
        match self.object.part_text(part) {
            Some(text) => self.to.extend_from_slice(text.as_bytes()),
            None => self.value(slot.map_or(own, |slot| slot.content.tree())),
        }
        let has_defaults = slot.is_some_and(|slot| slot.has_defaults);
        self.places[part as usize] = Some(Place { bytes: start..self.to.len(), has_defaults });
    }

    fn value(&mut self, value: &impl Serialize) {
        serde_json::to_writer(&mut self.to, value).expect("JSON values always encode");
    }
}
