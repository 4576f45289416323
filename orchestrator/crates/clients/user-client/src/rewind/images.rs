//! The pushed images of a namespace that was deleted.
//!
//! Images belong to a namespace's uid, so the new namespace starts without any. Each repository gets
//! a step, as if it were a deleted object.

use std::collections::{BTreeMap, BTreeSet};

use object_model::Object;
use object_model::image_name::{Reference, pushed};
use serde_json::{Value, json};

use crate::rewind::past::{Contents, Data, Versions};
use crate::rewind::text;
use crate::{Client, Error, JSON, Resource};

pub(crate) const GONE: &str = "the cluster no longer has this pushed image; push it again";

pub(crate) enum Images {
    /// A repository that a POST to `path` brings back, with these tags or digests.
    Kept { path: String, versions: Vec<String> },
    /// An image that a pod ran, and that was removed. Its step fails.
    Gone,
}

/// Adds the images that the earlier namespace with this uid had, and today's lacks.
pub(crate) async fn find(
    client: &Client,
    namespace: &str,
    uid: &str,
    contents: &mut Contents,
) -> Result<(), Error> {
    let path = format!("/v2/_images/{namespace}/{uid}");
    let kept = match list(client, &path).await {
        Err(error) if error.code() == Some(403) => {
            contents.forbidden.push("pushed images".to_owned());
            return Ok(());
        }
        kept => kept?,
    };
    let live = list(client, &format!("/v2/_images/{namespace}")).await?;

    let mut repositories = BTreeMap::<&str, Vec<String>>::new();
    for image in &kept {
        let repository = text(&image["name"]);
        let version = image["tag"].as_str().unwrap_or_else(|| text(&image["digest"]));
        if !has(&live, repository, version) {
            repositories.entry(repository).or_default().push(version.to_owned());
        }
    }
    for (repository, versions) in repositories {
        let path = crate::with_query(&path, &[("repository", repository)]);
        contents.objects.push(as_object(namespace, repository, Images::Kept { path, versions }));
    }

    for image in missing(&contents.objects, namespace, &[kept, live].concat()) {
        contents.objects.push(as_object(namespace, &image, Images::Gone));
    }
    Ok(())
}

async fn list(client: &Client, path: &str) -> Result<Vec<Value>, Error> {
    match client.get(path, JSON).await {
        // The namespace does not exist, or the server is of an older release.
        Err(error) if error.code() == Some(404) => Ok(Vec::new()),
        list => Ok(list?["images"].as_array().cloned().unwrap_or_default()),
    }
}

fn has(images: &[Value], repository: &str, version: &str) -> bool {
    let mut own = images.iter().filter(|image| image["name"] == repository);
    own.any(|image| image["tag"] == version || image["digest"] == version)
}

/// The namespace's own images that its earlier pods ran, and that are not `available`.
pub(crate) fn missing(
    objects: &[Versions],
    namespace: &str,
    available: &[Value],
) -> BTreeSet<String> {
    let earlier = objects.iter().filter_map(|versions| versions.past.as_ref());
    let pods = earlier.filter(|object| object.kind() == "Pod");
    let containers =
        pods.flat_map(|pod| [pod.items("/spec/initContainers"), pod.items("/spec/containers")]);
    let name_if_missing = |container: &Value| {
        // Admission has written `REGISTRY/NAMESPACE/NAME:TAG@DIGEST`.
        let (named, digest) = text(&container["image"]).split_once('@')?;
        let reference = Reference::parse(named).ok()?;
        let (owner, repository) = pushed::locate(&reference)?;
        let (separator, version) = match named.rsplit_once(':') {
            Some((_, tag)) => (':', tag),
            None => ('@', digest),
        };
        if owner != namespace || has(available, &repository, version) {
            return None;
        }
        Some(format!("{repository}{separator}{version}"))
    };
    containers.flatten().filter_map(name_if_missing).collect()
}

fn as_object(namespace: &str, name: &str, images: Images) -> Versions {
    Versions {
        resource: Resource { kind: "Image".to_owned(), namespaced: true, ..Resource::default() },
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        past: Object::from_value(json!({"metadata": {"name": name}})),
        live: None,
        data: Some(Data::Images(images)),
    }
}
