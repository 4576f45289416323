//! The images that were pushed to the namespace. Each difference gets a step, as if it were an object.
//!
//! A tag that has moved is pushed again with its earlier manifest, which the registry keeps for some
//! hours. Images belong to a namespace's uid, so a deleted namespace first gets its repositories back.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Method, Request, request};
use object_model::Object;
use object_model::image_name::{Reference, pushed, resolution};
use serde_json::{Value, json};

use crate::rewind::past::{Contents, Data, Versions};
use crate::rewind::references::{self, IMAGE};
use crate::rewind::scope::{Scope, goes_back, is_revision};
use crate::rewind::{items, text};
use crate::{Client, Error, JSON, Resource, with_query};

pub(crate) const GONE: &str = "the cluster no longer has this pushed image; push it again";

pub(crate) enum Images {
    /// A repository that a POST to `path` brings back, with these tags or digests.
    Kept { path: String, versions: Vec<String> },
    /// A tag that has moved or was removed, with its earlier image.
    Tag(Image),
    /// A removed image without which an earlier workload cannot start. Its step fails.
    Gone,
    /// A removed image that no workload used, or whose tag has another image now.
    Removed,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Image {
    pub(crate) repository: String,
    pub(crate) tag: Option<String>,
    pub(crate) digest: String,
}

/// The registry's lists of a namespace's images.
#[derive(Default)]
pub(crate) struct Lists {
    pub(crate) earlier: Vec<Image>,
    pub(crate) live: Vec<Image>,
    /// The images that the earlier namespace had at its deletion, and the path of that list.
    pub(crate) orphans: Vec<Image>,
    pub(crate) orphans_path: Option<String>,
}

impl Image {
    /// `REPOSITORY:TAG`, or else `REPOSITORY@DIGEST`.
    pub(crate) fn name(&self) -> String {
        match &self.tag {
            Some(tag) => format!("{}:{tag}", self.repository),
            None => self.pinned_name(),
        }
    }

    fn pinned_name(&self) -> String {
        format!("{}@{}", self.repository, self.digest)
    }
}

/// The [`Image::name`] that an image of a pod or a template has if it is a pushed one.
pub(crate) fn short_name(image: &str) -> Option<String> {
    let reference = Reference::parse(image).ok()?;
    let repository = match pushed::locate(&reference) {
        Some((_, repository)) => repository,
        None => pushed::repository(&reference.name()),
    };
    Some(match reference.tag() {
        Some(tag) => format!("{repository}:{tag}"),
        None => format!("{repository}@{}", reference.digest()?),
    })
}

/// The namespace's tags that admission has resolved for a pod, with their digests of that moment.
pub(crate) fn resolved(pod: &Object, namespace: &str) -> Vec<Image> {
    let prefix = format!("{}/{namespace}/", pushed::REGISTRY);
    let parse = |image: &str| {
        let (name, digest) = image.strip_prefix(prefix.as_str())?.split_once('@')?;
        let (repository, tag) = name.split_once(':')?;
        Some(Image { repository: repository.into(), tag: Some(tag.into()), digest: digest.into() })
    };

    let mut images = resolution::pod_images(pod);
    // A container that was added for debugging is no reason to replace the pod.
    images.retain(|image| !image.pointer.starts_with("/spec/ephemeralContainers"));
    images.retain(|image| image.resolved != resolution::requested(pod, image.written));
    images.iter().filter_map(|image| parse(image.resolved)).collect()
}

/// The earlier digest of a tag, if the tag has it after the rewind.
pub(crate) fn rewound_digest<'a>(contents: &'a Contents, name: &str) -> Option<&'a str> {
    if contents.may_be_other_team || contents.denied.contains(&format!("image/{name}")) {
        return None;
    }
    contents.tags.get(name).map(String::as_str)
}

