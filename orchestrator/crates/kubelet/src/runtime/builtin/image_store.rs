//! The node's own store of images. It also holds those of `image` volumes, under any runtime.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use tonic::async_trait;

use crate::Config;
use crate::runtime::ImageService;
use crate::worker::run_blocking;
use images::{Cause, Image, ImageError, ImageStore, Login, Puller, Reference};

pub(crate) struct Images {
    pub(crate) store: ImageStore,
    puller: Puller,
    data_dir: PathBuf,
}

impl Images {
    pub(crate) fn new(store: ImageStore, config: &Config) -> Self {
        let puller = Puller::new(store.clone(), config.images.clone());
        Self { store, puller, data_dir: config.data_dir.clone() }
    }
}

#[async_trait]
impl ImageService for Images {
    async fn find(&self, reference: &Reference) -> Result<Option<Image>, String> {
        let (store, reference) = (self.store.clone(), reference.clone());
        let find = move || {
            let found = store.find(&reference)?;
            found.iter().for_each(|image| store.touch(image));
            Ok::<_, ImageError>(found)
        };
        run_blocking(find).await.map_err(|error| error.to_string())
    }

    async fn pull(&self, reference: &Reference, logins: Vec<Login>) -> Result<Image, String> {
        self.puller.pull(reference, logins, Arc::default()).await.map_err(|error| {
            if error.cause() == Cause::Unreachable {
                format!("{error}; an image from a file needs no registry: {}", self.import_hint())
            } else {
                error.to_string()
            }
        })
    }

    async fn list(&self) -> Result<BTreeMap<String, Image>, String> {
        let store = self.store.clone();
        run_blocking(move || store.list()).await.map_err(|error| error.to_string())
    }

    async fn remove_unused(&self) -> Result<Vec<String>, String> {
        let store = self.store.clone();
        let removed = run_blocking(move || images::gc::remove_unused(&store)).await;
        removed.map_err(|error| error.to_string())
    }

    fn folder(&self) -> PathBuf {
        self.data_dir.join("images")
    }

    fn import_hint(&self) -> String {
        format!("orchestrator image import --data-dir {} FILE", self.data_dir.display())
    }
}
