//! What evaluation costs upstream, by cel-go's cost tracker and the prices of Kubernetes' libraries.
//!
//! This cost decides which expressions upstream stops. It bounds neither time nor memory, since
//! much is free or priced afterwards; for that, `eval.rs` also counts work.

use super::compile::{Macro, Node};
use super::value::as_optional;
use super::{Type, Value, library};

/// The cost of building a list or a map that is not constant, and any object.
pub(super) const LIST: usize = 10;
pub(super) const MAP: usize = 30;
const OBJECT: usize = 40;
/// Two authorization checks fit into the limit of one expression.
pub(super) const CHECK: usize = 350_000;

/// The conversion of a constant is a constant.
const CONVERSIONS: [&str; 10] =
    ["bool", "bytes", "double", "duration", "dyn", "int", "string", "timestamp", "type", "uint"];
pub(super) const LOOKUPS: [&str; 3] = ["_[_]", "_[?_]", "_?._"];
/// The functions whose price takes a walk through their whole receiver.
pub(super) const TRAVERSALS: [&str; 7] =
    ["isSorted", "sum", "min", "max", "indexOf", "lastIndexOf", "includes"];

/// Whether a node is constant if its operands are. Upstream computes those when it compiles.
pub(super) fn may_be_constant(node: &Node) -> bool {
    match node {
        Node::Literal(_) | Node::List(_) | Node::Map(_) => true,
        Node::Call { name, .. } => CONVERSIONS.contains(&name.as_str()),
        _ => false,
    }
}

/// A path such as `a`, `a.b[c]` or `f().b` costs one beyond its lookups, unless it starts at `?:`.
pub(super) fn of_path(mut node: &Node) -> usize {
    let mut cost = 0;
    loop {
        node = match node {
            Node::Variable(_) => return 1,
            Node::Select(of, _) => &**of,
            Node::Call { name, args, .. } if LOOKUPS.contains(&name.as_str()) => &args[0],
            Node::Call { name, .. } if name == "_?_:_" => return 0,
            _ => return cost,
        };
        cost = 1;
    }
}

/// The cost of asking whether a macro goes on to another item.
pub(super) fn of_loop_condition(kind: Macro) -> usize {
    match kind {
        Macro::All => 2,
        Macro::Exists => 3,
        _ => 0,
    }
}

/// The cost of adding the value of a macro's body, or its error, to the result.
pub(super) fn of_loop_step(kind: Macro, body: Option<&Value>, is_constant: bool) -> usize {
    match kind {
        Macro::All | Macro::Exists | Macro::OptMap => 1,
        Macro::ExistsOne if matches!(body, Some(Value::Bool(true))) => 2,
        Macro::ExistsOne | Macro::OptFlatMap => 0,
        Macro::List | Macro::SortBy if !is_constant => 2 + LIST,
        Macro::List | Macro::SortBy | Macro::MapEntry => 2,
        Macro::Map => 3,
    }
}

/// The cost of a macro beyond its range and its items.
pub(super) fn of_macro(kind: Macro) -> usize {
    match kind {
        Macro::ExistsOne | Macro::OptMap | Macro::OptFlatMap => 2,
        _ => 1,
    }
}

/// Whether the types of a call's arguments leave only one overload. Some prices belong to an
/// overload, and do not apply if that is chosen at run time.
pub(super) fn has_one_overload(name: &str, args: &[&Type]) -> bool {
    match (name, args) {
        ("sort", [list]) => list.params.iter().any(|item| item.name != "dyn"),
        ("@in" | "containsIP" | "containsCIDR", [_, last]) => last.name != "dyn",
        _ => args.iter().any(|arg| arg.name != "dyn"),
    }
}

/// A call that has been evaluated. An argument or a result that is an error is null here.
pub(super) struct Call<'a> {
    pub(super) name: &'a str,
    pub(super) args: &'a [Value],
    pub(super) result: &'a Value,
    pub(super) has_one_overload: bool,
    pub(super) ends_with_constant: bool,
}

