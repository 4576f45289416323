//! The signatures of operators and functions.
//!
//! A line of `overloads.txt` has names (a method's begins with a dot), the types of the arguments and
//! of the result, and what `T` stands for in turn. `A` and `B` are type parameters. A function that
//! is not listed is not upstream's: a new expression cannot call it, and a stored one still does.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::Type;
use super::compile::undeclared;

/// By name: the result and the arguments of each overload.
type Overloads = BTreeMap<&'static str, Vec<(Type, Vec<Type>)>>;
type Bindings = BTreeMap<&'static str, Type>;

static OVERLOADS: LazyLock<Overloads> = LazyLock::new(|| {
    let mut all = Overloads::new();
    for line in include_str!("overloads.txt").lines() {
        let columns: Vec<&str> = line.split(" ; ").collect();
        for instance in columns.get(2).unwrap_or(&"dyn").split(' ') {
            let mut types: Vec<_> =
                columns[1].split(' ').map(|param| parse(param, instance)).collect();
            let result = types.pop().expect("a split has a part");
            for name in columns[0].split(' ') {
                all.entry(name).or_default().push((result.clone(), types.clone()));
            }
        }
    }
    all
});

fn parse(text: &'static str, instance: &'static str) -> Type {
    match text.strip_suffix(')').and_then(|open| open.split_once('(')) {
        None if text == "T" => parse(instance, instance),
        None => Type::plain(text),
        Some((name, params)) => {
            let params = params.splitn(if name == "map" { 2 } else { 1 }, ',');
            Type::generic(name, params.map(|param| parse(param, instance)).collect())
        }
    }
}

/// The type of a call. The receiver of a method is its first argument.
pub(super) fn resolve(name: &str, method: bool, args: &[&Type]) -> Result<Type, String> {
    let [as_function, as_method] =
        [OVERLOADS.get(name), OVERLOADS.get(format!(".{name}").as_str())];
    if as_function.is_none() && as_method.is_none() {
        return Err(undeclared(name));
    }

    let overloads = if method { as_method } else { as_function };
    let results = overloads.into_iter().flatten().filter_map(|(result, expected)| {
        let mut bound = Bindings::new();
        let fits = expected.len() == args.len()
            && expected.iter().zip(args).all(|(one, arg)| bind(one, arg, &mut bound));
        fits.then(|| substitute(result, &bound))
    });

    // As upstream, several generic overloads give `dyn`, as for `[?key]` of a `dyn`.
    let common = |one: Type, other: Type| {
        if one.name == other.name && one.params.is_empty() { one } else { Type::DYN }
    };
    results.reduce(common).ok_or_else(|| {
        let mut args: Vec<String> = args.iter().map(ToString::to_string).collect();
        let receiver = if method { args.remove(0) + "." } else { String::new() };
        format!(
            "found no matching overload for '{name}' applied to '{receiver}({})'",
            args.join(", ")
        )
    })
}

fn bind(expected: &Type, given: &Type, bound: &mut Bindings) -> bool {
    if matches!(expected.name, "A" | "B") {
        let general = bound.get(expected.name).unwrap_or(given).unify(given);
        return general.map(|general| bound.insert(expected.name, general)).is_some();
    }
    if expected.name == given.name {
        return expected.params.iter().zip(&given.params).all(|(one, arg)| bind(one, arg, bound));
    }
    // Nothing checks the order of the authorizer's calls at run time, so `dyn(…)` must not hide it.
    if expected.is_of_authorizer() {
        return given.is_unknown();
    }
    expected.unify(given).is_some()
        && expected.params.iter().all(|param| bind(param, &Type::DYN, bound))
}

fn substitute(result: &Type, bound: &Bindings) -> Type {
    bound.get(result.name).cloned().unwrap_or_else(|| {
        Type::generic(
            result.name,
            result.params.iter().map(|param| substitute(param, bound)).collect(),
        )
    })
}
