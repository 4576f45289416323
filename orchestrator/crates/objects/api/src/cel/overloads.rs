//! The signatures of operators and functions.
//!
//! A line of `overloads.txt` has names (a method's begins with a dot), the types of the arguments and
//! of the result, and what `T` stands for in turn. `A` and `B` are type parameters. A function that
//! is not listed is not upstream's: a new expression cannot call it, and a stored one still does.
//! The order is upstream's, because the first overload that fits decides a type variable.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::Type;
use super::compile::undeclared;
use super::inference::Inference;

/// By name: the result and the arguments of each overload.
type Overloads = BTreeMap<&'static str, Vec<(Type, Vec<Type>)>>;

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
pub(super) fn resolve(
    inference: &mut Inference,
    name: &str,
    method: bool,
    args: &[&Type],
) -> Result<Type, String> {
    let [as_function, as_method] =
        [OVERLOADS.get(name), OVERLOADS.get(format!(".{name}").as_str())];
    if as_function.is_none() && as_method.is_none() {
        return Err(undeclared(name));
    }

    let overloads = if method { as_method } else { as_function };
    let results = overloads.into_iter().flatten().filter_map(|(result, expected)| {
        let variables = [inference.variable(), inference.variable()];
        let expected = Vec::from_iter(expected.iter().map(|one| instantiate(one, &variables)));
        let fits =
            expected.len() == args.len() && inference.assign(args.iter().copied().zip(&expected));
        fits.then(|| inference.current(&instantiate(result, &variables)))
    });

    let common = |one: Type, other: Type| if one.is_same(&other) { one } else { Type::DYN };
    results.reduce(common).ok_or_else(|| {
        let mut args = Vec::from_iter(args.iter().map(|arg| inference.settled(arg).to_string()));
        let receiver = if method { args.remove(0) + "." } else { String::new() };
        format!(
            "found no matching overload for '{name}' applied to '{receiver}({})'",
            args.join(", ")
        )
    })
}

/// The name of the type that a method returns, if the named type has that method.
pub(super) fn result_of_method(receiver: &str, name: &str) -> Option<&'static str> {
    let overloads = OVERLOADS.get(format!(".{name}").as_str())?;
    overloads.iter().find(|(_, args)| args[0].name == receiver).map(|(result, _)| result.name)
}

/// A type of a signature, with these variables for `A` and `B`.
fn instantiate(of: &Type, variables: &[Type; 2]) -> Type {
    match of.name {
        "A" => variables[0].clone(),
        "B" => variables[1].clone(),
        _ => of.map_params(|param| instantiate(param, variables)),
    }
}
