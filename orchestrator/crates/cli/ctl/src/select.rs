//! Which objects the arguments of a command mean, in kubectl's grammar.
//!
//! ```text
//! pods               every pod that the selectors match
//! pods,svc    all    the same for several resources, or for a category
//! pods web db        objects by name
//! pods,svc web       one name of each resource
//! pod/web svc/db     objects of different resources
//! ```

use anyhow::{Result, bail, ensure};
use user_client::{Discovery, Resource, with_query};

use crate::flags::GoFlag as _;

/// The flags that choose among the objects of a resource.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct Selectors {
    /// Only objects with these labels, e.g. app=web,tier!=db or 'env in (dev,test)'
    #[arg(short = 'l', long = "selector", value_name = "SELECTOR")]
    pub(crate) labels: Option<String>,
    /// Only objects with these fields, e.g. status.phase=Running
    #[arg(long = "field-selector", value_name = "SELECTOR")]
    pub(crate) fields: Option<String>,
    /// Objects of all namespaces
    #[arg(short = 'A', long, switch())]
    pub(crate) all_namespaces: bool,
}

/// One object, or without a name all that match the selectors.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Target {
    pub(crate) resource: Resource,
    /// `None` for all namespaces, and for a resource without any.
    pub(crate) namespace: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) labels: String,
    pub(crate) fields: String,
}

impl Selectors {
    /// The targets of a command's arguments, in their order: either all have a name or none has.
    pub(crate) fn resolve(
        &self,
        discovery: &Discovery,
        namespace: &str,
        args: &[String],
    ) -> Result<Vec<Target>> {
        let Some((types, names)) = args.split_first() else {
            bail!("you must provide one or more resources by argument or filename");
        };
        if args.iter().any(|arg| arg.contains('/')) {
            ensure!(
                self.is_everything(),
                "selectors and the all flag cannot be used when passing resource/name arguments"
            );
            let target = |arg: &String| {
                let (word, name) = split(arg)?;
                self.named(discovery.find(word)?, namespace, name)
            };
            return args.iter().map(target).collect();
        }
        let resources = resources(discovery, types)?;
        if names.is_empty() {
            return Ok(resources
                .into_iter()
                .map(|resource| self.list(resource, namespace))
                .collect());
        }
        ensure!(self.is_everything(), "name cannot be provided when a selector is specified");
        ensure!(resources.len() == 1 || types.contains(','), "you must specify only one resource");
        let pairs = resources
            .into_iter()
            .flat_map(|resource| names.iter().map(move |name| (resource, name)));
        pairs.map(|(resource, name)| self.named(resource, namespace, name)).collect()
    }

    /// Whether neither labels nor fields are selected.
    pub(crate) fn is_everything(&self) -> bool {
        trimmed(&self.labels).is_empty() && trimmed(&self.fields).is_empty()
    }

    fn list(&self, resource: &Resource, namespace: &str) -> Target {
        Target {
            resource: resource.clone(),
            namespace: (resource.namespaced && !self.all_namespaces).then(|| namespace.to_owned()),
            name: None,
            labels: trimmed(&self.labels).to_owned(),
            fields: trimmed(&self.fields).to_owned(),
        }
    }

    fn named(&self, resource: &Resource, namespace: &str, name: &str) -> Result<Target> {
        ensure!(
            !(resource.namespaced && self.all_namespaces),
            "a resource cannot be retrieved by name across all namespaces"
        );
        Target::named(resource, namespace, name)
    }
}

impl Target {
    /// One object. Refuses a name with which the path would be that of something else.
    pub(crate) fn named(resource: &Resource, namespace: &str, name: &str) -> Result<Self> {
        ensure!(!name.is_empty(), "resource name may not be empty");
        ensure!(
            name != "." && name != "..",
            "invalid resource name {name:?}: [may not be '{name}']"
        );
        Ok(Self {
            resource: resource.clone(),
            namespace: resource.namespaced.then(|| namespace.to_owned()),
            name: Some(name.to_owned()),
            ..Self::default()
        })
    }