impl Call<'_> {
    /// The cost without that of the arguments.
    pub(super) fn cost(&self) -> usize {
        if self.ends_with_constant && CONVERSIONS.contains(&self.name) {
            return 0;
        }
        self.by_overload().unwrap_or_else(|| self.by_name())
    }

    fn by_overload(&self) -> Option<usize> {
        use Value::{Bool, Bytes, Float, Int, List, String, UInt};
        let fits_set =
            |item: &Value| matches!(item, Bool(_) | Int(_) | UInt(_) | Float(_) | String(_));
        Some(match (self.name, self.args) {
            _ if !self.has_one_overload => return None,
            ("@in", [_, List(items)]) if self.ends_with_constant && items.iter().all(fits_set) => 0,
            ("@in", [_, List(items)]) => items.len(),
            ("_+_", [a, b]) if is_text(a) || is_text(b) => scan(size(a) + size(b)),
            ("_<_" | "_<=_" | "_>_" | "_>=_", [a, b]) if is_text(a) || is_text(b) => {
                comparison(a, b)
            }
            ("bytes", [text @ String(_)]) | ("string", [text @ Bytes(_)]) => scan(size(text)),
            ("sort", [List(items)]) => of_sorting(items.len(), items.first()),
            ("containsIP" | "containsCIDR", [_, text @ String(_)]) => {
                self.by_name() + scan(size(text))
            }
            _ => return None,
        })
    }

    fn by_name(&self) -> usize {
        match (self.name, self.args) {
            ("_==_", [a @ Value::Opaque(_), _]) if as_optional(a).is_none() => 1,
            ("_==_" | "_!=_", [a, b]) => comparison(a, b),
            ("@object", _) if self.ends_with_constant => OBJECT,
            // Its fields have been paid for as a map.
            ("@object", _) => OBJECT - MAP,

            ("startsWith" | "endsWith", [_, text])
            | ("lowerAscii" | "upperAscii" | "substring" | "trim" | "format", [text, ..])
            | ("strings.quote" | "jsonpatch.escapeKey" | "url", [text])
            | ("quantity" | "isQuantity" | "semver" | "isSemver", [text, ..])
            | ("ip" | "isIP" | "cidr" | "isCIDR", [text @ Value::String(_)]) => scan(size(text)),
            ("replace" | "split" | "ip.isCanonical", [text, ..]) => scan(2 * size(text)),
            ("join", _) => scan(2 * size(self.result)),
            ("contains", [text, part]) => scan(size(text)) * scan(size(part)),
            ("matches" | "find" | "findAll", [text, pattern, ..]) => of_match(text, size(pattern)),
            ("validate", [format, text]) => {
                library::named_format::pattern_size(format).map_or(1, |size| of_match(text, size))
            }

            (name, [receiver, ..]) if TRAVERSALS.contains(&name) => traversal(receiver),
            ("slice" | "reverse" | "lists.range", _) => new_list(size(self.result)),
            ("flatten", [list, Value::Int(depth)]) => {
                new_list(size(list).saturating_mul(usize::try_from(*depth).unwrap_or(1)))
            }
            ("flatten", [list]) => new_list(size(list)),
            ("distinct", [Value::List(items)]) => of_sorting(items.len(), items.first()),
            ("sets.contains" | "sets.intersects", [a, b]) => 1 + size(a) * size(b),
            ("sets.equivalent", [a, b]) => 1 + 2 * size(a) * size(b),

            ("containsIP", [range, _]) => scan(2 * size(range)),
            ("containsCIDR", [range, _]) => scan(2 * size(range)) + scan(size(range)) + 1,
            ("check", _) => CHECK,
            ("fieldSelector" | "labelSelector", [_, text]) => {
                LIST + scan(size(text)) + size(text).div_ceil(2) * (LIST + OBJECT)
            }
            _ => 1,
        }
    }
}

pub(super) fn of_match(text: &Value, pattern_size: usize) -> usize {
    scan(size(text) + 1) * pattern_size.div_ceil(4)
}

/// Every key is taken to be compared with every key.
pub(super) fn of_sorting(count: usize, first_key: Option<&Value>) -> usize {
    let tenths = if first_key.is_some_and(is_text) { 21 } else { 20 };
    new_list(count * count * tenths / 10)
}

fn new_list(cost_of_items: usize) -> usize {
    cost_of_items.saturating_add(1 + LIST)
}

fn scan(size: usize) -> usize {
    size.div_ceil(10)
}

fn is_text(value: &Value) -> bool {
    matches!(value, Value::String(_) | Value::Bytes(_))
}

/// The cost of reading the smaller value. A longer string is not read to its end here either.
fn comparison(a: &Value, b: &Value) -> usize {
    match (content(a), content(b)) {
        (Value::String(a), Value::String(b)) => scan(a.chars().zip(b.chars()).count()),
        (Value::String(text), other) | (other, Value::String(text)) => {
            scan(text.chars().take(size(other)).count())
        }
        (a, b) => scan(size(a).min(size(b))),
    }
}

fn content(value: &Value) -> &Value {
    as_optional(value).flatten().map_or(value, content)
}

fn size(value: &Value) -> usize {
    let ask = |method: &str| match library::call(method, true, std::slice::from_ref(value)) {
        Ok(Value::Int(number)) => usize::try_from(number).unwrap_or(0),
        _ => 0,
    };
    match value {
        Value::String(text) => text.chars().count(),
        Value::Bytes(bytes) => bytes.len(),
        Value::List(items) => items.len(),
        Value::Map(fields) => fields.map.len(),
        Value::Opaque(opaque) => match opaque.runtime_type_name() {
            "net.CIDR" => ask("prefixLength").div_ceil(8),
            "net.IP" if ask("family") == 4 => 4,
            "net.IP" => 16,
            _ => 1,
        },
        _ => 1,
    }
}

pub(super) fn traversal(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len() / 10,
        Value::Bytes(bytes) => bytes.len() / 10,
        Value::List(items) => items.iter().map(traversal).sum(),
        Value::Map(fields) => {
            fields.map.iter().map(|(key, one)| traversal(&key.into()) + traversal(one)).sum()
        }
        _ => 1,
    }
}
