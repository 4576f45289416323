//! `==`, and the functions that search lists with it.
//!
//! As upstream, the left operand decides: a value of one of Kubernetes' own types has no answer for
//! a right operand of another type. Then `==` fails, `!=` is true, and a search goes on.

use std::collections::BTreeSet;
use std::mem::discriminant;

use kube_cel::cel::objects::Map;

use super::library::quantity;
use super::object::Object;
use super::value::{self, as_optional, downcast};
use super::{Evaluator, Outcome, Value, authorizer};
use crate::schema;

/// `None` if the operands cannot be compared.
type Answer = Option<bool>;

impl Evaluator<'_> {
    pub(super) fn equal(&mut self, a: &Value, b: &Value) -> Outcome<Answer> {
        if matches!(b, Value::Null) { self.compare(b, a) } else { self.compare(a, b) }
    }

    pub(super) fn is_equal(&mut self, a: &Value, b: &Value) -> Outcome<bool> {
        Ok(self.equal(a, b)? == Some(true))
    }

    pub(super) fn contains(&mut self, items: &[Value], one: &Value) -> Outcome<bool> {
        for item in items {
            if self.is_equal(one, item)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// `one in list`. In a CRD's rule, an item without an answer fails a search that finds nothing.
    pub(super) fn is_in(&mut self, one: &Value, list: &Value, items: &[Value]) -> Outcome<Answer> {
        let may_nest = matches!(items.first(), Some(Value::List(_) | Value::Map(_) | Value::Null));
        if !may_nest || !self.marks.is_custom(list) {
            return self.contains(items, one).map(Some);
        }

        let mut has_all_answers = true;
        for item in items {
            match self.equal(item, one)? {
                Some(true) => return Ok(Some(true)),
                answer => has_all_answers &= !self.fails_at(list, item, one, answer),
            }
        }
        Ok(has_all_answers.then_some(false))
    }

    /// The first of these indexes whose item equals `one`. Here the item is the left operand.
    pub(super) fn position<'v>(
        &mut self,
        items: impl Iterator<Item = (usize, &'v Value)>,
        one: &Value,
    ) -> Outcome<Option<usize>> {
        for (nth, item) in items {
            if self.is_equal(item, one)? {
                return Ok(Some(nth));
            }
        }
        Ok(None)
    }

    /// The result of a library's function that searches a list, or `None` for any other call.
    pub(super) fn search(&mut self, name: &str, args: &[Value]) -> Outcome<Option<Value>> {
        let [Value::List(items), rest @ ..] = args else { return Ok(None) };
        let index = |found: Option<usize>| Value::Int(found.map_or(-1, |nth| nth as i64));
        Ok(Some(match (name, rest) {
            ("indexOf", [one]) => index(self.position(items.iter().enumerate(), one)?),
            ("lastIndexOf", [one]) => index(self.position(items.iter().enumerate().rev(), one)?),
            ("sets.contains", [Value::List(other)]) => self.contains_all(items, other)?.into(),
            ("sets.equivalent", [Value::List(other)]) => {
                (self.contains_all(items, other)? && self.contains_all(other, items)?).into()
            }
            ("sets.intersects", [Value::List(other)]) => {
                let mut found = items.iter().map(|item| self.contains(other, item));
                found.find(|found| *found != Ok(false)).unwrap_or(Ok(false))?.into()
            }
            ("distinct", []) => {
                let mut unique = Vec::new();
                for item in items.iter() {
                    if !self.contains(&unique, item)? {
                        unique.push(item.clone());
                    }
                }
                unique.into()
            }
            _ => return Ok(None),
        }))
    }

    fn contains_all(&mut self, items: &[Value], wanted: &[Value]) -> Outcome<bool> {
        wanted.iter().try_fold(true, |all, one| Ok(all && self.contains(items, one)?))
    }

    fn compare(&mut self, a: &Value, b: &Value) -> Outcome<Answer> {
        self.charge(1)?;
        if let (Some(Some(a)), Some(Some(b))) = (as_optional(a), as_optional(b)) {
            return self.compare(a, b);
        }
        if let (Some(a), Some(b)) = (downcast::<Object>(a), downcast::<Object>(b)) {
            if let Some((ours, theirs)) = a.values_of_like_patches(b) {
                self.charge_size(&a.fields)?;
                return self.compare(ours, theirs);
            }
            return self.charge_size(&a.fields).map(|()| Some(a == b));
        }

        match (a, b) {
            (Value::List(_) | Value::Map(_), _) if discriminant(a) != discriminant(b) => {
                return Ok(if self.marks.is_typed(a) { None } else { Some(false) });
            }
            (Value::List(_) | Value::Map(_), _) => return self.compare_collections(a, b),
            (Value::Opaque(ours), _) if !is_comparable(ours.runtime_type_name(), b) => {
                return Ok(None);
            }
            (Value::String(a), Value::String(b)) => self.charge(a.len().min(b.len()) / 10)?,
            (Value::Bytes(a), Value::Bytes(b)) => self.charge(a.len().min(b.len()) / 10)?,
            _ => self.charge(quantity::digit_count(a))?,
        }
        Ok(Some(a == b))
    }

    /// Whether two structs of one definition are semantically equal, as `1Ki` and `1024` are.
    fn is_same_struct(&mut self, definition: &str, a: &Map, b: &Map) -> Outcome<bool> {
        self.charge(a.map.len())?;
        let absent = Value::Null;
        for key in BTreeSet::from_iter(a.map.keys().chain(b.map.keys())) {
            let [ours, theirs] = [a, b].map(|fields| fields.map.get(key).unwrap_or(&absent));
            if self.is_equal(ours, theirs)? {
                continue;
            }

            // Nested structs have just been compared semantically.
            let name = key.to_string();
            let nested = schema::field(definition, &name).and_then(|field| field.shape.reference());
            if nested.is_some() && !ours.is_zero() && !theirs.is_zero() {
                return Ok(false);
            }
            if !schema::semantic_eq_as(
                definition,
                &name,
                &self.export(ours)?,
                &self.export(theirs)?,
            ) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A struct equals no struct of another type. Against a map, the first unequal field answers.
    fn compare_struct(&mut self, definition: &str, a: &Map, right: &Value) -> Outcome<Answer> {
        let Value::Map(b) = right else { return Ok(None) };
        if let Some(other) = self.marks.struct_name(right) {
            return Ok(Some(definition == other && self.is_same_struct(definition, a, b)?));
        }
        if a.map.len() != b.map.len() {
            return Ok(Some(false));
        }

        self.charge(a.map.len())?;
        for (key, ours) in value::entries(a) {
            let Some(theirs) = b.map.get(&key) else { return Ok(Some(false)) };
            let answer = self.compare(&ours, theirs)?;
            if answer != Some(true) {
                return Ok(answer);
            }
        }
        Ok(Some(true))
    }

    /// Whether the unequal part `ours` leaves `whole` without an answer. In a CRD's rule, a
    /// declared list or map does so if it meets a value of another type, even null.
    fn fails_at(&self, whole: &Value, ours: &Value, theirs: &Value, answer: Answer) -> bool {
        let meets_null = matches!((ours, theirs), (Value::List(_) | Value::Map(_), Value::Null));
        (answer.is_none() || meets_null)
            && self.marks.is_custom(whole)
            && !self.marks.preserved.contains(ours)
    }

    fn compare_collections(&mut self, left: &Value, right: &Value) -> Outcome<Answer> {
        if let Value::Map(fields) = left
            && let Some(definition) = self.marks.struct_name(left)
        {
            return self.compare_struct(definition, fields, right);
        }

        let mut has_all_answers = true;
        match (left, right) {
            (Value::List(a), Value::List(b)) if a.len() == b.len() => {
                let unordered = self.unordered_keys(a).is_some();
                for (ours, theirs) in a.iter().zip(b.iter()) {
                    match self.equal(ours, theirs)? {
                        Some(true) => {}
                        _ if unordered && self.contains(b, ours)? => {}
                        answer if !unordered && self.fails_at(left, ours, theirs, answer) => {
                            return Ok(None);
                        }
                        Some(false) => return Ok(Some(false)),
                        None => has_all_answers = false,
                    }
                }
            }
            (Value::Map(a), Value::Map(b)) if a.map.len() == b.map.len() => {
                self.charge(a.map.len())?;
                for (key, ours) in value::entries(a) {
                    let theirs = b.get(&key).or_else(|| self.marks.entry(right, &key));
                    let Some(theirs) = theirs else { return Ok(Some(false)) };
                    match self.equal(&ours, theirs)? {
                        Some(true) => {}
                        answer if self.fails_at(left, &ours, theirs, answer) => return Ok(None),
                        Some(false) => return Ok(Some(false)),
                        None => has_all_answers = false,
                    }
                }
            }
            _ => return Ok(Some(false)),
        }

        // A part without an answer counts as equal in cel-go's collections, except in joined lists.
        if !has_all_answers && self.marks.joined.contains(left) {
            return Ok(None);
        }
        Ok(Some(has_all_answers || !self.marks.is_typed(left)))
    }
}

/// Whether an opaque value of the named type has an answer for this right operand.
fn is_comparable(type_name: &str, right: &Value) -> bool {
    if !type_name.starts_with("kubernetes.") && !type_name.starts_with("net.") {
        return true;
    }
    matches!(right, Value::Opaque(right) if right.runtime_type_name() == type_name)
        && !type_name.starts_with(authorizer::TYPE_PREFIX)
        && !quantity::is_sum(right)
}