    /// The path of the object, or that of the list with the selectors as its query.
    pub(crate) fn path(&self) -> String {
        let path = self.resource.path(self.namespace.as_deref(), self.name.as_deref());
        with_query(&path, &[("labelSelector", &self.labels), ("fieldSelector", &self.fields)])
    }
}

/// The two parts of `TYPE/NAME`.
pub(crate) fn split(arg: &str) -> Result<(&str, &str)> {
    let Some((word, name)) = arg.split_once('/') else {
        bail!(
            "there is no need to specify a resource type as a separate argument when passing \
             arguments in resource/name form (e.g. 'orchestrator get resource/<resource_name>' \
             instead of 'orchestrator get resource resource/<resource_name>'"
        );
    };
    ensure!(
        !name.contains('/'),
        "arguments in resource/name form may not have more than one slash"
    );
    ensure!(
        !word.is_empty() && !name.is_empty() && !word.contains(','),
        "arguments in resource/name form must have a single resource and name"
    );
    Ok((word, name))
}

/// The resources of a list of types and categories, each once.
fn resources<'a>(discovery: &'a Discovery, types: &str) -> Result<Vec<&'a Resource>> {
    let mut all = Vec::new();
    for word in types.split(',') {
        let mut found = discovery.category(word);
        if found.is_empty() {
            found.push(discovery.find(word)?);
        }
        found.retain(|resource| !all.contains(resource));
        all.extend(found);
    }
    Ok(all)
}

fn trimmed(selector: &Option<String>) -> &str {
    selector.as_deref().unwrap_or("").trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(selectors: &Selectors, args: &str) -> String {
        let resource = |kind: &str, namespaced: bool| Resource {
            version: "v1".into(),
            kind: kind.into(),
            plural: format!("{kind}s"),
            singular: kind.into(),
            namespaced,
            categories: Vec::from_iter(namespaced.then(|| "all".into())),
            ..Resource::default()
        };
        let resources = vec![resource("pod", true), resource("job", true), resource("node", false)];
        let args = Vec::from_iter(args.split(' ').map(String::from));
        match selectors.resolve(&Discovery { resources }, "n", &args) {
            Ok(targets) => Vec::from_iter(targets.iter().map(Target::path))
                .join(" ")
                .replace("/api/v1/", "")
                .replace("namespaces/", ""),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn arguments_become_paths() {
        for (args, expected) in [
            ("pods", "n/pods"),
            ("job,all,nodes", "n/jobs n/pods nodes"),
            ("pod a b", "n/pods/a n/pods/b"),
            ("pod,node a b", "n/pods/a n/pods/b nodes/a nodes/b"),
            ("node/a pod/b?", "nodes/a n/pods/b%3F"),
            ("all a", "you must specify only one resource"),
            ("pod ", "resource name may not be empty"),
            ("pod/..", "invalid resource name \"..\": [may not be '..']"),
            ("pod/a/b", "arguments in resource/name form may not have more than one slash"),
        ] {
            assert_eq!(paths(&Selectors::default(), args), expected, "{args}");
        }
    }

    #[test]
    fn selectors_apply_to_lists_only() {
        let labels = Selectors { labels: Some(" a=b".into()), ..Selectors::default() };
        assert_eq!(paths(&labels, "pods"), "n/pods?labelSelector=a%3Db");
        assert_eq!(paths(&labels, "pod a"), "name cannot be provided when a selector is specified");
        let everywhere = Selectors { all_namespaces: true, ..Selectors::default() };
        assert_eq!(paths(&everywhere, "pods"), "pods");
        assert_eq!(paths(&everywhere, "node a"), "nodes/a");
        assert!(paths(&everywhere, "pod a").contains("across all namespaces"));
    }
}
