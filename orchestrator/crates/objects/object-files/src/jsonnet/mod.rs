//! Evaluates Jsonnet as the `jsonnet` program does, with our library among the imports.

mod messages;
mod sources;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rsjsonnet_lang::arena::Arena;
use rsjsonnet_lang::interner::InternedStr;
use rsjsonnet_lang::program::{Program, Thunk, Value};

use crate::unpack;
use object_model::Object;
use sources::Sources;

/// The time that callers allow a program. The evaluator itself has no limits.
pub const CPU_SECONDS_MAX: u64 = 30;
/// The memory that callers allow a program.
pub const MEMORY_BYTES_MAX: u64 = 1 << 30;

/// What a program is given.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Searched in this order for an import that is not beside the importing file.
    pub library_paths: Vec<PathBuf>,
    /// What `std.extVar` returns.
    pub external: BTreeMap<String, Argument>,
    /// The arguments of a program that is a function.
    pub top_level: BTreeMap<String, Argument>,
    /// A canonical path. Imports from outside it are refused, also those by a symbolic link.
    pub confined_to: Option<PathBuf>,
    /// Errors give only their place, since the evaluator's messages can quote any value.
    pub redacts_errors: bool,
}

/// The value of an external variable or a top-level argument.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Argument {
    /// A string.
    Text(String),
    /// An expression.
    Code(String),
}

/// The objects that a program yields. Needs [`crate::on_a_large_stack`].
///
/// `will_open` is told of every path before it is tried. An error is `FILE:LINE:COLUMN: MESSAGE`,
/// followed by a line for each of the callers.
pub fn objects(
    file: &Path,
    options: &Options,
    will_open: &mut dyn FnMut(&Path),
) -> Result<Vec<Object>, String> {
    let json = evaluate(file, options, will_open)?;
    let value = serde_json::from_str(&json).map_err(|_| "the output is nested too deeply".into());
    value
        .and_then(|value| unpack::tree("$", value))
        .map_err(|why| format!("{}: {why}", file.display()))
}

fn evaluate(
    file: &Path,
    options: &Options,
    will_open: &mut dyn FnMut(&Path),
) -> Result<String, String> {
    let arena = Arena::new();
    let mut program = Program::new(&arena);
    let mut sources = Sources::new(file, options, will_open);
    for (name, value) in arguments(&mut program, &mut sources, "extvar", &options.external)? {
        program.add_ext_var(name, &value);
    }
    let top_level = arguments(&mut program, &mut sources, "top-level-arg", &options.top_level)?;
    let main = sources.load_main(&mut program)?;
    let mut value = program.eval_value(&main, &mut sources);
    if value.as_ref().is_ok_and(Value::is_function) {
        value = program.eval_call(&main, &[], &top_level, &mut sources);
    }
    let json = value.and_then(|value| program.manifest_json(&value, false));
    json.map_err(|error| sources.explain(&program, &error))
}

fn arguments<'p>(
    program: &mut Program<'p>,
    sources: &mut Sources<'_, 'p>,
    role: &str,
    arguments: &BTreeMap<String, Argument>,
) -> Result<Vec<(InternedStr<'p>, Thunk<'p>)>, String> {
    let mut loaded = Vec::new();
    for (name, argument) in arguments {
        let value = match argument {
            Argument::Text(text) => program.value_to_thunk(&Value::string(text)),
            Argument::Code(code) => {
                let path = format!("<{role}:{name}>");
                sources.load(program, path.as_ref(), code.clone())?
            }
        };
        loaded.push((program.intern_str(name), value));
    }
    Ok(loaded)
}
