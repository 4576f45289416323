//! `orchestrator federation plan`: the dry run of a change of policies.

use std::collections::BTreeMap;
use std::io::Read as _;

use anyhow::{Context as _, anyhow, ensure};

use super::{Target, print, print_table};
use crate::placement::{POLICY, dry_run};
use crate::{Api, Error};
use api::{Key, Object};
use user_client::with_query;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// YAML or JSON with new or changed PropagationPolicies, or - for standard input; may be repeated
    #[arg(short = 'f', long, value_name = "FILE", required_unless_present = "without")]
    filename: Vec<String>,
    /// Plan as if this policy were deleted; may be repeated
    #[arg(long, value_name = "POLICY")]
    without: Vec<String>,
    /// The namespace of policies that name none [default: that of the context]
    #[arg(short = 'n', long, value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    target: Target,
}

impl Args {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let hub = self.target.hub().await?;
        let mut changes = BTreeMap::new();
        let namespace = match (self.namespace.as_deref(), &hub) {
            (Some(namespace), _) => namespace,
            (None, Api::Kubeconfig(client)) => client.namespace(),
            (None, _) => "default",
        };
        for key in self.without.iter().map(|name| Key::namespaced(namespace, name)) {
            let exists = !key.name.is_empty() && hub.get(&POLICY.path(&key)).await?.is_some();
            ensure!(exists, "the hub has no policy {key}; -n names another namespace");
            changes.insert(key, None);
        }
        for file in &self.filename {
            for policy in read_policies(file)? {
                let policy =
                    as_stored(&hub, namespace, policy).await.with_context(|| file.clone())?;
                changes.insert(policy.key(), Some(policy));
            }
        }
        let overview = dry_run(&hub, &changes).await?;
        match overview.rows {
            rows if rows.is_empty() => print("No copy would change."),
            rows => print_table(["NAMESPACE", "OBJECT", "MEMBER", "CHANGE"], rows),
        }
        overview.notes.iter().for_each(|note| print(note));
        Ok(())
    }
}

fn read_policies(file: &str) -> anyhow::Result<Vec<Object>> {
    let mut bytes = Vec::new();
    let read = match file {
        "-" => std::io::stdin().read_to_end(&mut bytes),
        path => std::fs::File::open(path).and_then(|mut it| it.read_to_end(&mut bytes)),
    };
    read.with_context(|| format!("cannot read {file}"))?;
    let parse = || object_files::parse::objects(file, &object_files::text::decode(&bytes)?);
    let declared =
        object_files::on_a_large_stack(parse)?.map_err(|error| anyhow!(error.in_file(file)))?;
    let (policies, others): (Vec<_>, Vec<_>) = declared
        .into_iter()
        .map(|entry| entry.object)
        .partition(|object| object.kind() == POLICY.kind);
    ensure!(!policies.is_empty(), "{file} has no {}", POLICY.kind);
    ensure!(
        policies.iter().all(|policy| !policy.name().is_empty()),
        "{file}: a policy has no name"
    );
    if !others.is_empty() {
        print(&format!(
            "Only the policies of {file} count; other objects are as the hub has them."
        ));
    }
    Ok(policies)
}

/// Has the hub validate a policy and fill in its defaults, without storing it.
async fn as_stored(hub: &Api, namespace: &str, mut policy: Object) -> Result<Object, Error> {
    let key = Key::namespaced(policy.namespace().unwrap_or(namespace), policy.name());
    let dry = |path: String| with_query(&path, &[("dryRun", "All"), ("fieldValidation", "Strict")]);
    if let Some(stored) = hub.get(&POLICY.path(&key)).await? {
        policy.copy(&stored, "/metadata/resourceVersion");
        return hub.update(&dry(POLICY.path(&key)), policy.as_value()).await;
    }
    policy.remove("/metadata/resourceVersion");
    hub.create(&dry(POLICY.list_path(key.namespace.as_deref())), policy.as_value()).await
}
