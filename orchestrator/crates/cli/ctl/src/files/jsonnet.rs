//! The flags of the `jsonnet` program.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use object_files::jsonnet::{Argument, Options};

use super::watchdog::Limits;

/// What `.jsonnet` files are evaluated with.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct Jsonnet {
    /// A folder to import from. The last one is searched first, those of $JSONNET_PATH after them
    #[arg(short = 'J', long, value_name = "DIR", help_heading = "Jsonnet")]
    jpath: Vec<PathBuf>,
    /// A string for std.extVar(NAME) [default: the environment's NAME]
    #[arg(short = 'V', long, value_name = "NAME[=TEXT]", help_heading = "Jsonnet")]
    ext_str: Vec<String>,
    /// An expression for std.extVar(NAME)
    #[arg(long, value_name = "NAME[=CODE]", help_heading = "Jsonnet")]
    ext_code: Vec<String>,
    /// A string argument for a file that is a function [default: the environment's NAME]
    #[arg(long, value_name = "NAME[=TEXT]", help_heading = "Jsonnet")]
    tla_str: Vec<String>,
    /// An expression as an argument; "NAME=importstr 'FILE'" passes a file
    #[arg(long, value_name = "NAME[=CODE]", help_heading = "Jsonnet")]
    tla_code: Vec<String>,
    /// Let an evaluation take more than 30 s of CPU and 1 GiB of memory
    #[arg(long, help_heading = "Jsonnet")]
    no_jsonnet_limits: bool,
}

impl Jsonnet {
    pub(super) fn limits(&self) -> Limits {
        if self.no_jsonnet_limits { Limits::NONE } else { Limits::DEFAULT }
    }

    pub(super) fn options(&self) -> Result<Options> {
        let mut library_paths = Vec::from_iter(self.jpath.iter().rev().cloned());
        if let Some(list) = std::env::var_os("JSONNET_PATH").filter(|list| !list.is_empty()) {
            library_paths.extend(std::env::split_paths(&list));
        }
        Ok(Options {
            library_paths,
            external: arguments(&self.ext_str, &self.ext_code)?,
            top_level: arguments(&self.tla_str, &self.tla_code)?,
            confined_to: None,
            redacts_errors: false,
        })
    }
}

fn arguments(texts: &[String], codes: &[String]) -> Result<BTreeMap<String, Argument>> {
    let texts = texts.iter().map(|flag| argument(flag, Argument::Text));
    texts.chain(codes.iter().map(|flag| argument(flag, Argument::Code))).collect()
}

fn argument(flag: &str, of: fn(String) -> Argument) -> Result<(String, Argument)> {
    if let Some((name, value)) = flag.split_once('=') {
        return Ok((name.to_owned(), of(value.to_owned())));
    }
    let value = std::env::var(flag).with_context(|| format!("no value for {flag:?}"))?;
    Ok((flag.to_owned(), of(value)))
}
