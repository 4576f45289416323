//! `api-resources`: the types that the server has, and their short names.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::Result;
use user_client::{Client, Discovery, Options, Resource};

use crate::flags::GoFlag as _;
use crate::print;

const COLUMNS: [&str; 5] = ["NAME", "SHORTNAMES", "APIVERSION", "NAMESPACED", "KIND"];

/// List the types that the server has, each in its preferred version
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only those of this API group; '' is the core group
    #[arg(long, value_name = "GROUP")]
    api_group: Option<String>,
    /// Only those that are in namespaces, or with false the others
    #[arg(long, value_name = "BOOL", optional_value("true"), hide_possible_values = true)]
    namespaced: Option<bool>,
    /// Only those that support these verbs
    #[arg(long, value_delimiter = ',')]
    verbs: Vec<String>,
    /// Print only the names
    #[arg(short, long, value_name = "FORMAT", value_parser = ["name"])]
    output: Option<String>,
    /// Leave out the first line
    #[arg(long, switch())]
    no_headers: bool,
    #[command(flatten)]
    options: Options,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let discovery = Discovery::fetch(&Client::connect(&self.options).await?).await?;
        let mut by_name = BTreeMap::new();
        for resource in discovery.resources.iter().filter(|resource| self.selects(resource)) {
            by_name.entry((&resource.group, &resource.plural)).or_insert(resource);
        }
        let text = if self.output.is_some() {
            let names = by_name.keys().map(|(group, plural)| format!("{plural}.{group}"));
            names.map(|name| format!("{}\n", name.trim_end_matches('.'))).collect()
        } else {
            let head = (!self.no_headers).then(|| COLUMNS.map(str::to_owned));
            let rows = Vec::from_iter(head.into_iter().chain(by_name.into_values().map(row)));
            base::table::render_separated(&rows, "   ", usize::MAX)
        };
        print::show(&text)?;
        Ok(ExitCode::SUCCESS)
    }

    fn selects(&self, resource: &Resource) -> bool {
        self.api_group.as_ref().is_none_or(|group| *group == resource.group)
            && self.namespaced.is_none_or(|namespaced| namespaced == resource.namespaced)
            && self.verbs.iter().all(|verb| resource.verbs.contains(verb))
    }
}

fn row(resource: &Resource) -> [String; 5] {
    let Resource { plural, short_names, namespaced, kind, .. } = resource;
    let version = resource.api_version();
    [plural.clone(), short_names.join(","), version, namespaced.to_string(), kind.clone()]
}
