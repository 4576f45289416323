//! The functions of CEL and Kubernetes that need nothing but their arguments.
//!
//! Each module takes the calls for which the `cel` and `kube-cel` crates differ from cel-go and
//! `k8s.io/apiserver/pkg/cel/library`. All other calls go to those crates.

mod cidr;
mod conversion;
mod decimal;
pub(super) mod format;
pub(super) mod lists;
pub(super) mod named_format;
mod pdqsort;
pub(super) mod quantity;
mod semver;
mod strings;
mod time;
pub(super) mod url;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;

use kube_cel::KubeCelExt as _;
use kube_cel::cel::common::ast::{CallExpr, Expr};
use kube_cel::cel::{Context, ExecutionError, IdedExpr};

use super::{Error, Outcome, Value, authorizer};

static CRATES: LazyLock<Context<'static>> = LazyLock::new(|| Context::default().with_all());
const UNKNOWN_TO_CRATES: [&str; 6] =
    ["bool", "dyn", "includes", "optional.unwrap", "type", "unwrapOpt"];

/// The result of a call, or `None` if the module has no overload for it.
type Called = Outcome<Option<Value>>;
type Module = fn(&str, &[Value]) -> Called;

const MODULES: [Module; 9] = [
    strings::call,
    conversion::call,
    time::call,
    lists::call,
    quantity::call,
    url::call,
    cidr::call,
    semver::call,
    named_format::call,
];

/// Calls a function or an operator. The receiver of a method is its first argument.
pub(super) fn call(name: &str, method: bool, args: &[Value]) -> Outcome {
    let own = MODULES.iter().find_map(|module| module(name, args).transpose());
    own.unwrap_or_else(|| call_crates(name, method, args))
}

/// Whether there is such a function or operator.
pub(super) fn exists(name: &str) -> bool {
    if !name.starts_with(char::is_alphabetic)
        && name.contains(|letter: char| !letter.is_alphanumeric() && letter != '_')
    {
        return true;
    }
    // The crates reveal whether a function exists only when it is called.
    let unknown = || {
        matches!(
            invoke(name, false, &[const { Value::Null }; 4]),
            Err(ExecutionError::UndeclaredReference(_))
        )
    };
    UNKNOWN_TO_CRATES.contains(&name) || authorizer::FUNCTIONS.contains(&name) || !unknown()
}

fn failed(why: impl Into<String>) -> Error {
    Error::Failed(why.into())
}

fn overflow() -> Error {
    failed("integer overflow")
}

fn call_crates(name: &str, method: bool, args: &[Value]) -> Outcome {
    invoke(name, method, args).map_err(|error| match error {
        ExecutionError::FunctionError { message, .. } => failed(message),
        ExecutionError::DivisionByZero(_) => failed("division by zero"),
        ExecutionError::RemainderByZero(_) => failed("modulus by zero"),
        ExecutionError::Overflow(..) => overflow(),
        _ => Error::Overload,
    })
}

fn invoke(name: &str, method: bool, args: &[Value]) -> Result<Value, ExecutionError> {
    let mut scope = CRATES.new_inner_scope();
    let mut names = args.iter().enumerate().map(|(nth, arg)| {
        scope.add_variable_from_value(nth.to_string(), arg);
        IdedExpr { id: 0, expr: Expr::Ident(nth.to_string()) }
    });
    let target = if method { names.next().map(Box::new) } else { None };
    let call = CallExpr { func_name: name.to_owned(), target, args: names.collect() };
    // Some functions panic on too few arguments, which no type checker has ruled out.
    let call = AssertUnwindSafe(|| scope.resolve(&IdedExpr { id: 0, expr: Expr::Call(call) }));
    catch_unwind(call).unwrap_or(Err(ExecutionError::NoSuchOverload))
}
