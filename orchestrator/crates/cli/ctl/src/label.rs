//! `label` and `annotate`: change one of the two maps in the metadata of objects.

use std::process::ExitCode;

use anyhow::{Result, bail, ensure};
use api::patch::Patch;
use serde_json::{Map, Value, json};

use crate::change::{Selected, Selection, WriteArgs, Writer, for_each, print_result};
use crate::flags::{DryRun, GoFlag as _};
use crate::print::{self, text};

/// May be overwritten unasked, since each roll-out gets a new one.
pub(crate) const CHANGE_CAUSE: &str = "kubernetes.io/change-cause";

const EXAMPLES: &str = "\
After the objects, KEY=VALUE sets an entry and KEY- removes one.

Examples:
  orchestrator label node n1 disk=ssd
  orchestrator label pods -l app=web tier=front canary- --overwrite
  orchestrator annotate deployment/web kubernetes.io/change-cause='new login page'";

/// Add, change or remove the labels or annotations of objects
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Replace the value of a key that is there
    #[arg(long, switch())]
    overwrite: bool,
    /// Print the entries, and store nothing
    #[arg(long, switch())]
    list: bool,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Field {
    Labels,
    Annotations,
}

/// The new values by key. Null removes an entry.
type Changes = Map<String, Value>;

impl Args {
    pub(crate) async fn run(mut self, field: Field) -> Result<ExitCode> {
        let noun = field.noun();
        let changes = field.parse(&self.selection.take_changes(noun)?)?;
        ensure!(self.list || !changes.is_empty(), "at least one {noun} update is required");
        ensure!(
            !self.list || self.write.flags.output.is_none(),
            "--list and --output may not be specified together"
        );
        if self.list {
            self.write.flags.dry_run = DryRun::Client;
        }
        let manager = if field == Field::Labels { "kubectl-label" } else { "kubectl-annotate" };
        let writer = self.write.writer(manager).await?;
        let objects = self.selection.find_or_say(&writer.client, &self.write.options).await?;
        let is_single = objects.len() == 1;
        let change = async |selected| {
            self.change(&writer, selected, field, changes.clone(), is_single).await
        };
        for_each(objects, change).await
    }

    async fn change(
        &self,
        writer: &Writer,
        selected: Selected,
        field: Field,
        mut changes: Changes,
        is_single: bool,
    ) -> Result<()> {
        let name = format!("{}s", field.noun());
        let present = &selected.object.as_value()["metadata"][&name];
        if !self.overwrite {
            field.refuse_overwrites(present, &changes)?;
        }
        if field == Field::Labels && writer.dry_run != DryRun::Client {
            for (key, _) in
                changes.iter().filter(|(key, new)| new.is_null() && present[key].is_null())
            {
                print_result(&format!("label {key:?} not found.\n"))?;
            }
        }
        changes.retain(|key, new| present[key] != *new);
        let verb = field.verb(&changes);
        let object = if changes.is_empty() {
            selected.object
        } else {
            writer.patch(&selected, &Patch::Merge(json!({"metadata": {&name: changes}}))).await?
        };
        if !self.list {
            return writer.printer.print(object.as_value(), verb);
        }
        let kind = object.kind();
        let group = &selected.target.resource.group;
        let (mut lines, indent) = match is_single {
            true => (String::new(), ""),
            false => (format!("Listing {name} for {kind}.{group}/{}:\n", object.name()), " "),
        };
        for pair in print::pairs(&object.as_value()["metadata"][&name]) {
            lines += &format!("{indent}{pair}\n");
        }
        print_result(&lines)
    }
}

impl Field {
    fn noun(self) -> &'static str {
        if self == Self::Labels { "label" } else { "annotation" }
    }

    /// Each word has an `=` or ends with `-`.
    fn parse(self, words: &[String]) -> Result<Changes> {
        let mut changes = Changes::new();
        for word in words {
            let (key, value) = match word.split_once('=') {
                Some((key, value)) => (key, json!(value)),
                None => (word.strip_suffix('-').unwrap_or(word), Value::Null),
            };
            if self == Self::Labels {
                ensure!(!text(&value).contains('='), "invalid label spec: {word}");
                let mistakes = api::validate::names::label_value(text(&value));
                ensure!(
                    mistakes.is_empty(),
                    "invalid label value: {word:?}: {}",
                    mistakes.join(";")
                );
            }
            let is_removed = value.is_null();
            let earlier = changes.insert(key.to_owned(), value);
            match self {
                _ if earlier.is_none_or(|earlier| earlier.is_null() == is_removed) => {}
                Self::Labels => bail!("can not both modify and remove a label in the same command"),
                Self::Annotations => bail!(
                    "can not both modify and remove the following annotation(s) in the same \
                     command: {key}"
                ),
            }
        }
        Ok(changes)
    }

    fn refuse_overwrites(self, present: &Value, changes: &Changes) -> Result<()> {
        let mut taken = Vec::new();
        for (key, new) in changes {
            let is_exempt = self == Self::Annotations && key == CHANGE_CAUSE;
            if let (Some(old), Some(new)) = (present[key].as_str(), new.as_str())
                && old != new
                && !is_exempt
            {
                taken.push(format!("'{key}' already has a value ({old})"));
            }
        }
        match self {
            _ if taken.is_empty() => Ok(()),
            Self::Labels => bail!("{}, and --overwrite is false", taken.join("; ")),
            Self::Annotations => bail!(
                "--overwrite is false but found the following declared annotation(s): {}",
                taken.join("; ")
            ),
        }
    }

    /// What is printed after the changes that have an effect.
    fn verb(self, changes: &Changes) -> &'static str {
        match (changes.values().any(Value::is_string), changes.values().any(Value::is_null)) {
            _ if self == Self::Annotations => "annotated",
            (true, true) => "modified",
            (true, false) => "labeled",
            (false, true) => "unlabeled",
            (false, false) => "not labeled",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(field: Field, line: &str) -> Result<Changes> {
        field.parse(&Vec::from_iter(line.split(' ').map(String::from)))
    }

    #[test]
    fn words_set_and_remove_entries() {
        let changes = parse(Field::Annotations, "a=x=y- b- c=").expect("it parses");
        assert_eq!(Value::from(changes), json!({"a": "x=y-", "b": null, "c": ""}));
        for wrong in ["a=x=y", "a=-", "a=1 a-"] {
            assert!(parse(Field::Labels, wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_another_value_needs_overwrite() {
        let present = json!({"a": "1", CHANGE_CAUSE: "x"});
        let is_refused = |field: Field, line: &str| {
            field.refuse_overwrites(&present, &parse(field, line).expect("it parses")).is_err()
        };
        assert!(is_refused(Field::Labels, "a=2") && is_refused(Field::Annotations, "a="));
        assert!(!is_refused(Field::Labels, "a=1 b=2") && !is_refused(Field::Labels, "a-"));
        assert!(!is_refused(Field::Annotations, &format!("{CHANGE_CAUSE}=y")));
    }
}
