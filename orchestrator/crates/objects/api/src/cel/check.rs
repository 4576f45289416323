//! Static type checking and cost estimation of expressions.
//!
//! The costs are upstream's. A size that the schema does not give counts as zero, where upstream
//! treats it as unbounded: so everything that upstream accepts is accepted, and the run-time limits
//! still apply.

use std::num::Saturating;

use super::compile::{Comprehension, Macro, Node, undeclared};
use super::object::{OBJECT, PATCH, PATCH_STRINGS};
use super::{Program, Type, Value, library, overloads, unescape};

type Count = Saturating<u64>;
const ZERO: Count = Saturating(0);
const ONE: Count = Saturating(1);
/// The cost of building a list, and a map.
const LIST: Count = Saturating(10);
const MAP: Count = Saturating(30);
/// The one type of `Object.spec{…}` and of all other paths.
const OBJECT_PART: &str = "Object.*";

/// The inferred type, cost and size of an expression.
#[derive(Debug, Clone)]
struct Estimate {
    of: Type,
    cost: Count,
    /// The most items or bytes.
    size: Count,
    /// The value is part of a variable, so the size bounds in its type apply.
    in_schema: bool,
}

impl Estimate {
    fn computed(of: Type, cost: Count, size: Count) -> Self {
        Self { of, cost, size, in_schema: false }
    }

    /// The estimate for a field, key or item of this value.
    fn part(&self, of: &Type, cost: Count) -> Self {
        let size = if self.in_schema { Saturating(of.size_max) } else { ZERO };
        Self { of: of.clone(), cost, size, in_schema: self.in_schema }
    }
}

type Checked<T = Estimate> = Result<T, String>;

impl Program {
    /// Whether [`Self::check`] should precede evaluation: the sum of an empty list depends on the
    /// list's type. A stored expression runs even if that check fails.
    pub(crate) fn needs_types(&self) -> bool {
        self.text.contains("sum")
    }

    /// Returns the type and worst-case cost, or the compile error. Unlisted variables are `dyn`.
    pub(crate) fn check(&self, variables: &[(&str, &Type)]) -> Checked<(Type, u64)> {
        let root = self.root.as_ref().map_err(String::clone)?;
        let scope = variables.iter().map(|&(name, of)| {
            (
                name,
                Estimate {
                    of: of.clone(),
                    cost: ONE,
                    size: Saturating(of.size_max),
                    in_schema: true,
                },
            )
        });
        let mut scope = Scope { variables: scope.collect(), allows_mixed_literals: false };
        let estimate = stacker::grow(16 << 20, || scope.node(root));
        estimate
            .map(|estimate| (estimate.of, estimate.cost.0))
            .map_err(|why| format!("compilation failed: {why}"))
    }
}

struct Scope<'a> {
    /// The innermost is last.
    variables: Vec<(&'a str, Estimate)>,
    /// As upstream, only within a call of `format`.
    allows_mixed_literals: bool,
}

impl<'a> Scope<'a> {
    fn node(&mut self, node: &'a Node) -> Checked {
        match node {
            Node::Literal(value) => Ok(literal(value)),
            Node::Variable(name) => self.variable(name),
            Node::Select(of, name) => select(&self.node(of)?, name, false),
            Node::Has(of, name) => {
                let of = self.node(of)?;
                select(&of, name, false)
                    .map(|_| Estimate::computed(Type::plain("bool"), of.cost, ONE))
            }
            Node::Matches(text, pattern) => {
                call("matches", true, &[self.node(text)?, literal(&Value::String(pattern.clone()))])
            }
            Node::Sum(list, zero) => {
                let sum = call("sum", true, &[self.node(list)?])?;
                zero.get_or_init(|| library::lists::zero(sum.of.name));
                Ok(sum)
            }
            Node::Call { name, method, args } => match (name.as_str(), args.as_slice()) {
                ("_?._", [of, Node::Literal(Value::String(name))]) => {
                    select(&self.node(of)?, name, true)
                }
                ("duration" | "timestamp", [Node::Literal(text @ Value::String(_))])
                    if library::call(name, false, std::slice::from_ref(text)).is_err() =>
                {
                    Err(format!("invalid {name} argument"))
                }
                ("format", [text, values]) if *method => self.format(text, values),
                ("@object", [Node::Literal(Value::String(type_name)), Node::Map(fields)]) => {
                    self.object(type_name, fields)
                }
                _ => call(
                    name,
                    *method,
                    &args.iter().map(|arg| self.node(arg)).collect::<Checked<Vec<_>>>()?,
                ),
            },
            Node::List(items) => {
                let each = self.elements(items.iter().map(|(item, optional)| (item, *optional)))?;
                Ok(Estimate::computed(
                    Type::generic("list", vec![each.of]),
                    each.cost + LIST,
                    each.size,
                ))
            }
            Node::Map(entries) => {
                let keys = self.elements(entries.iter().map(|(key, ..)| (key, false)))?;
                let values =
                    self.elements(entries.iter().map(|(_, value, optional)| (value, *optional)))?;
                let of = Type::generic("map", vec![keys.of, values.of]);
                Ok(Estimate::computed(of, keys.cost + values.cost + MAP, keys.size))
            }
            Node::Comprehension(comprehension) => self.comprehension(comprehension),
        }
    }