/// Adds the images that differ. `earlier_uid` is that of the namespace, if it was deleted since.
pub(crate) async fn find(
    client: &Client,
    earlier_uid: Option<&str>,
    contents: &mut Contents,
) -> Result<(), Error> {
    // The pods of all namespaces use the public tags. An old server would list today's as the earlier.
    if contents.namespace == pushed::PUBLIC_NAMESPACE || contents.unread.is_old_server {
        return Ok(());
    }

    if contents.backup.is_some() {
        let why = "only the history has their earlier images".to_owned();
        contents.unread.unchecked.insert("pushed tags", why);
        return Ok(());
    }

    let lists = fetch(client, earlier_uid, contents).await;
    match lists {
        Err(error) if error.code() == Some(403) => {
            contents.unread.forbidden.push("pushed images".to_owned())
        }
        lists => compare(&lists?, contents),
    }
    Ok(())
}

async fn fetch(
    client: &Client,
    earlier_uid: Option<&str>,
    contents: &Contents,
) -> Result<Lists, Error> {
    let path = format!("/v2/_images/{}", contents.namespace);
    let orphans_path = earlier_uid.map(|uid| format!("{path}/{uid}"));
    let at = contents.at.to_string();
    let earlier_path = with_query(orphans_path.as_ref().unwrap_or(&path), &[("at", &at)]);

    let earlier = list(client, &earlier_path).await?;
    let live = list(client, &path).await?;
    let orphans = match &orphans_path {
        Some(path) => list(client, path).await?,
        None => Vec::new(),
    };
    Ok(Lists { earlier, live, orphans, orphans_path })
}

async fn list(client: &Client, path: &str) -> Result<Vec<Image>, Error> {
    let list = match client.get(path, JSON).await {
        // The namespace does not exist, or the server takes no images.
        Err(error) if matches!(error.code(), Some(404 | 501)) => Value::Null,
        list => list?,
    };
    let image = |item: &Value| Image {
        repository: text(&item["name"]).to_owned(),
        tag: item["tag"].as_str().map(str::to_owned),
        digest: text(&item["digest"]).to_owned(),
    };
    Ok(items(&list["images"]).iter().map(image).collect())
}

/// Adds an object for each repository and tag that has to go back, and fills in [`Contents::tags`].
pub(crate) fn compare(lists: &Lists, contents: &mut Contents) {
    let used = used_names(contents);
    let is_whole = matches!(contents.scope, Scope::Namespace);
    if let Some(path) = &lists.orphans_path {
        for (repository, versions) in lost_repositories(lists) {
            if is_whole || used.iter().any(|name| name.split([':', '@']).next() == Some(repository))
            {
                let path = with_query(path, &[("repository", repository)]);
                add(contents, repository, [Some(""), None], Images::Kept { path, versions });
            }
        }
    }

    // A live tag wins over that of the deleted namespace.
    let mut digests = BTreeMap::new();
    for image in lists.orphans.iter().chain(&lists.live) {
        digests.insert(image.name(), image.digest.as_str());
        digests.insert(image.pinned_name(), image.digest.as_str());
    }

    for (name, image) in earlier_images(lists, contents) {
        let pinned_name = image.pinned_name();
        let exists = digests.contains_key(&pinned_name);
        let is_used = used.contains(&name) || (!exists && used.contains(&pinned_name));
        let is_wanted = is_used || (is_whole && image.tag.is_some());
        if !is_wanted {
            continue;
        }

        if exists {
            contents.tags.insert(name.clone(), image.digest.clone());
        }
        let live = digests.get(&name).copied();
        let step = match live {
            Some(digest) if digest == image.digest => continue,
            _ if exists => Images::Tag(image.clone()),
            None if is_used => Images::Gone,
            _ => Images::Removed,
        };
        add(contents, &name, [Some(image.digest.as_str()), live], step);
    }
}

