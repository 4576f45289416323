//! The parts that copies and versions of an object share: spec, status and `managedFields`.
//!
//! They are nine tenths of a pod, and most writes change one of them at most. A shared part is
//! immutable. It is parsed when it is first read, so a part that nobody reads stays the text that
//! the store has. An edit moves the part into the object's own tree.
//!
//! Sharing changes no result of [`Object`]'s documented methods, only their cost. Those that take a
//! pointer touch one part; [`Object::as_value`] copies all, and [`Object::as_value_mut`] ends the
//! sharing.

use std::sync::{Arc, OnceLock};

use serde_json::{Map, Value};

use super::{Object, Stored, find, find_mut, set};
use crate::scan::{Json, Scanner};

/// In a longer part, repeated searches for a field could cost more than parsing it.
const SEARCHED_BYTES_MAX: usize = 16 << 10;

/// A part of an object that can be shared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// `metadata.managedFields`.
    ManagedFields,
    /// `spec`.
    Spec,
    /// `status`.
    Status,
}

impl Part {
    /// In the order in which they stand in the text.
    pub const ALL: [Self; 3] = [Self::ManagedFields, Self::Spec, Self::Status];

    /// Its JSON pointer.
    pub fn pointer(self) -> &'static str {
        match self {
            Self::ManagedFields => "/metadata/managedFields",
            Self::Spec => "/spec",
            Self::Status => "/status",
        }
    }

    /// The part that a top-level field is.
    pub(super) fn named(name: &str) -> Option<Self> {
        match name {
            "spec" => Some(Self::Spec),
            "status" => Some(Self::Status),
            _ => None,
        }
    }

    /// The part into which a pointer leads, and the rest of the pointer.
    pub(super) fn of(pointer: &str) -> Option<(Self, &str)> {
        let part = match pointer.as_bytes() {
            [_, b's', b'p', ..] => Self::Spec,
            [_, b's', b't', ..] => Self::Status,
            _ => Self::ManagedFields,
        };
        let rest = pointer.strip_prefix(part.pointer())?;
        (rest.is_empty() || rest.starts_with('/')).then_some((part, rest))
    }
}

/// The value of a part, as text, as a tree, or both.
#[derive(Default)]
pub(super) struct Content {
    pub(super) text: OnceLock<Json>,
    tree: OnceLock<Value>,
}

impl Content {
    pub(super) fn tree(&self) -> &Value {
        self.tree.get_or_init(|| self.parse())
    }

    fn parse(&self) -> Value {
        self.text.get().expect("a part without a tree has text").parse()
    }

    fn into_tree(mut self: Arc<Self>) -> Value {
        let owned = Arc::get_mut(&mut self).and_then(|content| content.tree.take());
        owned.or_else(|| self.tree.get().cloned()).unwrap_or_else(|| self.parse())
    }

    /// Whether the two are equal, as far as that shows without parsing.
    fn is_same(&self, other: &Self) -> bool {
        std::ptr::eq(self, other) || (self.text.get().is_some() && self.text == other.text)
    }
}

/// One object's hold on a part. The object's own tree has a null in its place.
#[derive(Clone)]
pub(super) struct Slot {
    pub(super) content: Arc<Content>,
    /// It has not changed since it got its defaults.
    pub(super) has_defaults: bool,
}

impl Slot {
    pub(super) fn of_text(text: Json, has_defaults: bool) -> Self {
        Self { content: Content { text: text.into(), ..Content::default() }.into(), has_defaults }
    }
}

/// An object's shared parts.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) slots: [Option<Slot>; 3],
    /// The whole object as one tree, from when that is asked for until the next edit.
    pub(super) whole: OnceLock<Value>,
    /// The result of [`Stored::of`], until the next edit of a stored field.
    pub(super) stored: OnceLock<Stored>,
}

impl Clone for Shared {
    fn clone(&self) -> Self {
        Self { slots: self.slots.clone(), ..Self::default() }
    }
}

impl Object {
    /// Makes the parts shared, so that a clone does not copy them.
    #[doc(hidden)]
    pub fn share(&mut self) {
        let shared = self.shared.get_or_insert_default();
        for (part, slot) in Part::ALL.into_iter().zip(&mut shared.slots) {
            if slot.is_none()
                && let Some(value) = find_mut(&mut self.tree, part.pointer())
            {
                let content = Content { tree: value.take().into(), ..Content::default() };
                *slot = Some(Slot { content: content.into(), has_defaults: false });
            }
        }
    }