    fn variable(&self, name: &str) -> Checked {
        match self.variables.iter().rfind(|(one, _)| *one == name) {
            Some((_, estimate)) => Ok(estimate.clone()),
            // As upstream, the types of mutations are not values.
            None if matches!(name, OBJECT | PATCH) => {
                Err(format!("reference to undefined type: {name}"))
            }
            None => Ok(Estimate::computed(Type::DYN, ONE, ZERO)),
        }
    }

    /// `JSONPatch{…}`, or `Object{…}` with any path after `Object`.
    fn object(&mut self, type_name: &str, fields: &'a [(Node, Node, bool)]) -> Checked {
        let of = match type_name.split_once('.') {
            None if type_name == PATCH => PATCH,
            None if type_name == OBJECT => OBJECT,
            Some((OBJECT, _)) => OBJECT_PART,
            _ => return Err(undeclared(type_name)),
        };

        let mut object = Estimate::computed(Type::plain(of), MAP, ZERO);
        for (name, value, optional) in fields {
            let Node::Literal(Value::String(name)) = name else {
                unreachable!("a field's name is a string")
            };
            let expected = select(&object, name, *optional)?.of;
            let Estimate { of: given, cost, .. } = self.node(value)?;
            if expected.unify(&given).is_none() {
                return Err(format!(
                    "expected type of field '{name}' is '{expected}' but provided type is '{given}'"
                ));
            }
            object.cost += cost;
        }
        Ok(object)
    }

    /// `text.format(values)`. The clauses are checked if both are literals.
    fn format(&mut self, text: &'a Node, values: &'a Node) -> Checked {
        let outer = std::mem::replace(&mut self.allows_mixed_literals, true);
        let values = match (text, values) {
            (Node::Literal(Value::String(text)), Node::List(items)) => {
                let mut cost = LIST;
                let mut types = Vec::new();
                for (item, _) in items {
                    let item = self.node(item)?;
                    cost += item.cost;
                    types.push(item.of.name);
                }
                library::format::check(text, &types)?;
                Estimate::computed(Type::DYN, cost, ZERO)
            }
            _ => self.node(values)?,
        };
        let text = self.node(text)?;
        self.allows_mixed_literals = outer;
        call("format", true, &[text, values])
    }

