//! Conversion between the versions of a kind.
//!
//! Built-in kinds convert by their strategies. A stored custom resource carries its own
//! `apiVersion`, because the storage version of its definition may have changed since it was
//! written. It keeps its fields, or goes through the definition's conversion webhook.

use std::borrow::Cow;

use serde_json::{Value, json};

use super::{Registry, codec};
use api::admission::review;
use api::kinds::custom::conversion;
use api::{Kind, Object, Status};
use object_model::kind::custom;
use store_client::Entry;

/// How long a conversion webhook may take, as upstream.
const TIMEOUT_S: u64 = 30;

/// The conversion webhook of a kind.
pub(super) fn webhook(kind: &Kind) -> Option<&Value> {
    kind.scheme().custom_resource()?.conversion_webhook()
}

impl Registry {
    /// All kinds that serve the objects of this one.
    pub(super) fn versions(&self, kind: &Kind) -> Vec<Kind> {
        let kinds = self.catalog().now();
        kinds.iter().filter(|other| other.stored() == kind.stored()).cloned().collect()
    }

    /// Converts an object from one version to another. A custom object gets no defaults here, only
    /// where it comes from a client or from the store.
    pub(super) async fn convert(
        &self,
        from: &Kind,
        to: &Kind,
        object: Object,
    ) -> Result<Object, Status> {
        if from == to {
            return Ok(object);
        }

        let mut object = self.convert_partial(from, to, object).await?;
        if let Some(to) = to.scheme().custom_resource() {
            custom::prune(to, &mut object);
        }
        Ok(object)
    }

    /// [`Self::convert`] without a copy when the versions are equal.
    pub(super) async fn converted<'a>(
        &self,
        from: &Kind,
        to: &Kind,
        object: &'a Object,
    ) -> Result<Cow<'a, Object>, Status> {
        if from == to {
            return Ok(Cow::Borrowed(object));
        }
        self.convert(from, to, object.clone()).await.map(Cow::Owned)
    }

    /// Converts without defaulting or pruning, for an object that may be partial.
    pub(super) async fn convert_partial(
        &self,
        from: &Kind,
        to: &Kind,
        mut object: Object,
    ) -> Result<Object, Status> {
        if from == to {
            return Ok(object);
        }
        if to.scheme().custom_resource().is_none() {
            return Ok(codec::present(to, from.scheme().convert_to_storage(object)));
        }
        if let Some(webhook) = webhook(to) {
            return Ok(Box::pin(self.review(webhook, to, vec![object])).await?.remove(0));
        }
        object.set("/apiVersion", to.api_version());
        Ok(object)
    }

    /// Converts a stored object to the requested version.
    pub(super) async fn present(&self, kind: &Kind, mut stored: Object) -> Result<Object, Status> {
        if let Some(webhook) = webhook(kind)
            && stored.api_version() != kind.api_version()
        {
            stored = Box::pin(self.review_stored(webhook, kind, vec![stored])).await?.remove(0);
        }
        Ok(codec::present(kind, stored))
    }

    /// Converts those values of a page that need the webhook, in one call. They must then be read
    /// by [`codec::decode_or_skip`].
    pub(super) async fn convert_entries(
        &self,
        kind: &Kind,
        entries: Vec<&mut Entry>,
    ) -> Result<(), Status> {
        let Some(webhook) = webhook(kind) else { return Ok(()) };
        let decoded =
            entries.into_iter().filter_map(|entry| Some((codec::decode(entry).ok()?, entry)));
        let (objects, entries): (Vec<_>, Vec<_>) =
            decoded.filter(|(object, _)| object.api_version() != kind.api_version()).unzip();
        if !objects.is_empty() {
            let converted = Box::pin(self.review_stored(webhook, kind, objects)).await?;
            entries
                .into_iter()
                .zip(converted)
                .for_each(|(entry, one)| entry.value = codec::encode(&one));
        }
        Ok(())
    }

    /// Gives stored objects the defaults of their own versions, and has the webhook convert them.
    ///
    /// The results have no `apiVersion`. [`codec::present`] sets it, and finds no version whose
    /// defaults it would add.
    async fn review_stored(
        &self,
        webhook: &Value,
        to: &Kind,
        mut objects: Vec<Object>,
    ) -> Result<Vec<Object>, Status> {
        if let Some(kind) = to.scheme().custom_resource() {
            objects.iter_mut().for_each(|object| custom::set_stored_defaults(kind, object));
        }

        let mut converted = self.review(webhook, to, objects).await?;
        for object in &mut converted {
            object.remove("/apiVersion");
        }
        Ok(converted)
    }

    async fn review(
        &self,
        webhook: &Value,
        to: &Kind,
        objects: Vec<Object>,
    ) -> Result<Vec<Object>, Status> {
        let sent: Vec<_> = objects.iter().map(Object::as_value).collect();
        let request = json!({
            "uid": super::new_uid(),
            "desiredAPIVersion": to.api_version(),
            "objects": sent,
        });
        let sent_review = review::new(
            "apiextensions.k8s.io",
            "ConversionReview",
            &webhook["conversionReviewVersions"],
            request,
        );
        let reply = self.post(&webhook["clientConfig"], TIMEOUT_S, &sent_review).await;
        let response = reply.and_then(|reply| review::response(&sent_review, &reply));
        response.and_then(|response| conversion::converted(to, &objects, &response)).map_err(
            |why| {
                Status::new(
                    500,
                    "",
                    format!("conversion webhook for {} failed: {why}", objects[0].gvk()),
                )
            },
        )
    }
}
