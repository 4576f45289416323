//! Static type checking and cost estimation of expressions.
//!
//! The costs are upstream's. A size that the schema does not give counts as zero, where upstream
//! treats it as unbounded: so everything that upstream accepts is accepted, and the run-time limits
//! still apply.

use std::num::Saturating;

use super::authorizer::{AUTHORIZER, RESOURCE_CHECK};
use super::compile::{Comprehension, Macro, Node, undeclared};
use super::object::{OBJECT, PATCH, PATCH_STRINGS};
use super::object_flow::Objects;
use super::{Program, Type, Value, library, overloads, unescape};

type Count = Saturating<u64>;
const ZERO: Count = Saturating(0);
const ONE: Count = Saturating(1);
/// The cost of building a list, and a map.
const LIST: Count = Saturating(10);
const MAP: Count = Saturating(30);
/// The one type of `Object.spec{…}` and of all other paths.
const OBJECT_PART: &str = "Object.*";
const SUM_ON_THE_RIGHT: &str =
    "in Kubernetes, no quantity equals a result of add or sub on the right side; use compareTo";

/// The inferred type, cost and size of an expression.
#[derive(Debug, Clone)]
struct Estimate {
    of: Type,
    cost: Count,
    /// The most items or bytes.
    size: Count,
    /// The value is part of a variable, so the size bounds in its type apply.
    in_schema: bool,
    objects: Objects,
}

impl Estimate {
    fn computed(of: Type, cost: Count, size: Count) -> Self {
        Self { of, cost, size, in_schema: false, objects: Objects::default() }
    }

    fn holding(self, objects: Objects) -> Self {
        Self { objects, ..self }
    }

