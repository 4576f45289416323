//! `==` whose left operand is a list or a map of the object that a CRD's rule checks.

use std::mem::discriminant;

use super::equality::Answer;
use super::{Evaluator, Outcome, Value, value};

impl Evaluator<'_> {
    /// The first unequal item or field answers, even if it has no answer.
    pub(super) fn compare_custom(&mut self, left: &Value, right: &Value) -> Outcome<Answer> {
        if let (Value::List(a), Value::List(b)) = (left, right)
            && a.len() == b.len()
        {
            let mut answers = a.iter().zip(b.iter()).map(|(a, b)| self.compare_part(a, b));
            return answers.find(|answer| *answer != Ok(Some(true))).unwrap_or(Ok(Some(true)));
        }
        let (a, b) = match (self.marks.as_written(left), self.marks.as_written(right)) {
            (Value::Map(a), Value::Map(b)) if a.map.len() == b.map.len() => (a, b),
            _ => return Ok(Some(false)),
        };

        self.charge(a.map.len())?;
        for (key, written) in value::entries(&a) {
            let answer = if !self.marks.is_unknown(left, &key) {
                match [left, right].map(|of| self.marks.known_entry(of, &key)) {
                    [Some(ours), Some(theirs)] => self.compare_part(ours, theirs)?,
                    [ours, theirs] => Some(ours.is_none() && theirs.is_none()),
                }
            } else if self.marks.is_custom(right) {
                // As upstream, an unknown field that the right object lacks is skipped.
                Some(b.get(&key).map_or(Ok(true), |theirs| self.is_same_json(&written, theirs))?)
            } else {
                None
            };
            if answer != Some(true) {
                return Ok(answer);
            }
        }
        Ok(Some(true))
    }

    /// Compares an item or a field. A list or a map without a type equals no literal.
    pub(super) fn compare_part(&mut self, ours: &Value, theirs: &Value) -> Outcome<Answer> {
        if !self.marks.preserved.contains(ours) {
            return self.compare(ours, theirs);
        }
        Ok(Some(self.is_same_json(ours, theirs)? && self.marks.is_custom(theirs)))
    }

    fn is_same_json(&mut self, a: &Value, b: &Value) -> Outcome<bool> {
        self.charge(1)?;
        match (self.marks.as_written(a), self.marks.as_written(b)) {
            (Value::List(a), Value::List(b)) if a.len() == b.len() => {
                let mut pairs = a.iter().zip(b.iter());
                pairs.try_fold(true, |all, (a, b)| Ok(self.is_same_json(a, b)? && all))
            }
            (Value::Map(a), Value::Map(b)) if a.map.len() == b.map.len() => {
                self.charge(a.map.len())?;
                a.map.iter().try_fold(true, |all, (key, a)| {
                    Ok(b.get(key).map_or(Ok(false), |b| self.is_same_json(a, b))? && all)
                })
            }
            (Value::List(_) | Value::Map(_), _) => Ok(false),
            (a, b) => Ok(discriminant(&a) == discriminant(&b) && self.is_equal(&a, &b)?),
        }
    }
}
