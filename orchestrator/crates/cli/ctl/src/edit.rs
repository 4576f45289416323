//! `edit`: changes objects in the user's editor.
//!
//! The file is removed only when it holds nothing that the cluster lacks. After a mistake it is
//! opened again as the user left it, below a comment that names the mistake. After any other failure
//! it stays, and its path is printed.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use api::Object;
use api::decode::{self, Format};
use api::managed::MANAGED_FIELDS;
use serde_json::{Value, json};
use user_client::{Error, Options, to_yaml};

use crate::change::{Selected, Selection, WriteFlags, Writer};
use crate::print::{self, items, text};

const HEADER: &str = "\
# Please edit the object below. Lines beginning with a '#' will be ignored,
# and an empty file will abort the edit. If an error occurs while saving this file will be
# reopened with the relevant failures.
#
";

const EXAMPLES: &str = "\
The editor is $KUBE_EDITOR, $EDITOR or vi. Only the fields that you change are sent.

Examples:
  orchestrator edit deployment/web
  EDITOR='code --wait' orchestrator edit configmaps -l app=web
  orchestrator edit service/web -n shop";

/// Change objects in your editor
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    options: Options,
}

impl Args {
    pub(crate) async fn run(mut self) -> Result<ExitCode> {
        let writer = WriteFlags::default().writer(&self.options, "kubectl-edit").await?;
        self.selection.imply_all();
        let mut objects = Vec::new();
        for selected in self.selection.find(&writer.client, &self.options).await? {
            let mut selected = selected?;
            selected.object.remove(MANAGED_FIELDS);
            objects.push(selected);
        }
        let values = Vec::from_iter(objects.iter().map(|selected| selected.object.as_value()));
        let original = to_yaml(&match values[..] {
            [] => bail!("edit cancelled, no objects found"),
            [one] => one.clone(),
            _ => json!({"apiVersion": "v1", "kind": "List", "metadata": {}, "items": values}),
        });
        let file = tempfile::Builder::new().prefix("orchestrator-edit-").suffix(".yaml").tempfile();
        let (_, path) = file.context("cannot make a temporary file")?.keep()?;
        let edited = tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => Err(anyhow!("stopped by SIGINT")),
            edited = edit(&writer, &mut objects, &path, original.clone().into()) => edited,
        };
        let is_untouched = std::fs::read(&path)
            .is_ok_and(|left| left.is_empty() || left == [HEADER, &original].concat().as_bytes());
        if edited.is_ok() || is_untouched {
            let _ = std::fs::remove_file(&path);
        } else if path.exists() {
            print::note(&format!("A copy of your changes has been stored to {path:?}"));
        }
        edited.map(|()| ExitCode::SUCCESS)
    }
}

/// Has the user edit `body` until it is stored, or the user gives up.
async fn edit(
    writer: &Writer,
    objects: &mut [Selected],
    path: &Path,
    mut body: Vec<u8>,
) -> Result<()> {
    let mut mistakes: Vec<String> = Vec::new();
    loop {
        let header = header(&mistakes);
        base::file::write_atomic(path, &[header.as_bytes(), &body].concat(), 0o600)?;
        run_editor(path)?;
        // A Ctrl-C at the editor is noticed here, before anything is sent.
        tokio::task::yield_now().await;
        let saved = std::fs::read(path).context("cannot read the edited file")?;
        let edited = saved.strip_prefix(header.as_bytes()).unwrap_or(&saved);
        ensure!(
            mistakes.is_empty() || edited != body,
            "Edit cancelled, no valid changes were saved."
        );
        mistakes = match parse(&saved) {
            Ok(changed) if changed.is_empty() => {
                print::note("Edit cancelled, saved file was empty.");
                return Ok(());
            }
            Ok(changed) => store(writer, objects, changed).await?,
            Err(error) => {
                print::note(&format!("error: {error:#}"));
                vec![format!("The edited file had a syntax error: {error:#}")]
            }
        };
        if mistakes.is_empty() {
            return Ok(());
        }
        body = edited.to_vec();
    }
}