    /// The estimate for a field, key or item of this value.
    fn part(&self, of: &Type, cost: Count) -> Self {
        let size = if self.in_schema { Saturating(of.size_max) } else { ZERO };
        Self { in_schema: self.in_schema, ..Self::computed(of.clone(), cost, size) }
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
            let estimate = Estimate::computed(of.clone(), ONE, Saturating(of.size_max));
            (name, Estimate { in_schema: true, ..estimate })
        });
        let mut scope = Scope { variables: scope.collect(), allows_mixed_literals: false };
        let estimate = stacker::grow(16 << 20, || scope.node(root));
        estimate
            .and_then(|estimate| match estimate.objects.mismatch {
                Some(why) => Err(why.to_string()),
                None => Ok((estimate.of, estimate.cost.0)),
            })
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
                select(&of, name, true)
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
                ("_==_" | "_!=_", [left, sum @ Node::Call { name: function, .. }])
                    if matches!(function.as_str(), "add" | "sub") =>
                {
                    let operands = [self.node(left)?, self.node(sum)?];
                    if operands[0].of.name == "kubernetes.Quantity" {
                        return Err(SUM_ON_THE_RIGHT.into());
                    }
                    call(name, false, &operands)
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
                let of = Type::generic("list", vec![each.of]);
                Ok(Estimate::computed(of, each.cost + LIST, each.size).holding(each.objects))
            }
            Node::Map(entries) => {
                let keys = self.elements(entries.iter().map(|(key, ..)| (key, false)))?;
                let values =
                    self.elements(entries.iter().map(|(_, value, optional)| (value, *optional)))?;
                let of = Type::generic("map", vec![keys.of, values.of]);
                let cost = keys.cost + values.cost + MAP;
                Ok(Estimate::computed(of, cost, keys.size).holding(values.objects))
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
            None if name == "authorizer" => {
                Ok(Estimate::computed(Type::plain(AUTHORIZER), ONE, ZERO))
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
        let mut objects =
            if of == PATCH { Objects::default() } else { Objects::literal(type_name) };
        for (name, value, optional) in fields {
            let Node::Literal(Value::String(name)) = name else {
                unreachable!("a field's name is a string")
            };
            let expected = select(&object, name, *optional)?.of;
            let Estimate { of: given, cost, objects: inner, .. } = self.node(value)?;
            if expected.unify(&given).is_none() {
                return Err(format!(
                    "expected type of field '{name}' is '{expected}' but provided type is '{given}'"
                ));
            }
            object.cost += cost;
            if of == PATCH {
                objects = objects.union(&inner.in_patch());
            } else {
                objects.add_field(name, given.content(), inner);
            }
        }
        Ok(object.holding(objects))
    }

    /// `text.format(values)`. The clauses are checked if both are literals.
    fn format(&mut self, text: &'a Node, values: &'a Node) -> Checked {
        let outer = std::mem::replace(&mut self.allows_mixed_literals, true);
        let values = match (text, values) {
            (Node::Literal(Value::String(text)), Node::List(items)) => {
                let mut cost = LIST;
                let mut types = Vec::new();
                let mut objects = Objects::default();
                for (item, _) in items {
                    let item = self.node(item)?;
                    cost += item.cost;
                    types.push(item.of.name);
                    objects = objects.union(&item.objects);
                }
                library::format::check(text, &types)?;
                Estimate::computed(Type::DYN, cost, ZERO).holding(objects.in_collection())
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
            let of = match all.of.unify(of) {
                _ if all.size == ZERO => of.clone(),
                Some(common) if !all.of.differs_by_dyn(of) => common,
                _ if self.allows_mixed_literals => Type::DYN,
                _ => {
                    return Err(format!(
                        "expected type '{}' but found '{of}' in a literal",
                        all.of
                    ));
                }
            };
            let objects = one.objects.in_collection().union(&all.objects);
            all = Estimate::computed(of, all.cost + one.cost, all.size + ONE).holding(objects);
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
        if !once {
            range.objects.read_as_map(false)?;
        }

        let in_item = if once { range.objects.clone() } else { range.objects.part() };
        let item = range.part(&value, ONE).holding(in_item);
        let has_key = names.len() == 2 || range.of.name == "map";
        let first = if has_key { range.part(&key, ONE) } else { item.clone() };
        let outer = self.variables.len();
        self.variables.extend(names.iter().map(String::as_str).zip([first, item]));
        let filter = filter.as_ref().map(|filter| self.node(filter)).transpose()?;
        let body = self.node(body)?;
        self.variables.truncate(outer);
        filter.as_ref().map(boolean).transpose()?;

        let objects = match kind {
            Macro::All | Macro::Exists | Macro::ExistsOne => Objects::default(),
            Macro::List | Macro::Map => body.objects.clone().in_collection(),
            Macro::SortBy => range.objects,
            Macro::MapEntry | Macro::OptMap | Macro::OptFlatMap => body.objects.clone(),
        };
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
        Ok(Estimate::computed(of.uncertain(), range.cost + steps * step + ONE, size)
            .holding(objects))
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
    let gives_optional = optional || from.of.name == "optional_type";
    if owner.is_certain_dyn {
        from.objects.read_as_map(gives_optional)?;
    }

    let [string, resource_check] = ["string", RESOURCE_CHECK].map(Type::plain);
    let any = Type::certain_dyn();
    let field = match (&owner.fields, owner.name) {
        (Some(fields), _) => {
            let field = fields.get(name).or_else(|| fields.get(&unescape(name)));
            field.ok_or_else(|| format!("undefined field '{name}'"))?
        }
        (_, "map") => &owner.params[1],
        (_, PATCH) if PATCH_STRINGS.contains(&name) => &string,
        (_, PATCH) if name != "value" => return Err(format!("undefined field '{name}'")),
        (_, OBJECT | OBJECT_PART | PATCH) => &any,
        (_, AUTHORIZER) if name == "requestResource" => &resource_check,
        (_, "dyn") => owner,
        _ => return Err(format!("type '{owner}' does not support field selection")),
    };

    let selected = if gives_optional {
        Estimate::computed(field.clone().optional(), from.cost + Saturating(optional.into()), ZERO)
    } else {
        from.part(field, from.cost + Saturating((owner.name != "dyn").into()))
    };
    // Only the `value` of a patch holds objects.
    let is_patch_string = owner.may_be(PATCH) && PATCH_STRINGS.contains(&name);
    Ok(if is_patch_string { selected } else { selected.holding(from.objects.part()) })
}

fn call(name: &str, method: bool, args: &[Estimate]) -> Checked {
    let cost = args.iter().fold(ZERO, |sum, arg| sum + arg.cost);
    let types: Vec<&Type> = args.iter().map(|arg| &arg.of).collect();
    let mut of = overloads::resolve(name, method, &types)?;
    // Overloads with different results all fit, for upstream too.
    let is_arithmetic = ["_+_", "_-_", "_*_", "_/_", "_%_", "-_"].contains(&name);
    if is_arithmetic && types.iter().all(|arg| arg.is_certain_dyn) {
        of = Type::certain_dyn();
    }

    let result = match (name, args) {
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
    };
    let objects: Vec<&Objects> = args.iter().map(|arg| &arg.objects).collect();
    Ok(result.holding(Objects::of_call(name, &objects)?))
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
