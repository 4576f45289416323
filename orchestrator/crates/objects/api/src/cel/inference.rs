//! Type variables, such as the type of the items of `[]`, and what their uses reveal about them.
//!
//! The rules are cel-go's. The first use decides a variable, a later use may widen it towards `dyn`,
//! and a variable that nothing decides is `dyn` in the end.

use std::collections::BTreeMap;

use super::Type;
use super::types::Identity;

/// The steps of one operation. Variables that refer to each other can stand for a huge type.
const STEPS_MAX: usize = 1000;
const NEVER_NULL: [&str; 9] =
    ["bool", "bytes", "double", "int", "list", "map", "string", "type", "uint"];

/// The type variables of one expression.
#[derive(Default)]
pub(super) struct Inference {
    count: usize,
    decided: BTreeMap<usize, Type>,
    /// The decisions of the running [`Self::assign`], which count only if it succeeds.
    tentative: BTreeMap<usize, Type>,
    steps: usize,
    /// An operation has exceeded [`STEPS_MAX`], so the types are not to be trusted.
    pub(super) is_exhausted: bool,
}

impl Inference {
    pub(super) fn variable(&mut self) -> Type {
        self.count += 1;
        Type::DYN.with_identity(Identity::Variable(self.count))
    }

    /// Decides variables so that the types of each pair fit each other, if that is possible.
    pub(super) fn assign<'t>(
        &mut self,
        pairs: impl IntoIterator<Item = (&'t Type, &'t Type)>,
    ) -> bool {
        self.steps = 0;
        let fits = pairs.into_iter().all(|(given, expected)| self.fits(given, expected));
        let tentative = std::mem::take(&mut self.tentative);
        if fits {
            self.decided.extend(tentative);
        }
        fits
    }

    /// The type of a literal that has elements of both types.
    pub(super) fn join(&mut self, a: &Type, b: &Type) -> Type {
        if self.assign([(a, b)]) { wider(a, b).clone() } else { Type::DYN }
    }

    /// The type with what is decided so far.
    pub(super) fn current(&mut self, of: &Type) -> Type {
        self.steps = 0;
        self.substitute(of, false)
    }

    /// The type at the end of the check, without variables.
    pub(super) fn settled(&mut self, of: &Type) -> Type {
        self.steps = 0;
        self.substitute(of, true)
    }

    fn substitute(&mut self, of: &Type, is_final: bool) -> Type {
        if !self.step() {
            return Type::DYN;
        }
        match self.decision(of) {
            Some(decided) => self.substitute(&decided, is_final),
            None if is_final && of.variable().is_some() => Type::DYN,
            None => of.map_params(|param| self.substitute(param, is_final)),
        }
    }

    fn fits(&mut self, a: &Type, b: &Type) -> bool {
        if !self.step() || a.is_same(b) {
            return true;
        }
        match (a.variable(), b.variable()) {
            (_, Some(id)) if self.decide(id, b, a) => return true,
            (_, Some(_)) if self.decision(b).is_some() => return false,
            (Some(id), _) => return self.decide(id, a, b),
            (None, Some(_)) => return false,
            (None, None) => {}
        }

        match (a.name, b.name) {
            ("dyn", _) | (_, "dyn") | ("type", "type") => true,
            ("null", other) | (other, "null") => !NEVER_NULL.contains(&other),
            _ => a.has_same_name(b) && a.params.iter().zip(&b.params).all(|(a, b)| self.fits(a, b)),
        }
    }

    /// Makes a variable stand for `given`, as well as for its earlier decision.
    fn decide(&mut self, id: usize, variable: &Type, given: &Type) -> bool {
        let earlier = self.decision(variable);
        let widened = match &earlier {
            Some(earlier) if !self.fits(given, earlier) => return false,
            Some(earlier) => wider(given, earlier),
            None => given,
        };
        if self.occurs(id, widened) {
            return earlier.is_some();
        }
        self.tentative.insert(id, widened.clone());
        true
    }

    fn occurs(&mut self, id: usize, within: &Type) -> bool {
        if !self.step() || within.variable() == Some(id) {
            return true;
        }
        match self.decision(within) {
            Some(decided) => self.occurs(id, &decided),
            None => within.params.iter().any(|param| self.occurs(id, param)),
        }
    }

    fn decision(&self, of: &Type) -> Option<Type> {
        let id = of.variable()?;
        self.tentative.get(&id).or_else(|| self.decided.get(&id)).cloned()
    }

    /// Counts a step, and returns whether to go on.
    fn step(&mut self) -> bool {
        self.steps += 1;
        self.is_exhausted |= self.steps > STEPS_MAX;
        !self.is_exhausted
    }
}

/// The first type if it covers the second, or else the second.
fn wider<'t>(a: &'t Type, b: &'t Type) -> &'t Type {
    if covers(a, b) { a } else { b }
}

fn covers(a: &Type, b: &Type) -> bool {
    let covers_params = || a.params.iter().zip(&b.params).all(|(a, b)| covers(a, b));
    a.name == "dyn" || (a.has_same_name(b) && (a.name == "type" || covers_params()))
}