    /// The common type, the cost and the number of the elements of a literal.
    fn elements(&mut self, nodes: impl Iterator<Item = (&'a Node, bool)>) -> Checked {
        let mut all = Estimate::computed(Type::DYN, ZERO, ZERO);
        for (node, optional) in nodes {
            let one = self.node(node)?;
            let of = if optional { one.of.content() } else { &one.of };
            let of = match all.of.unify(of).filter(|_| !all.of.differs_by_dyn(of)) {
                _ if all.size == ZERO => of.clone(),
                Some(common) => common,
                None if self.allows_mixed_literals => Type::DYN,
                None => {
                    return Err(format!(
                        "expected type '{}' but found '{of}' in a literal",
                        all.of
                    ));
                }
            };
            all = Estimate::computed(of, all.cost + one.cost, all.size + ONE);
        }
        Ok(all)
    }

    fn comprehension(&mut self, comprehension: &'a Comprehension) -> Checked {
        let Comprehension { kind, range, names, filter, body } = comprehension;
        let range = self.node(range)?;
        let once = matches!(kind, Macro::OptMap | Macro::OptFlatMap);
        let (key, value) = match (range.of.name, range.of.params.as_slice(), once) {
            ("list", [item], false) | ("optional_type", [item], true) => {
                (Type::plain("int"), item.clone())
            }
            ("map", [key, value], false) => (key.clone(), value.clone()),
            ("dyn", _, false) if range.of.is_certain_dyn => {
                (Type::certain_dyn(), Type::certain_dyn())
            }
            ("dyn", ..) => (Type::DYN, Type::DYN),
            _ => {
                let why = "cannot be range of a comprehension (must be list, map, or dynamic)";
                return Err(format!("expression of type '{}' {why}", range.of));
            }
        };
        let first = if names.len() == 2 || range.of.name == "map" { &key } else { &value };
        let outer = self.variables.len();
        self.variables.extend(
            names
                .iter()
                .zip([first, &value])
                .map(|(name, of)| (name.as_str(), range.part(of, ONE))),
        );
        let filter = filter.as_ref().map(|filter| self.node(filter)).transpose()?;
        let body = self.node(body)?;
        self.variables.truncate(outer);
        filter.as_ref().map(boolean).transpose()?;
        // `overhead` is the per-item cost of the macro's expansion.
        let (of, overhead) = match kind {
            Macro::All => (boolean(&body)?, 3),
            Macro::Exists => (boolean(&body)?, 4),
            Macro::ExistsOne => (boolean(&body)?, 2),
            Macro::List => (Type::generic("list", vec![body.of]), 12),
            Macro::Map => (Type::generic("map", vec![key, body.of]), 2),
            Macro::SortBy => (range.of, 12),
            Macro::OptMap => (body.of.optional(), 2),
            Macro::MapEntry | Macro::OptFlatMap => (body.of, 2),
        };
        let step = filter.map_or(ZERO, |filter| filter.cost) + body.cost + Saturating(overhead);
        let steps = if once { ONE } else { range.size };
        let size = if of.name == "bool" { ONE } else { steps };
        Ok(Estimate::computed(of.uncertain(), range.cost + steps * step + ONE, size))
    }
}

fn literal(value: &Value) -> Estimate {
    let (name, size) = match value {
        Value::String(text) => ("string", text.chars().count()),
        Value::Bytes(bytes) => ("bytes", bytes.len()),
        Value::Bool(_) => ("bool", 1),
        Value::Int(_) => ("int", 1),
        Value::UInt(_) => ("uint", 1),
        Value::Float(_) => ("double", 1),
        Value::Null => ("null", 1),
        _ => ("type", 0),
    };
    Estimate::computed(Type::plain(name), ZERO, Saturating(size as u64))
}

fn boolean(estimate: &Estimate) -> Checked<Type> {
    let fits = estimate.of.may_be("bool").then_some(Type::plain("bool"));
    fits.ok_or_else(|| format!("expected type 'bool' but found '{}'", estimate.of))
}

fn select(from: &Estimate, name: &str, optional: bool) -> Checked {
    let owner = from.of.content();
    let (string, any) = (Type::plain("string"), Type::certain_dyn());
    let field = match (&owner.fields, owner.name) {
        (Some(fields), _) => {
            let field = fields.get(name).or_else(|| fields.get(&unescape(name)));
            field.ok_or_else(|| format!("undefined field '{name}'"))?
        }
        (_, "map") => &owner.params[1],
        (_, PATCH) if PATCH_STRINGS.contains(&name) => &string,
        (_, PATCH) if name != "value" => return Err(format!("undefined field '{name}'")),
        (_, OBJECT | OBJECT_PART | PATCH) => &any,
        (_, "dyn") => owner,
        _ => return Err(format!("type '{owner}' does not support field selection")),
    };
    Ok(if optional || from.of.name == "optional_type" {
        Estimate::computed(field.clone().optional(), from.cost + Saturating(optional.into()), ZERO)
    } else {
        from.part(field, from.cost + Saturating((owner.name != "dyn").into()))
    })
}

fn call(name: &str, method: bool, args: &[Estimate]) -> Checked {
    let cost = args.iter().fold(ZERO, |sum, arg| sum + arg.cost);
    let types: Vec<&Type> = args.iter().map(|arg| &arg.of).collect();
    let of = overloads::resolve(name, method, &types)?;
    Ok(match (name, args) {
        ("_&&_" | "_||_", [a, b]) => {
            Estimate::computed(boolean(a).and_then(|_| boolean(b))?, cost, ONE)
        }
        ("_?_:_", [test, a, b]) => {
            Estimate::computed(of, test.cost + a.cost.max(b.cost), a.size.max(b.size))
        }
        ("dyn", _) => Estimate::computed(Type::certain_dyn(), cost + ONE, ZERO),
        ("_[_]", [from, _]) if from.of.is_certain_dyn => {
            from.part(&Type::certain_dyn(), cost + ONE)
        }
        ("_[_]", [from, _]) => from.part(&of, cost + ONE),
        _ => {
            let (price, size) = price(name, args);
            let is_scalar =
                ["bool", "int", "uint", "double", "duration", "timestamp"].contains(&of.name);
            Estimate::computed(of, cost + price, if is_scalar { ONE } else { size })
        }
    })
}

/// The cost of a call without its arguments, and the size of its result.
fn price(name: &str, args: &[Estimate]) -> (Count, Count) {
    let scan = |size: Count| Saturating(size.0.div_ceil(10));
    let is_text = |estimate: &Estimate| matches!(estimate.of.name, "string" | "bytes");
    let item = |list: &Estimate| list.of.params.first().map(|item| list.part(item, ZERO));
    let item_bytes = |list: &Estimate| item(list).filter(is_text).map_or(ZERO, |item| item.size);
    match (name, args) {
        ("_==_" | "_!=_", [a, b]) => (scan(a.size.min(b.size)), ZERO),
        ("_<_" | "_<=_" | "_>_" | "_>=_", [a, b]) if is_text(a) => (scan(a.size.min(b.size)), ZERO),
        ("_+_", [a, b]) => (if is_text(a) { scan(a.size + b.size) } else { ONE }, a.size + b.size),
        ("@in", [_, list]) if list.of.name == "list" => (list.size, ZERO),
        ("startsWith" | "endsWith", [_, part]) => (scan(part.size), ZERO),
        ("contains", [text, part]) => (scan(text.size) * scan(part.size), ZERO),
        ("matches" | "find" | "findAll", [text, pattern, ..]) => {
            (scan(text.size + ONE) * Saturating(pattern.size.0.div_ceil(4)), text.size)
        }
        ("isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf", [list, ..])
            if list.of.name == "list" =>
        {
            (list.size * (ONE + scan(item_bytes(list))), ZERO)
        }
        ("lowerAscii" | "upperAscii" | "substring" | "trim", [text, ..]) => {
            (scan(text.size), text.size)
        }
        (
            "indexOf" | "lastIndexOf" | "url" | "cidr" | "ip" | "isIP" | "isCIDR" | "quantity"
            | "isQuantity" | "semver" | "isSemver" | "format",
            [text, ..],
        ) => (scan(text.size), ZERO),
        ("replace", [text, ..]) | ("split", [text, _]) => (scan(text.size + text.size), text.size),
        ("split" | "ip.isCanonical", [text, ..]) => (scan(text.size + text.size), ZERO),
        ("join", [list, ..]) => (scan(list.size * item_bytes(list)), list.size * item_bytes(list)),
        ("validate", [_, text]) => (scan(text.size) * Saturating(32), ZERO),
        ("sets.contains" | "sets.intersects", [a, b]) => (a.size * b.size + ONE, ZERO),
        ("sets.equivalent", [a, b]) => (a.size * b.size * Saturating(2) + ONE, ZERO),
        _ => (ONE, ZERO),
    }
}
