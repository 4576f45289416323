//! Admission of pods that name an image which was pushed to the cluster.
//!
//! Such a name is replaced by its full one, with the digest that its tag has now. So no node asks a
//! public registry for it, whatever its release or runtime, and a pod keeps its image when the tag
//! moves. A tag that does not exist yet gets the full name too, if its repository does.
//!
//! Until the first push a new pod reads nothing: its transaction compares that there was none.

use std::sync::atomic::Ordering;

use super::{Registry, Subresource, codec, key};
use api::kinds::{NAMESPACE, POD, mirror_pod};
use api::{Key, Kind, Object, Status};
use image_name::Reference;
use image_name::pushed::{self, PUBLIC_NAMESPACE, REGISTRY};
use store_client::{Range, Txn};

/// The lists in a pod whose items name images, and where in an item.
const FIELDS: [(&str, &str); 4] = [
    ("/spec/containers", "/image"),
    ("/spec/initContainers", "/image"),
    ("/spec/ephemeralContainers", "/image"),
    ("/spec/volumes", "/image/reference"),
];

/// The images of a pod's containers and volumes, each with its JSON pointer.
pub fn pod_images(pod: &Object) -> Vec<(String, &str)> {
    let mut images = Vec::new();
    for (list, field) in FIELDS {
        for (nth, item) in pod.items(list).iter().enumerate() {
            let image = item.pointer(field).and_then(|image| image.as_str());
            images.extend(image.map(|image| (format!("{list}/{nth}{field}"), image)));
        }
    }
    images
}

impl Registry {
    /// Has admission look for pushed images from now on, which saves the next pod a refused write.
    pub fn expect_pushed_images(&self) {
        self.shared.has_pushed_images.store(true, Ordering::Relaxed);
    }

    /// Gives a new pod its pushed images. Returns false if it has not looked for any: then the write
    /// must compare that [`key::IMAGES_IN_USE`] is absent.
    pub(super) async fn pin_images(&self, kind: &Kind, new: &mut Object) -> Result<bool, Status> {
        if kind != &*POD {
            return Ok(true);
        }
        if !self.shared.has_pushed_images.load(Ordering::Relaxed) {
            return Ok(false);
        }
        self.pin_other_images(None, new).await.map(|()| true)
    }

    /// [`Self::pin_images`] after such a write was refused.
    #[tasks::boxed]
    pub(super) async fn pin_images_late(&self, new: &mut Object) -> Result<bool, Status> {
        let in_use = self.store().get(key::IMAGES_IN_USE).await;
        if in_use.map_err(|error| codec::store_error(&error))?.is_some() {
            self.expect_pushed_images();
        }
        self.pin_images(&POD, new).await
    }

    /// The same for the images that an update changes or adds.
    pub(super) async fn pin_changed_images(
        &self,
        (kind, subresource): (&Kind, Subresource),
        before: &Object,
        after: &mut Object,
    ) -> Result<(), Status> {
        if subresource == Subresource::Status || kind != &*POD {
            return Ok(());
        }
        self.pin_other_images(Some(before), after).await
    }

    #[tasks::boxed]
    async fn pin_other_images(
        &self,
        before: Option<&Object>,
        pod: &mut Object,
    ) -> Result<(), Status> {
        // Its node runs what its file says.
        if mirror_pod::is_mirror(pod) {
            return Ok(());
        }
        let mut changes = Vec::new();
        for (pointer, image) in pod_images(pod) {
            if before.and_then(|before| before.get(&pointer)).is_none_or(|former| former != image) {
                let pinned = self.pushed_image(pod.namespace().unwrap_or_default(), image).await?;
                changes.extend(pinned.map(|pinned| (pointer, pinned)));
            }
        }
        for (pointer, pinned) in changes {
            *pod.get_mut(&pointer).expect("it was just read") = pinned.into();
        }
        Ok(())
    }

    /// The name that a pod of this namespace gets in the place of `image`, if any.
    #[tasks::boxed]
    pub async fn pushed_image(
        &self,
        namespace: &str,
        image: &str,
    ) -> Result<Option<String>, Status> {
        let Ok(image) = Reference::parse(image) else { return Ok(None) };
        let (owners, name) = match pushed::locate(&image) {
            None => (vec![namespace, PUBLIC_NAMESPACE], pushed::repository(&image.name())),
            Some((owner, name)) if pushed::is_usable(owner, namespace) && image.tag().is_some() => {
                (vec![owner], name)
            }
            Some(_) => return Ok(None),
        };
        for owner in owners {
            let prefix = match self.lookup(&NAMESPACE, &Key::cluster(owner)).await {
                Err(status) if status.is_not_found() => continue,
                found => key::image_repository(&key::images_of(owner, found?.uid()), &name),
            };
            let manifests = Range::prefix(key::image_record(&prefix, key::IMAGE_MANIFESTS, ""));
            let tag = key::image_record(&prefix, key::IMAGE_TAGS, image.tag().unwrap_or_default());
            let both = Txn::new()
                .read(&Range { limit: 1, keys_only: true, ..manifests })
                .read(&Range::key(tag));
            let found = self.store().txn(both).await.map_err(|error| codec::store_error(&error))?;
            if found.entry(0).is_some() {
                let tagged = found.entry(1).and_then(|tag| str::from_utf8(&tag.value).ok());
                let tag = image.tag().map(|tag| format!(":{tag}")).unwrap_or_default();
                let digest = image.digest().or(tagged).map(|digest| format!("@{digest}"));
                return Ok(Some(format!(
                    "{REGISTRY}/{owner}/{name}{tag}{}",
                    digest.unwrap_or_default()
                )));
            }
        }
        Ok(None)
    }
}
