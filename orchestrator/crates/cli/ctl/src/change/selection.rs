//! The objects that a command works on, by name, selector or file, as they are in the cluster.

use anyhow::{Result, bail, ensure};
use api::Object;
use user_client::{Client, Discovery, Options};

use crate::apply::write::object_of;
use crate::files::Files;
use crate::flags::GoFlag as _;
use crate::get::query::report_none;
use crate::get::reader::{self, Form, Reader};
use crate::select::{Selectors, Target};

/// The arguments that name objects.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct Selection {
    /// TYPE NAME..., TYPE/NAME..., or TYPE with a selector or --all
    #[arg(value_name = "WHAT")]
    pub(crate) words: Vec<String>,
    #[command(flatten)]
    pub(crate) selectors: Selectors,
    /// All objects of the type
    #[arg(long, switch())]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) files: Files,
}

/// An object, and its place in the cluster.
pub(crate) struct Selected {
    pub(crate) target: Target,
    pub(crate) object: Object,
}

impl Selection {
    pub(crate) fn is_empty(&self) -> bool {
        self.words.is_empty() && self.files.is_empty()
    }

    /// Lets a type alone mean all its objects, as it does for `rollout` and `edit`.
    pub(crate) fn imply_all(&mut self) {
        let is_type = matches!(&self.words[..], [word] if !word.contains('/'));
        self.all |= is_type && self.selectors.is_everything();
    }

    /// Splits off the words `KEY=VALUE` and `KEY-` at the end. `what` is such as `label`.
    pub(crate) fn take_changes(&mut self, what: &str) -> Result<Vec<String>> {
        let is_change = |word: &String| {
            word.find('=').is_some_and(|at| at > 0) || (word.ends_with('-') && word != "-")
        };
        let first = self.words.iter().position(is_change).unwrap_or(self.words.len());
        let changes = self.words.split_off(first);
        if let Some(word) = changes.iter().find(|word| !is_change(word)) {
            bail!("all resources must be specified before {what} changes: {word}");
        }
        Ok(changes)
    }

    /// The objects, with an error in the place of those that cannot be read.
    pub(crate) async fn find(
        &self,
        client: &Client,
        options: &Options,
    ) -> Result<Vec<Result<Selected>>> {
        Ok(fetch(client, self.targets(client, options).await?).await)
    }

    /// As [`Self::find`], and says so if there are none.
    pub(crate) async fn find_or_say(
        &self,
        client: &Client,
        options: &Options,
    ) -> Result<Vec<Result<Selected>>> {
        let found = self.find(client, options).await?;
        if found.is_empty() {
            report_none((!self.selectors.all_namespaces).then(|| client.namespace()));
        }
        Ok(found)
    }

    /// The single objects and the lists that the arguments mean.
    pub(crate) async fn targets(
        &self,
        client: &Client,
        options: &Options,
    ) -> Result<Vec<Result<Target>>> {
        let Selectors { labels, fields, all_namespaces } = &self.selectors;
        let is_selective = !self.selectors.is_everything();
        ensure!(!(self.all && is_selective), "cannot set --all and --selector at the same time");
        ensure!(
            !self.is_empty(),
            "one or more resources must be specified as <resource> <name> or <resource>/<name>"
        );
        let discovery = Discovery::fetch(client).await?;
        let mut targets = Vec::new();
        if !self.files.is_empty() {
            ensure!(
                self.words.is_empty() && fields.is_none() && !all_namespaces,
                "with -f the files name the objects: leave out other arguments, -A and \
                 --field-selector"
            );
            for declared in self.files.read(labels.as_deref()).await? {
                targets.push(declared.and_then(|it| it.target(&discovery, client, options)));
            }
            return Ok(targets);
        }
        for target in self.selectors.resolve(&discovery, client.namespace(), &self.words)? {
            match target.name {
                Some(_) if self.all => {
                    bail!("name cannot be provided when a selector is specified")
                }
                None if !self.all && !is_selective => {
                    bail!("resource(s) were provided, but no name was specified")
                }
                _ => targets.push(Ok(target)),
            }
        }
        Ok(targets)
    }
}

impl Selected {
    /// `deployments.apps "web"`, as kubectl begins an error.
    pub(crate) fn title(&self) -> String {
        format!("{} {:?}", self.qualify(&self.target.resource.plural), self.object.name())
    }

    /// `deployments/web`.
    pub(crate) fn reference(&self) -> String {
        format!("{}/{}", self.target.resource.plural, self.object.name())
    }

    /// `Pod` or `Deployment.apps`.
    pub(crate) fn group_kind(&self) -> String {
        self.qualify(&self.target.resource.kind)
    }

    fn qualify(&self, word: &str) -> String {
        match self.target.resource.group.as_str() {
            "" => word.to_owned(),
            group => format!("{word}.{group}"),
        }
    }
}

/// Reads the objects of targets.
pub(crate) async fn fetch(client: &Client, targets: Vec<Result<Target>>) -> Vec<Result<Selected>> {
    let reader = Reader::of_present(client);
    let mut found = Vec::new();
    for target in targets {
        if let Err(error) = fetch_into(&mut found, &reader, target).await {
            found.push(Err(error));
        }
    }
    found
}

async fn fetch_into(
    found: &mut Vec<Result<Selected>>,
    reader: &Reader,
    target: Result<Target>,
) -> Result<()> {
    let list = target?;
    for item in reader::items(reader.fetch(&list, None, Form::Objects).await?) {
        let object = object_of(item)?;
        let namespace = object.namespace().unwrap_or_default();
        let target = Target::named(&list.resource, namespace, object.name())?;
        found.push(Ok(Selected { target, object }));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_follow_the_objects() {
        let split = |line: &str| {
            let words = line.split(' ').map(String::from).collect();
            let mut selection = Selection { words, ..Selection::default() };
            match selection.take_changes("label") {
                Ok(changes) => format!("{} | {}", selection.words.join(" "), changes.join(" ")),
                Err(error) => error.to_string(),
            }
        };
        assert_eq!(split("pod a b x=1 y- z="), "pod a b | x=1 y- z=");
        assert_eq!(split("pod =a -"), "pod =a - | ");
        assert_eq!(split("pod x=1 a"), "all resources must be specified before label changes: a");
    }
}
