//! `diff`: shows what `apply` would change, by a dry run on the server.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};
use api::Object;
use api::managed::MANAGED_FIELDS;
use serde_json::Value;
use similar::TextDiff;
use user_client::{Client, Discovery, Options, Resource, mask_secret, to_yaml};

use crate::apply::is_unreachable;
use crate::apply::write::{Desired, Input, Writer, warn_if_deleting};
use crate::files::FileObject;
use crate::flags::{DryRun, GoFlag as _};
use crate::{is_closed_pipe, print, print_error};

const DIFFERS: u8 = 1;
const FAILED: u8 = 2;
/// How often an object is read again that has changed during its dry run.
const RETRIES_MAX: u32 = 3;
const SIDES: [&str; 2] = ["LIVE", "MERGED"];

const EXAMPLES: &str = "\
Exits with 0 if nothing would change, 1 if something would, and 2 after an error.

Examples:
  orchestrator diff -f app.jsonnet
  KUBECTL_EXTERNAL_DIFF='colordiff -N -u' orchestrator diff -R -f manifests/
  orchestrator diff -k overlays/prod";

/// The flags of `diff`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    input: Input,
    /// Compare managedFields too
    #[arg(long, switch())]
    show_managed_fields: bool,
    /// Do not mask the values of Secrets
    #[arg(long, switch())]
    show_secrets: bool,
    #[command(flatten)]
    options: Options,
}

/// The YAML of each object as it is and as it would be, by the name of its file.
type Texts = BTreeMap<String, [String; 2]>;

/// What the objects so far would create, and later ones need. The server cannot make a dry run of
/// those, so they are shown as they are declared.
#[derive(Default)]
struct Prerequisites {
    namespaces: BTreeSet<String>,
    /// The resources of CustomResourceDefinitions that the server does not serve yet.
    resources: Discovery,
}

impl Prerequisites {
    fn add(&mut self, merged: &Object, is_new: bool) {
        if is_new && merged.kind() == "Namespace" {
            self.namespaces.insert(merged.name().to_owned());
        }
        if merged.kind() == "CustomResourceDefinition" {
            let spec = &merged["spec"];
            let served = print::items(&spec["versions"]).iter().filter(|it| it["served"] == true);
            self.resources.resources.extend(served.map(|version| Resource {
                group: print::text(&spec["group"]).to_owned(),
                version: print::text(&version["name"]).to_owned(),
                kind: print::text(&spec["names"]["kind"]).to_owned(),
                namespaced: spec["scope"] == "Namespaced",
                ..Resource::default()
            }));
        }
    }
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        Ok(ExitCode::from(self.compare_all().await.unwrap_or_else(|error| {
            if is_closed_pipe(&error) {
                return DIFFERS;
            }
            print_error(&error);
            FAILED
        })))
    }

    async fn compare_all(&self) -> Result<u8> {
        let objects = self.input.read().await?;
        let client = Client::connect(&self.options).await?;
        let discovery = Discovery::fetch(&client).await?;
        let writer = self.input.writer(&client, DryRun::Server, "");
        let mut texts = Texts::new();
        let mut prerequisites = Prerequisites::default();
        let mut has_failed = false;
        for object in objects {
            match self.compare(&writer, &discovery, &mut prerequisites, object).await {
                Ok((name, sides)) => drop(texts.insert(name, sides)),
                Err(error) if is_unreachable(&error) => return Err(error),
                Err(error) => {
                    print_error(&error);
                    has_failed = true;
                }
            }
        }
        let program = std::env::var("KUBECTL_EXTERNAL_DIFF").unwrap_or_default();
        let differs = match Vec::from_iter(program.split_whitespace()).split_first() {
            Some((program, args)) => run_external(program, args, &texts)?,
            None => print_unified(&texts)?,
        };
        Ok(if has_failed { FAILED } else { u8::from(differs) })
    }

    async fn compare(
        &self,
        writer: &Writer<'_>,
        discovery: &Discovery,
        prerequisites: &mut Prerequisites,
        declared: Result<FileObject>,
    ) -> Result<(String, [String; 2])> {
        let declared = declared?;
        let object = &declared.object;
        let is_served = discovery.of_kind(object.api_version(), object.kind()).is_some();
        let resources = if is_served { discovery } else { &prerequisites.resources };
        let target = declared.target(resources, writer.client, &self.options)?;
        let has_namespace =
            target.namespace.as_ref().is_none_or(|name| !prerequisites.namespaces.contains(name));
        let desired = Desired::new(target, declared)?;
        let (mut live, mut merged) = if is_served && has_namespace {
            self.dry_run(writer, &desired).await?
        } else {
            (None, as_declared(&desired))
        };
        prerequisites.add(&merged, live.is_none());
        warn_if_deleting(&merged);
        if !self.show_managed_fields {
            live.iter_mut()
                .chain([&mut merged])
                .for_each(|object| drop(object.remove(MANAGED_FIELDS)));
        }
        let name = file_name(&merged);
        let mut live = live.map_or(Value::Null, Object::into_value);
        let mut merged = merged.into_value();
        if !self.show_secrets && merged["apiVersion"] == "v1" && merged["kind"] == "Secret" {
            mask_secret(&mut live, &mut merged);
        }
        let before = if live.is_null() { String::new() } else { to_yaml(&live) };
        Ok((name, [before, to_yaml(&merged)]))
    }

    /// The object as it is, and as it would be.
    async fn dry_run(
        &self,
        writer: &Writer<'_>,
        desired: &Desired,
    ) -> Result<(Option<Object>, Object)> {
        let mut retries = 0;
        loop {
            let live = writer.get(desired).await?;
            let merged = match &live {
                _ if self.input.server_side => writer.apply_on_server(desired).await?,
                None => writer.create(desired, desired.configuration()).await?,
                Some(live) => {
                    let patched = writer.update(desired, &desired.configuration(), live).await?;
                    patched.unwrap_or_else(|| live.clone())
                }
            };
            let has_changed = |live: &Object| live.resource_version() != merged.resource_version();
            if retries == RETRIES_MAX || !live.as_ref().is_some_and(has_changed) {
                return Ok((live, merged));
            }
            retries += 1;
        }
    }
}

