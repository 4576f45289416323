//! Checks that a repository really has the layers that its image lists, and stores nothing.
//!
//! A CRI runtime skips the download of a layer that it holds, so its pull does not show that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use object_model::image_name::{Reference, pushed};

use super::{Failure, Login, Pull, Puller, Remote};
use crate::download::fetch_diff_id;
use crate::manifest::{Descriptor, diff_ids};
use crate::registry::{Registries, Repository};

/// What a repository says of an image.
struct Listing {
    repository: Repository,
    /// The digest of the configuration, which the repository has sent.
    config: String,
    /// The lowest first.
    diff_ids: Vec<String>,
    /// The blob of each layer, by diff id.
    layers: BTreeMap<String, Descriptor>,
}

impl Puller {
    /// Downloads and hashes these parts of an image: layers by their diff ids, and the
    /// configuration by its digest.
    #[doc(hidden)]
    pub async fn verify(
        &self,
        reference: &Reference,
        login: Option<&Login>,
        parts: &BTreeSet<String>,
    ) -> Result<(), String> {
        let pull = self.prepare(reference, Arc::default());
        let mut reasons = Vec::new();
        for repository in pull.repositories(login).map_err(describe)? {
            let url = repository.url().to_owned();
            match Box::pin(pull.verify_at(repository, parts)).await {
                Ok(()) => return Ok(()),
                Err(error) => reasons.push((url, error)),
            }
        }
        Err(describe(pull.unavailable(&reasons, true)))
    }

    /// The digest of an image's configuration, and its diff ids; `None` if no endpoint tells them.
    #[doc(hidden)]
    pub async fn listed_parts(
        &self,
        reference: &Reference,
        login: Option<&Login>,
    ) -> Option<(String, Vec<String>)> {
        let pull = self.prepare(reference, Arc::default());
        for repository in pull.repositories(login).ok()? {
            if let Ok(listing) = Box::pin(pull.list(repository)).await {
                return Some((listing.config, listing.diff_ids));
            }
        }
        None
    }

    /// The digest of the blob that a pushed image names for each of its parts.
    #[doc(hidden)]
    pub async fn pushed_blobs(
        &self,
        reference: &Reference,
    ) -> Result<BTreeMap<String, String>, String> {
        let pull = self.prepare(reference, Arc::default());
        let repository = pull.repository_at_masters().map_err(describe)?;
        let listing = Box::pin(pull.list(repository)).await.map_err(describe)?;

        let layers = listing.layers.into_iter().map(|(diff_id, blob)| (diff_id, blob.digest));
        Ok(layers.chain([(listing.config.clone(), listing.config)]).collect())
    }
}

impl Pull {
    /// The image's repository at each of its endpoints.
    fn repositories(&self, login: Option<&Login>) -> Result<Vec<Repository>, Failure> {
        if pushed::locate(&self.reference).is_some() {
            return Ok(vec![self.repository_at_masters()?]);
        }

        let file = self.sources.registries.as_deref();
        let registries =
            Registries::read(file, self.sources.mirrors_only).map_err(Failure::Invalid)?;
        let mut repositories = Vec::new();
        for endpoint in registries.endpoints(&self.reference) {
            let credential = login.map(|login| login.credential.clone());
            repositories.push(Repository::new(endpoint, credential)?);
        }
        Ok(repositories)
    }

    async fn verify_at(
        &self,
        repository: Repository,
        parts: &BTreeSet<String>,
    ) -> Result<(), Failure> {
        let Listing { repository, config, layers, .. } = self.list(repository).await?;
        for part in parts {
            if *part == config {
                continue;
            }
            let Some(blob) = layers.get(part) else {
                return Err(Failure::Invalid(format!("the registry's image does not list {part}")));
            };

            let found = fetch_diff_id(&repository, blob).await?;
            if found != *part {
                let digest = &blob.digest;
                return Err(Failure::Invalid(format!("{digest} has diff id {found}, not {part}")));
            }
        }
        Ok(())
    }

    async fn list(&self, repository: Repository) -> Result<Listing, Failure> {
        let Remote { repository, manifest, .. } = self.fetch_manifest(repository).await?;
        let config = repository.config(&manifest.config.digest).await?;
        let diff_ids = diff_ids(&config.text)
            .map_err(|error| Failure::Invalid(format!("{}: {error}", config.digest)))?;
        let layers = diff_ids.iter().cloned().zip(manifest.layers).collect();
        Ok(Listing { repository, config: config.digest, diff_ids, layers })
    }
}

/// The text of a failure for a pod's status, without the credentials that a URL may hold.
fn describe(failure: Failure) -> String {
    base::text::printable(&base::redact::urls(&failure.to_string())).into_owned()
}
