//! `config`: the contexts of the kubeconfig. It needs no cluster.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, anyhow, ensure};
use kube::config::Kubeconfig;
use user_client::Options;

use crate::change::{print_result, report};
use crate::flags::{GoFlag as _, inherited};
use crate::print::TabWriter;

/// List the contexts of the kubeconfig, or switch to one
#[derive(Debug, clap::Args)]
#[command(mut_args(inherited))]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    /// [default: the files in $KUBECONFIG, ~/.kube/config, or that of the systemd service]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the contexts
    GetContexts {
        /// [default: all]
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Print only the names
        #[arg(short, long, value_name = "FORMAT", value_parser = ["name"])]
        output: Option<String>,
        /// Print no line of headers
        #[arg(long, switch())]
        no_headers: bool,
    },
    /// Print the name of the current context
    CurrentContext,
    /// Make a context the current one
    #[command(visible_alias = "use")]
    UseContext { name: String },
}

impl Args {
    pub(crate) fn run(self) -> Result<ExitCode> {
        let options = Options { kubeconfig: self.kubeconfig, ..Options::default() };
        let file = options.read()?.unwrap_or_default();
        let mut code = ExitCode::SUCCESS;
        match self.command {
            Command::GetContexts { names, output, no_headers } => {
                print_result(&table(&file, &names, output.is_some(), no_headers))?;
                for name in names.iter().filter(|name| !has_context(&file, name)) {
                    report(Err(anyhow!("context {name} not found")), &mut code)?;
                }
            }
            Command::CurrentContext => {
                print_result(
                    &(file.current_context.context("current-context is not set")? + "\n"),
                )?;
            }
            Command::UseContext { name } => {
                ensure!(has_context(&file, &name), "no context exists with the name: {name:?}");
                if file.current_context.as_ref() != Some(&name) {
                    // Of several files, the first one decides. One of them has the context.
                    user_client::kubeconfig::use_context(&options.paths()[0], &name)?;
                }
                print_result(&format!("Switched to context {name:?}.\n"))?;
            }
        }
        Ok(code)
    }
}

fn has_context(file: &Kubeconfig, name: &str) -> bool {
    file.contexts.iter().any(|named| named.name == name)
}

/// The contexts with these names, or all.
fn table(file: &Kubeconfig, names: &[String], only_names: bool, no_headers: bool) -> String {
    let mut table = TabWriter::table();
    if !only_names && !no_headers {
        table.row(["CURRENT", "NAME", "CLUSTER", "AUTHINFO", "NAMESPACE"]);
    }
    let mut shown = Vec::from_iter(file.contexts.iter().map(|named| named.name.clone()));
    shown.retain(|name| names.is_empty() || names.contains(name));
    shown.sort();
    for name in shown {
        if only_names {
            table.row([name]);
            continue;
        }
        let named = file.contexts.iter().find(|named| named.name == name);
        let context = named.and_then(|named| named.context.clone()).unwrap_or_default();
        let mark = if file.current_context.as_ref() == Some(&name) { "*" } else { " " };
        let user = context.user.unwrap_or_default();
        let namespace = context.namespace;
        table.row([mark, &name, &context.cluster, &user, &namespace.unwrap_or_default()]);
    }
    table.flush()
}