/// The tags and digests that the deleted namespace had and today's lacks, by repository.
fn lost_repositories(lists: &Lists) -> BTreeMap<&str, Vec<String>> {
    let live = BTreeSet::from_iter(
        lists.live.iter().flat_map(|image| [image.name(), image.pinned_name()]),
    );
    let mut repositories = BTreeMap::<&str, Vec<String>>::new();
    for image in &lists.orphans {
        if !live.contains(&image.name()) || !live.contains(&image.pinned_name()) {
            let version = image.tag.as_ref().unwrap_or(&image.digest);
            repositories.entry(&image.repository).or_default().push(version.clone());
        }
    }
    repositories
}

/// The earlier images by name. A deleted namespace also needs those that only its pods still had.
fn earlier_images(lists: &Lists, contents: &Contents) -> BTreeMap<String, Image> {
    let mut images = Vec::new();
    if lists.orphans_path.is_some() {
        let objects = contents.objects.iter().filter_map(|versions| versions.past.as_ref());
        images.extend(objects.flat_map(|pod| resolved(pod, &contents.namespace)));
    }
    images.extend_from_slice(&lists.earlier);
    images.into_iter().map(|image| (image.name(), image)).collect()
}

/// The [`short_name`]s of the images of the objects that go back.
fn used_names(contents: &Contents) -> BTreeSet<String> {
    let users =
        contents.objects.iter().filter(|versions| goes_back(versions) && !is_revision(versions));
    let mut names = BTreeSet::new();
    for past in users.filter_map(|versions| versions.past.as_ref()) {
        let images = references::of(past).into_iter().filter(|target| target.kind == IMAGE);
        names.extend(images.filter_map(|target| short_name(&target.name)));
        names.extend(resolved(past, &contents.namespace).iter().map(Image::name));
    }
    names
}

/// Adds an object whose versions hold the earlier and the live digest.
fn add(contents: &mut Contents, name: &str, digests: [Option<&str>; 2], images: Images) {
    let resource = Resource { kind: IMAGE.to_owned(), namespaced: true, ..Resource::default() };
    let sides = digests.map(|digest| Object::from_value(json!({"digest": digest?})));
    let versions = Versions::new(resource, &contents.namespace, name, sides);
    contents.objects.push(Versions { data: Some(Data::Images(images)), ..versions });
}

impl Images {
    pub(crate) async fn restore(&self, client: &Client, versions: &Versions) -> Result<(), Error> {
        match self {
            Self::Kept { path, .. } => client.json(Method::POST, path, None).await.map(drop),
            Self::Tag(image) => move_tag(client, image, versions).await,
            Self::Gone | Self::Removed => Err(Error::Other(GONE.to_owned())),
        }
    }
}

/// Pushes the earlier manifest under its tag, unless the tag has moved since it was shown.
async fn move_tag(client: &Client, image: &Image, shown: &Versions) -> Result<(), Error> {
    let namespace = &shown.namespace;
    let live = list(client, &format!("/v2/_images/{namespace}")).await?;
    let digest =
        live.iter().find(|other| other.name() == shown.name).map(|other| other.digest.as_str());
    if digest != shown.live.as_ref().and_then(|live| live.text("/digest")) {
        return Err(Error::Other("it has changed since it was shown".to_owned()));
    }

    let manifests = format!("/v2/{namespace}/{}/manifests", image.repository);
    let get = with_body(Request::get(format!("{manifests}/{}", image.digest)), Bytes::new())?;
    let (head, body) = client.send(get).await?.into_parts();
    let manifest = client.collect(body).await?;
    if !head.status.is_success() {
        return Err(Error::of_response(head.status, &manifest));
    }

    let mut put = Request::put(format!("{manifests}/{}", image.tag.as_deref().unwrap_or_default()));
    if let Some(media_type) = head.headers.get(CONTENT_TYPE) {
        put = put.header(CONTENT_TYPE, media_type);
    }
    client.open(with_body(put, manifest)?).await.map(drop)
}

fn with_body(request: request::Builder, body: Bytes) -> Result<Request<Bytes>, Error> {
    request.body(body).map_err(|error| Error::Other(format!("cannot make the request: {error}")))
}
