//! The resources that a server has, and the words by which users name them.

use futures_util::future::{join, join_all};
use serde_json::Value;

use crate::{Client, Error, JSON, Resource};

const AGGREGATED: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";

/// In the server's order of priority: the core group first, and a group's preferred version first.
#[derive(Debug, Clone, Default)]
pub struct Discovery {
    pub resources: Vec<Resource>,
}

impl Discovery {
    #[tasks::boxed]
    pub async fn fetch(client: &Client) -> Result<Self, Error> {
        let (core, groups) = join(below(client, "/api"), below(client, "/apis")).await;
        Ok(Self { resources: [core?, groups?].concat() })
    }

    /// The resource for a word such as `deploy`, `Pod`, `jobs.batch` or `jobs.v1.batch`.
    pub fn find(&self, word: &str) -> Result<&Resource, Error> {
        let lower = word.to_lowercase();
        let (name, qualifier) = lower.split_once('.').unwrap_or((&lower, ""));
        let exact = |resource: &Resource| {
            qualifier.is_empty()
                || qualifier == resource.group
                || qualifier.split_once('.') == Some((&resource.version, &resource.group))
        };
        let abbreviated = |resource: &Resource| resource.group.starts_with(qualifier);
        let named = |resource: &Resource| {
            name == resource.plural
                || (name == resource.singular && !name.is_empty())
                || name.eq_ignore_ascii_case(&resource.kind)
        };
        let short = |resource: &Resource| resource.short_names.iter().any(|short| short == name);
        let first =
            |is: &dyn Fn(&Resource) -> bool| self.resources.iter().find(|resource| is(resource));
        first(&|resource| named(resource) && exact(resource))
            .or_else(|| first(&|resource| short(resource) && exact(resource)))
            .or_else(|| {
                first(&|resource| (named(resource) || short(resource)) && abbreviated(resource))
            })
            .ok_or_else(|| {
                let name = word.split('.').next().unwrap_or(word);
                Error::Other(format!("the server doesn't have a resource type {name:?}"))
            })
    }

    /// The resources of a category such as `all`, each in its preferred version.
    pub fn category(&self, word: &str) -> Vec<&Resource> {
        let mut found: Vec<&Resource> = Vec::new();
        for resource in
            self.resources.iter().filter(|resource| resource.categories.iter().any(|c| c == word))
        {
            if !found
                .iter()
                .any(|other| (&other.group, &other.plural) == (&resource.group, &resource.plural))
            {
                found.push(resource);
            }
        }
        found
    }

    /// The resource of an object.
    pub fn of_kind(&self, api_version: &str, kind: &str) -> Option<&Resource> {
        self.resources
            .iter()
            .find(|resource| resource.kind == kind && resource.api_version() == api_version)
    }
}

/// The resources below `/api` or `/apis`.
async fn below(client: &Client, root: &str) -> Result<Vec<Resource>, Error> {
    let document = client.get(root, AGGREGATED).await?;
    if document["kind"] == "APIGroupDiscoveryList" {
        return Ok(from_aggregated(&document));
    }
    // Servers before 1.30 have a document for each version. One whose server is down is left out.
    let of_groups = list(&document["groups"]).flat_map(|group| list(&group["versions"]));
    let versions =
        list(&document["versions"]).chain(of_groups.map(|version| &version["groupVersion"]));
    let paths = Vec::from_iter(versions.map(|version| format!("{root}/{}", text(version))));
    let documents = join_all(Vec::from_iter(paths.iter().map(|path| client.get(path, JSON)))).await;
    Ok(documents.iter().flatten().flat_map(from_version).collect())
}

fn from_aggregated(document: &Value) -> Vec<Resource> {
    let mut resources = Vec::new();
    for group in list(&document["items"]) {
        for version in list(&group["versions"]) {
            let served =
                list(&version["resources"]).filter(|entry| entry["responseKind"].is_object());
            resources.extend(served.map(|entry| Resource {
                group: text(&group["metadata"]["name"]),
                version: text(&version["version"]),
                kind: text(&entry["responseKind"]["kind"]),
                plural: text(&entry["resource"]),
                singular: text(&entry["singularResource"]),
                namespaced: entry["scope"] == "Namespaced",
                subresources:
                    list(&entry["subresources"]).map(|s| text(&s["subresource"])).collect(),
                ..common(entry)
            }));
        }
    }
    resources
}

fn from_version(document: &Value) -> Vec<Resource> {
    let group_version = text(&document["groupVersion"]);
    let (group, version) = group_version.split_once('/').unwrap_or(("", &group_version));
    let names = Vec::from_iter(list(&document["resources"]).map(|entry| text(&entry["name"])));
    let subresources = |plural: &str| {
        let below = names.iter().filter_map(|name| name.strip_prefix(plural)?.strip_prefix('/'));
        below.map(str::to_owned).collect()
    };
    let served = list(&document["resources"]).zip(&names).filter(|(_, name)| !name.contains('/'));
    let resource = |(entry, name): (&Value, &String)| Resource {
        group: group.to_owned(),
        version: version.to_owned(),
        kind: text(&entry["kind"]),
        plural: name.clone(),
        singular: text(&entry["singularName"]),
        namespaced: entry["namespaced"] == true,
        subresources: subresources(name),
        ..common(entry)
    };
    served.map(resource).collect()
}

/// The fields that both forms of discovery name alike.
fn common(resource: &Value) -> Resource {
    let texts = |field| list(&resource[field]).map(text).collect();
    Resource {
        short_names: texts("shortNames"),
        categories: texts("categories"),
        verbs: texts("verbs"),
        ..Resource::default()
    }
}

fn list(value: &Value) -> std::slice::Iter<'_, Value> {
    value.as_array().map(|items| items.iter()).unwrap_or_default()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn words_find_their_resources() {
        let version = |name: &str, resources: Value| {
            from_version(&json!({"groupVersion": name, "resources": resources}))
        };
        let pods =
            json!([{"name": "pods", "kind": "Pod", "shortNames": ["po"]}, {"name": "pods/log"}]);
        let scalers = json!([{"name": "scalers", "kind": "Scaler", "categories": ["all"]}]);
        let resources = [
            version("v1", pods),
            version("autoscaling/v2", scalers.clone()),
            version("autoscaling/v1", scalers),
            version("metrics.k8s.io/v1", json!([{"name": "pods", "kind": "PodMetrics"}])),
        ];
        let discovery = Discovery { resources: resources.concat() };
        for (word, path) in [
            ("po", "/api/v1/pods"),
            ("Pod", "/api/v1/pods"),
            ("pods.v1.", "/api/v1/pods"),
            ("pods.metrics", "/apis/metrics.k8s.io/v1/pods"),
            ("scaler.autoscaling", "/apis/autoscaling/v2/scalers"),
            ("scalers.v1.autoscaling", "/apis/autoscaling/v1/scalers"),
        ] {
            assert_eq!(discovery.find(word).unwrap().path(None, None), path, "{word}");
        }
        assert_eq!(discovery.find("pods").unwrap().subresources, ["log"]);
        assert_eq!(discovery.category("all").len(), 1);
        assert!(discovery.find("").is_err(), "it is not the resource without a singular");
        let error = discovery.find("pods.apps").unwrap_err().to_string();
        assert_eq!(error, "the server doesn't have a resource type \"pods\"");
    }
}
