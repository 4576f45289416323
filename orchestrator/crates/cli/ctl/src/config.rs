//! `config`: the contexts of the kubeconfig. It needs no cluster.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use kube::config::Kubeconfig;
use user_client::Options;

use crate::change::{print_result, report};
use crate::flags::{GoFlag as _, inherited};
use crate::print::TabWriter;

/// List or change the contexts of the kubeconfig, or switch to one
#[derive(Debug, clap::Args)]
#[command(mut_args(inherited))]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    /// The kubeconfig [default: the files in $KUBECONFIG, ~/.kube/config, or that of the systemd
    /// service]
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
    #[command(alias = "use")]
    UseContext { name: String },
    /// Change a context, or add one; an empty value clears its field
    SetContext(SetContext),
}

#[derive(Debug, clap::Args)]
struct SetContext {
    /// The context
    name: Option<String>,
    /// Change the current context
    #[arg(long, switch())]
    current: bool,
    /// Its default namespace
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    /// A cluster of the kubeconfig
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// A user of the kubeconfig
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Accepted for the sake of aliases, except with --current
    #[arg(long, value_name = "NAME", hide = true)]
    context: Option<String>,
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
            Command::SetContext(command) => command.run(&options, &file)?,
        }
        Ok(code)
    }
}

impl SetContext {
    fn run(&self, options: &Options, merged: &Kubeconfig) -> Result<()> {
        let name = match (self.name.as_deref(), self.current) {
            (None, true) => {
                ensure!(
                    self.context.is_none(),
                    "--current means the kubeconfig's current context, not that of --context: \
                     replace --current with the name of the context to change"
                );
                merged.current_context.as_deref().context("no current context is set")?
            }
            (Some(name), false) if !name.is_empty() => name,
            _ => bail!("give either the name of a context or --current"),
        };

        let flags =
            [("namespace", &self.namespace), ("cluster", &self.cluster), ("user", &self.user)];
        let given = flags.into_iter().filter_map(|(field, value)| Some((field, value.as_deref()?)));
        let file = file_for_context(options, name)?;
        user_client::kubeconfig::set_context(&file, name, &Vec::from_iter(given))?;

        let outcome = if has_context(merged, name) { "modified" } else { "created" };
        print_result(&format!("Context {name:?} {outcome}.\n"))
    }
}

/// The first file of the kubeconfig that has the context, or else its first file.
fn file_for_context(options: &Options, name: &str) -> Result<PathBuf> {
    let paths = options.paths();
    for path in &paths {
        let single = Options { kubeconfig: Some(path.clone()), ..Options::default() };
        if single.read()?.is_some_and(|file| has_context(&file, name)) {
            return Ok(path.clone());
        }
    }
    let first = paths.into_iter().find(|path| path.is_file());
    first.context("there is no kubeconfig: name a file with --kubeconfig")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn current_is_refused_together_with_a_context_flag() {
        let command = SetContext {
            name: None,
            current: true,
            namespace: Some("shop".into()),
            cluster: None,
            user: None,
            context: Some("staging".into()),
        };
        let error = command.run(&Options::default(), &Kubeconfig::default()).expect_err("refused");
        assert!(error.to_string().contains("not that of --context"), "{error}");
    }
}
