//! Where a master keeps the repositories, and how they are opened.

use std::path::PathBuf;

use anyhow::Context as _;

use crate::keys::{self, Keys};
use crate::volume::claim_of;
use bucket::Location;
use restic::{Repository, Restore, Version, WrongPassword};
use store_client::Store;

const VOLUMES: &str = "volumes";
const CLUSTERS: &str = "clusters";

/// The folder or bucket of the snapshots, as the place of the volumes too.
#[derive(Debug, Clone)]
pub struct Place {
    /// The snapshots lie directly in it.
    pub location: Location,
    /// Read at each use.
    pub passphrase_file: Option<PathBuf>,
}

impl Place {
    /// Fails if the passphrase cannot be read.
    pub fn check(&self) -> anyhow::Result<()> {
        self.passphrase_file.iter().try_for_each(|path| keys::read_passphrase(path).map(drop))
    }

    /// The path or URL of the repositories' folder.
    pub fn url(&self) -> String {
        self.location.url(VOLUMES)
    }

    /// Derives the passwords, and checks the passphrase.
    #[tasks::boxed]
    pub async fn open(&self, store: &Store) -> anyhow::Result<Repositories> {
        self.open_with(keys::secret(store).await?).await
    }

    pub(crate) async fn open_with(&self, secret: Vec<u8>) -> anyhow::Result<Repositories> {
        let file = self.passphrase_file.clone();
        let keys =
            tokio::task::spawn_blocking(move || Keys::new(&secret, file.as_deref())).await??;
        let volumes = self.location.below(VOLUMES);
        let cluster = volumes.below(CLUSTERS).below(&keys.cluster_id);
        let is_begun = keys.verify(&cluster, &self.url()).await?;
        Ok(Repositories { volumes, cluster, keys, is_begun })
    }
}

/// The repositories of one cluster in a place. Each has the name of its PersistentVolume.
#[derive(Clone)]
pub struct Repositories {
    volumes: Location,
    /// The cluster's own files.
    pub(crate) cluster: Location,
    keys: Keys,
    is_begun: bool,
}

impl Repositories {
    /// The password with which restic opens a repository.
    pub fn password(&self, name: &str) -> String {
        self.keys.password(name)
    }

    /// Where a repository is, or would be.
    pub fn location(&self, name: &str) -> Location {
        self.volumes.below(name)
    }

    /// A repository; `None` if there is none.
    #[tasks::boxed]
    pub async fn open(&self, name: &str) -> anyhow::Result<Option<Repository>> {
        Repository::open(self.location(name), &self.password(name)).await.map_err(explain)
    }

    /// A repository for a backup, which leaves `spare_bytes` free on its disk.
    pub(crate) async fn create(
        &mut self,
        name: &str,
        spare_bytes: u64,
    ) -> anyhow::Result<Repository> {
        let location = self.location(name).leaving_free(spare_bytes);
        // An existing repository proves the passphrase before that is recorded.
        if !self.is_begun {
            self.open(name).await?;
            self.keys.record(&self.cluster).await?;
            self.is_begun = true;
        }
        Repository::open_or_create(location, &self.password(name)).await.map_err(explain)
    }

    /// The names of all repositories in the place, none of which is opened.
    #[tasks::boxed]
    pub async fn folders(&self) -> anyhow::Result<Vec<String>> {
        self.volumes.folders().await
    }

    /// The names of the repositories, without those of other clusters.
    #[tasks::boxed]
    pub async fn names(&self) -> anyhow::Result<Vec<String>> {
        let mut names = Vec::new();
        for name in self.volumes.folders().await?.into_iter().filter(|name| name != CLUSTERS) {
            match self.open(&name).await {
                Ok(None) => {}
                Err(error) if error.is::<WrongPassword>() => {}
                // Whoever opens it gets the error.
                Ok(Some(_)) | Err(_) => names.push(name),
            }
        }
        Ok(names)
    }

    /// The versions of a volume, oldest first.
    #[tasks::boxed]
    pub async fn versions(&self, name: &str) -> anyhow::Result<Vec<Version>> {
        match self.open(name).await? {
            Some(repository) => repository.versions().await,
            None => Ok(Vec::new()),
        }
    }

    /// The newest version whose file can be read.
    pub(crate) async fn newest(&self, name: &str) -> anyhow::Result<Option<Version>> {
        let Some(repository) = self.open(name).await? else { return Ok(None) };
        Ok(repository.readable_versions().await?.0.pop())
    }

    /// The repositories whose newest version is of this claim, which need not exist any more. The
    /// one that was written last comes last.
    #[tasks::boxed]
    pub async fn of_claim(&self, namespace: &str, name: &str) -> anyhow::Result<Vec<String>> {
        let (claim, mut found) = (format!("{namespace}/{name}"), Vec::new());
        for name in self.names().await? {
            match self.newest(&name).await {
                Ok(Some(newest)) if claim_of(&newest) == Some(&claim) => {
                    found.push((newest.time, name))
                }
                // The damage of another claim's repository must not stand in the way.
                Err(error) if !error.is::<restic::Damaged>() => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        found.sort();
        Ok(found.into_iter().map(|(_, name)| name).collect())
    }

    /// A version as a source of files. `version` is its id, or the beginning of that.
    #[tasks::boxed]
    pub async fn read(&self, name: &str, version: &str) -> anyhow::Result<Restore> {
        let absent = || format!("there is no backup in {}", self.volumes.url(name));
        self.open(name).await?.with_context(absent)?.restore(version).await
    }
}

fn explain(error: anyhow::Error) -> anyhow::Error {
    if !error.is::<WrongPassword>() {
        return error;
    }
    error.context(
        "the repository was made with another secret or passphrase, as after the restore of a \
         snapshot from before backups were turned on; restore a later one, or move it away",
    )
}