/// An object as the server would store it, but without defaults.
fn as_declared(desired: &Desired) -> Object {
    let mut object = desired.configuration();
    if object.annotations().next().is_none() {
        object.remove("/metadata/annotations");
    }
    // Only `data` is masked.
    if object.kind() == "Secret"
        && let Some(plain) = object.remove("/stringData")
    {
        for (key, value) in print::entries(&plain) {
            let encoded = api::bytes::encode(print::text(value).as_bytes());
            object.set(&format!("/data/{}", api::object::escape(key)), encoded);
        }
    }
    object
}

/// `apps.v1.Deployment.default.web`.
fn file_name(object: &Object) -> String {
    let namespace = object.namespace().unwrap_or_default();
    let name = format!("{}.{}.{namespace}.{}", object.api_version(), object.kind(), object.name());
    name.replace('/', ".")
}

/// Prints as `diff -u -N` does for two folders, and returns whether they differ.
fn print_unified(texts: &Texts) -> Result<bool> {
    let mut differs = false;
    for (name, [before, after]) in texts.iter().filter(|(_, [before, after])| before != after) {
        let [old, new] = SIDES.map(|side| format!("{side}/{}", print::escape(name)));
        let lines = TextDiff::from_lines(before.as_str(), after.as_str());
        print::show(&format!(
            "diff -u -N {old} {new}\n{}",
            lines.unified_diff().header(&old, &new)
        ))?;
        differs = true;
    }
    Ok(differs)
}

/// Has the user's program compare two folders, and returns whether it found them to differ.
fn run_external(program: &str, args: &[&str], texts: &Texts) -> Result<bool> {
    use std::os::unix::fs::PermissionsExt as _;
    let private = std::fs::Permissions::from_mode(0o700);
    let scratch = tempfile::Builder::new().prefix("diff-").permissions(private).tempdir()?;
    let folders = SIDES.map(|side| scratch.path().join(side));
    for (side, folder) in folders.iter().enumerate() {
        std::fs::create_dir(folder)?;
        texts
            .iter()
            .try_for_each(|(name, texts)| std::fs::write(folder.join(name), &texts[side]))?;
    }
    let status = std::process::Command::new(program).args(args).args(&folders).status();
    let status = status.with_context(|| format!("failed to run {program:?}"))?;
    match status.code() {
        Some(0) => Ok(false),
        Some(1) => Ok(true),
        _ => bail!("failed to run {program:?}: {status}"),
    }
}