    /// Whether the object is in the form that shares parts.
    #[doc(hidden)]
    pub fn is_shared(&self) -> bool {
        self.shared.is_some()
    }

    /// Roughly the memory of what has been parsed.
    #[doc(hidden)]
    pub fn parsed_bytes(&self) -> usize {
        /// A node of a `BTreeMap`, with the names of its eight or so fields.
        const NODE_BYTES: usize = 768;
        fn bytes(value: &Value) -> usize {
            match value {
                Value::Object(fields) => {
                    fields.len().div_ceil(8) * NODE_BYTES
                        + fields.values().map(bytes).sum::<usize>()
                }
                Value::Array(items) => {
                    items.iter().map(|item| size_of::<Value>() + bytes(item)).sum()
                }
                other => other.as_str().map_or(0, str::len),
            }
        }

        let parts = Part::ALL.into_iter().filter_map(|part| self.slot(part)?.content.tree.get());
        parts.chain([&self.tree]).map(bytes).sum()
    }

    /// Moves a part into the object's own tree.
    #[doc(hidden)]
    pub fn unshare(&mut self, part: Part) {
        if let Some(slot) = self.take_slot(part) {
            set(&mut self.tree, part.pointer(), slot.content.into_tree());
        }
    }

    /// Removes a part without parsing it.
    #[doc(hidden)]
    pub fn discard(&mut self, part: Part) {
        self.take_slot(part);
        self.remove(part.pointer());
    }

    /// The JSON with a null for each shared part: for readers of other fields.
    #[doc(hidden)]
    #[inline]
    pub fn shallow(&self) -> &Value {
        &self.tree
    }

    /// Edits [`Self::shallow`]. The shared parts stay, whatever becomes of their nulls.
    #[doc(hidden)]
    pub fn edit_shallow<T>(&mut self, edit: impl FnOnce(&mut Value) -> T) -> T {
        self.forget_whole();
        let result = edit(&mut self.tree);
        self.restore_nulls();
        result
    }

    /// [`Self::fields_mut`] for an editor that leaves `metadata` alone.
    #[doc(hidden)]
    pub fn content_mut(&mut self) -> &mut Map<String, Value> {
        self.unshare(Part::Spec);
        self.unshare(Part::Status);
        self.tree.as_object_mut().expect("an object is made from a JSON object only")
    }

    /// Whether a part is unchanged since [`Self::share_defaulted`].
    #[doc(hidden)]
    pub fn has_defaults(&self, part: Part) -> bool {
        self.slot(part).is_some_and(|slot| slot.has_defaults)
    }

    /// The fields of a part, unless it [has its defaults](Self::has_defaults).
    #[doc(hidden)]
    pub fn undefaulted(&mut self, part: Part) -> Option<&mut Map<String, Value>> {
        if self.has_defaults(part) {
            return None;
        }
        self.get_mut(part.pointer())?.as_object_mut()
    }

    /// [`Self::share`] for an object that has just got its defaults.
    #[doc(hidden)]
    pub fn share_defaulted(&mut self) {
        self.share();
        self.forget_whole();
        let slots = self.shared.iter_mut().flat_map(|shared| &mut shared.slots);
        slots.flatten().for_each(|slot| slot.has_defaults = true);
    }

    /// The text of a part, if it is at hand.
    #[doc(hidden)]
    pub fn part_text(&self, part: Part) -> Option<&Json> {
        self.slot(part)?.content.text.get()
    }

    /// Sets a part to the value of a text.
    #[doc(hidden)]
    pub fn set_part_text(&mut self, part: Part, text: Json) {
        if self.is_shared() {
            self.put_slot(part, Slot::of_text(text, false));
        } else {
            self.set(part.pointer(), text.parse());
        }
    }

    /// Whether two objects have the same value at a JSON pointer.
    #[doc(hidden)]
    pub fn same_at(&self, other: &Self, pointer: &str) -> bool {
        let slots = Part::of(pointer).and_then(|(part, _)| self.slot(part).zip(other.slot(part)));
        slots.is_some_and(|(ours, theirs)| ours.content.is_same(&theirs.content))
            || self.get(pointer) == other.get(pointer)
    }

