//! Who may do what with a repository.
//!
//! For RBAC a repository is an object of the resource `images`, in its namespace. A node has no role:
//! it may read the images that its own pods name, and their parts.

use std::collections::BTreeSet;

use api::kinds::mirror_pod;
use api::rbac::Attributes;
use api::{Key, Object};
use object_model::image_name::Reference;
use object_model::image_name::pushed::{self, PUBLIC_NAMESPACE};
use object_model::image_name::resolution::pod_images;
use registry::{codec, key};
use store_client::Range;

use crate::digest::Digest;
use crate::records::Repository;
use crate::respond::Error;
use crate::route::{RepositoryPath, Target, Version};
use crate::{Call, ImageRegistry};

/// The API group of [`RESOURCE`].
pub const GROUP: &str = "orchestrator.local";
/// What roles call the repositories of a namespace.
pub const RESOURCE: &str = "images";
/// The manifests of one image that are searched for a digest.
const MANIFESTS_MAX: usize = 256;

impl Call<'_> {
    /// Fails unless the user's roles allow the verb on a repository, or with no name on all.
    pub(crate) async fn require(
        &self,
        verb: &str,
        namespace: &str,
        name: &str,
    ) -> Result<(), Error> {
        let group = GROUP;
        let resource = RESOURCE;
        let request =
            Attributes { verb, group, resource, namespace, name, ..Attributes::default() };
        Ok(self.server.authorize(self.user, &request).await?)
    }
}

/// Moving a tag needs `update` too, which only the store can tell.
fn verb(target: &Target, method: &str) -> &'static str {
    match (target, method) {
        (Target::Uploads | Target::Upload(_), _) | (_, "PUT") => "create",
        (_, "DELETE") => "delete",
        _ => "get",
    }
}

impl ImageRegistry {
    /// The repository of a request that is allowed.
    #[tasks::boxed]
    pub(crate) async fn admit(
        &self,
        call: &Call<'_>,
        path: RepositoryPath,
        target: &Target,
    ) -> Result<Repository, Error> {
        let verb = verb(target, call.head.method.as_str());
        let of_node = match call.user.node().filter(|_| verb == "get") {
            Some(node) => Some(self.versions_on(node, &path).await?),
            None => call.require(verb, &path.namespace, &path.name).await.map(|()| None)?,
        };
        let unrelated = || Error::denied("no pod of this node has that image");
        if of_node.as_ref().is_some_and(Vec::is_empty) {
            return Err(unrelated());
        }
        let name = &path.namespace;
        let namespace = self.namespace(name).await?.ok_or_else(|| {
            let why = "the name of a repository begins with its namespace";
            Error::not_found("NAME_UNKNOWN", format!("there is no namespace {name}; {why}"))
        })?;
        if verb == "create" && namespace.is_terminating {
            return Err(Error::denied(format!("namespace {name} is being deleted")));
        }
        let repository = Repository { path, namespace };
        match of_node {
            Some(versions) if !self.is_part_of(&repository, &versions, target).await? => {
                Err(unrelated())
            }
            _ => Ok(repository),
        }
    }

    /// The pods of a node, in one namespace or in all. They come from the store, because the node may
    /// have seen a pod through another master.
    #[tasks::boxed]
    pub(crate) async fn pods_on(
        &self,
        node: &str,
        namespace: Option<&str>,
    ) -> Result<Vec<Object>, Error> {
        let prefix = match namespace {
            Some(namespace) => key::pod_by_node(node, &Key::namespaced(namespace, "")),
            None => key::pods_by_node(node),
        };
        let found = self.objects.store().range(&Range::prefix(prefix)).await?;
        Ok(found.entries.iter().filter_map(|entry| codec::decode(entry).ok()).collect())
    }

    /// The images of a repository that the pods of a node name.
    async fn versions_on(&self, node: &str, path: &RepositoryPath) -> Result<Vec<Version>, Error> {
        let namespace = Some(&*path.namespace).filter(|name| *name != PUBLIC_NAMESPACE);
        Ok(versions_in(&self.pods_on(node, namespace).await?, path))
    }

    /// Whether a request is for one of these images, or for a part of one.
    async fn is_part_of(
        &self,
        repository: &Repository,
        versions: &[Version],
        target: &Target,
    ) -> Result<bool, Error> {
        let wanted = match target {
            Target::Manifest(version) if versions.contains(version) => return Ok(true),
            Target::Manifest(Version::Digest(digest)) | Target::Blob(digest) => digest,
            _ => return Ok(false),
        };
        for version in versions {
            let mut manifests = Vec::from_iter(self.resolve(repository, version).await?);
            let mut seen = BTreeSet::new();
            while let Some(digest) = manifests.pop().filter(|_| seen.len() < MANIFESTS_MAX) {
                if !seen.insert(digest.clone()) {
                    continue;
                }
                let record = self.manifest(repository, &digest).await?.unwrap_or_default();
                if [&digest]
                    .into_iter()
                    .chain(&record.manifests)
                    .chain(&record.blobs)
                    .any(|part| part == wanted)
                {
                    return Ok(true);
                }
                // A node takes its own platform, which most indexes have first.
                manifests.extend(record.manifests.into_iter().rev());
            }
        }
        Ok(false)
    }
}

/// A node can make a mirror pod with any image, so those count only for the images of everybody.
fn versions_in(pods: &[Object], path: &RepositoryPath) -> Vec<Version> {
    let counts = |pod: &&Object| path.namespace == PUBLIC_NAMESPACE || !mirror_pod::is_mirror(pod);
    let images = pods.iter().filter(counts).flat_map(pod_images).map(|image| image.resolved);
    let version = |image: &str| {
        let reference = Reference::parse(image).ok()?;
        pushed::locate(&reference)
            .filter(|(namespace, name)| *namespace == path.namespace && *name == path.name)?;
        match reference.digest() {
            Some(digest) => Digest::parse(digest).ok().map(Version::Digest),
            None => reference.tag().map(|tag| Version::Tag(tag.to_owned())),
        }
    };
    BTreeSet::from_iter(images).into_iter().filter_map(version).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_mirror_pod_gives_its_node_only_the_images_of_everybody() {
        for (namespace, is_mirror, count) in
            [("a", false, 1), ("a", true, 0), (PUBLIC_NAMESPACE, true, 1)]
        {
            let images = ["shop:v1", "cart:v2", "shop/cart:v3"]
                .map(|name| json!({"image": format!("{}/{namespace}/{name}", pushed::REGISTRY)}));
            let mut pod = Object::from_value(json!({"spec": {"containers": images}})).unwrap();
            if is_mirror {
                pod.set_annotation("kubernetes.io/config.mirror", "");
            }
            let path = RepositoryPath::parse(&format!("{namespace}/shop")).unwrap();
            assert_eq!(versions_in(&[pod], &path), vec![Version::Tag("v1".into()); count]);
        }
    }
}