fn header(mistakes: &[String]) -> String {
    let mut header = HEADER.to_owned();
    for mistake in mistakes {
        for line in print::escape(mistake).lines() {
            header += &format!("# {line}\n");
        }
        header += "#\n";
    }
    header
}

/// The variable is a command line, so the shell reads it.
fn run_editor(path: &Path) -> Result<()> {
    let variable = |name| std::env::var(name).ok().filter(|editor| !editor.is_empty());
    let editor = variable("KUBE_EDITOR").or_else(|| variable("EDITOR"));
    let editor = editor.as_deref().unwrap_or("vi");
    let mut shell = std::process::Command::new("/bin/sh");
    let status = shell.arg("-c").arg(format!("{editor} \"$1\"")).arg("sh").arg(path).status();
    let status = status.with_context(|| format!("unable to launch the editor {editor:?}"))?;
    ensure!(status.success(), "there was a problem with the editor {editor:?}: {status}");
    Ok(())
}

/// A key that is there twice is a mistake, since one of its values would be dropped.
fn parse(saved: &[u8]) -> Result<Vec<Object>> {
    let parsed = object_files::on_a_large_stack(|| {
        let text = object_files::text::decode(saved)?;
        let declared = object_files::parse::objects("", &text)?;
        let twice = decode::value(text.as_bytes(), Format::Yaml).map(|(_, twice)| twice);
        Ok::<_, object_files::text::LineError>((declared, twice.unwrap_or_default()))
    })?;
    let (declared, twice) =
        parsed.map_err(|error| anyhow!("line {}: {}", error.line, error.message))?;
    ensure!(twice.is_empty(), "these fields are there twice: {}", twice.join(", "));
    Ok(declared.into_iter().map(|declared| declared.object).collect())
}

/// Patches the objects that have changed. Returns the mistakes that the user can mend.
async fn store(
    writer: &Writer,
    objects: &mut [Selected],
    changed: Vec<Object>,
) -> Result<Vec<String>> {
    let identity = |object: &Object| (object.gvk(), object.key());
    let mut places = Vec::new();
    for object in &changed {
        let place = objects.iter().position(|old| identity(&old.object) == identity(object));
        places.push(place.context("At least one of apiVersion, kind and name was changed")?);
    }
    let is_same =
        |(place, new): (&usize, &Object)| objects[*place].object.as_value() == new.as_value();
    if places.iter().zip(&changed).all(is_same) {
        print::note("Edit cancelled, no changes made.");
        return Ok(Vec::new());
    }
    let mut mistakes = Vec::new();
    for (place, object) in places.into_iter().zip(changed) {
        let selected = &mut objects[place];
        let title = selected.title();
        match writer.update(selected, &object).await {
            Ok(stored) => {
                let verb = if stored.is_some() { "edited" } else { "skipped" };
                writer.printer.print(object.as_value(), verb)?;
                // If the file is opened again for another object, this is what it is compared with.
                selected.object = object;
            }
            Err(error) if matches!(error.code(), Some(400 | 422)) => {
                print::note(&format!("error: {title} is invalid"));
                mistakes.push(format!("{title} was not valid:\n* {}", causes(&error).join("\n* ")));
            }
            Err(error) => bail!("{title} could not be patched: {}", error.message()),
        }
    }
    Ok(mistakes)
}

fn causes(error: &Error) -> Vec<String> {
    let cause = |cause: &Value| format!("{}: {}", text(&cause["field"]), text(&cause["message"]));
    let causes = Vec::from_iter(items(&error.to_status()["details"]["causes"]).iter().map(cause));
    if causes.is_empty() { vec![error.message()] } else { causes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_within_a_value_stay_and_a_second_key_is_refused() {
        let body = "apiVersion: v1\nkind: ConfigMap\ndata:\n  a: |\n    # kept\n";
        let text = header(&["two\nlines".to_owned()]) + body;
        let objects = parse(text.as_bytes()).expect("it parses");
        assert_eq!(objects[0].text("/data/a"), Some("# kept\n"));
        let error = parse(format!("{text}  a: b\n").as_bytes()).expect_err("a is there twice");
        assert_eq!(error.to_string(), "these fields are there twice: data.a");
        assert!(parse(HEADER.as_bytes()).expect("it parses").is_empty());
    }
}