    /// The top-level fields in which two objects differ, without regard to `managedFields`.
    #[doc(hidden)]
    pub fn differences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        // From the end, since status and spec differ most often.
        let fields = |object: &'a Self| object.tree.as_object().into_iter().flatten().rev();
        let changed = fields(self).filter(|(name, ours)| !self.same_field(other, name, ours));
        let added = fields(other).filter(|(name, _)| self.tree.get(name).is_none());
        changed.chain(added).map(|(name, _)| name.as_str())
    }

    fn same_field(&self, other: &Self, name: &str, ours: &Value) -> bool {
        if let Some(part) = Part::named(name) {
            return self.same_at(other, part.pointer());
        }
        match (ours, other.tree.get(name)) {
            (Value::Object(ours), Some(Value::Object(theirs))) if name == "metadata" => {
                let counts = |(name, _): &(&String, &Value)| *name != "managedFields";
                ours.iter().filter(counts).eq(theirs.iter().filter(counts))
            }
            (ours, theirs) => Some(ours) == theirs,
        }
    }

    /// A top-level field. Of `metadata`, `managedFields` may be a null.
    #[doc(hidden)]
    pub fn field(&self, name: &str) -> Option<&Value> {
        match Part::named(name).and_then(|part| self.slot(part)) {
            Some(slot) => Some(slot.content.tree()),
            None => self.tree.get(name),
        }
    }

    pub(super) fn slot(&self, part: Part) -> Option<&Slot> {
        self.shared.as_ref()?.slots[part as usize].as_ref()
    }

    pub(super) fn put_slot(&mut self, part: Part, slot: Slot) {
        if self.take_slot(part).is_none() {
            set(&mut self.tree, part.pointer(), Value::Null);
        }
        self.shared.get_or_insert_default().slots[part as usize] = Some(slot);
    }

    pub(super) fn take_slot(&mut self, part: Part) -> Option<Slot> {
        self.forget_whole();
        self.shared.as_mut()?.slots[part as usize].take()
    }

    fn forget_whole(&mut self) {
        if let Some(shared) = &mut self.shared {
            shared.whole.take();
            shared.stored.take();
        }
    }

    fn restore_nulls(&mut self) {
        for part in Part::ALL {
            if self.slot(part).is_some()
                && !find(&self.tree, part.pointer()).is_some_and(Value::is_null)
            {
                set(&mut self.tree, part.pointer(), Value::Null);
            }
        }
    }

    pub(super) fn whole(&self) -> &Value {
        match &self.shared {
            Some(shared) => shared.whole.get_or_init(|| self.clone().into_value()),
            None => &self.tree,
        }
    }

    /// [`Self::get`] of an object that shares parts.
    pub(super) fn get_shared(&self, pointer: &str) -> Option<&Value> {
        match Part::of(pointer).and_then(|(part, rest)| Some((self.slot(part)?, rest))) {
            Some((slot, rest)) => find(slot.content.tree(), rest),
            None if matches!(pointer, "" | "/metadata") => find(self.whole(), pointer),
            None => find(&self.tree, pointer),
        }
    }

    /// The JSON of a field of an unparsed part, such as `/spec/nodeName`; empty if it is absent.
    /// `None` for other pointers.
    pub(super) fn unparsed_field(&self, pointer: &str) -> Option<&str> {
        self.shared.as_ref()?;
        let (part, rest) = Part::of(pointer)?;
        let content = &self.slot(part)?.content;
        let text = content.text.get()?;
        if content.tree.get().is_some() {
            return None;
        }

        let name = rest.strip_prefix('/')?;
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphabetic());
        if !is_plain || text.len() > SEARCHED_BYTES_MAX {
            return None;
        }

        let mut from = Scanner::new(text);
        Some(from.enter(name).and_then(|()| from.raw()).unwrap_or(""))
    }

    /// The tree, with the parts that an edit at a pointer concerns.
    pub(super) fn tree_for(&mut self, pointer: &str) -> &mut Value {
        if self.is_shared() {
            match Part::of(pointer) {
                Some((part, _)) => self.unshare(part),
                None if pointer == "/metadata" => self.unshare(Part::ManagedFields),
                None if pointer.starts_with('/') => self.forget_whole(),
                None => {
                    Part::ALL.into_iter().for_each(|part| self.unshare(part));
                    self.shared = None;
                }
            }
        }
        &mut self.tree
    }
}

impl PartialEq for Object {
    fn eq(&self, other: &Self) -> bool {
        if !self.is_shared() && !other.is_shared() {
            return self.tree == other.tree;
        }
        self.differences(other).next().is_none()
            && self.same_at(other, Part::ManagedFields.pointer())
    }
}

/// [`Object::field`], with a null for an absent one.
#[doc(hidden)]
impl std::ops::Index<&str> for Object {
    type Output = Value;

    fn index(&self, name: &str) -> &Value {
        self.field(name).unwrap_or_default()
    }
}
