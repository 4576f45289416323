//! A backup place, and how its repositories are opened.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use parking_lot::Mutex;

use backup_state::catalog::{Mirror, TIMELINES};
use bucket::Location;
use bucket::encryption::Passphrase;
use store_client::Store;

use crate::backup::Refused;
use crate::backup::keys::{self, Check, Keys};
use crate::restic::{Damaged, Repository, WrongPassword};

/// The folder of the repositories, in a timeline or, for version 0.2.0, in the place itself.
pub(crate) const VOLUMES: &str = "volumes";
pub(crate) const CLUSTERS: &str = "clusters";
/// The number of the last folder `volumes-N`, in which a damaged repository is succeeded.
const SUCCESSORS_MAX: u32 = 100;

/// What the cluster's passphrase encrypts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    Nothing,
    /// Volumes and images, but not the snapshots and changes.
    Volumes,
    Everything,
}

/// The cluster's secret and the passphrase.
type KeyInputs = (Vec<u8>, Option<Vec<u8>>);

/// A folder or bucket with backups. The snapshots lie directly in it. Cheap to clone.
#[derive(Clone)]
pub struct Place {
    pub location: Location,
    pub protection: Protection,
    /// The file with the passphrase, which is read again at each use.
    passphrase_file: Option<PathBuf>,
    /// The keys that were derived last, since scrypt is slow on purpose.
    derived: Arc<Mutex<Option<(KeyInputs, Keys)>>>,
}

impl Place {
    pub fn new(
        location: Location,
        protection: Protection,
        passphrase_file: Option<PathBuf>,
    ) -> Self {
        Self { location, protection, passphrase_file, derived: Arc::default() }
    }

    /// The file beside the passphrase that may hold an earlier one, and this place with that.
    pub(crate) fn with_former_passphrase(&self) -> Option<(PathBuf, Self)> {
        let file = self.passphrase_file.as_ref()?.with_added_extension("former");
        Some((file.clone(), Self::new(self.location.clone(), self.protection, Some(file))))
    }

    /// The path or URL of the place.
    pub fn url(&self) -> String {
        self.location.url("")
    }

    /// The passphrase that decrypts snapshots, changes and catalog, if this machine has one.
    pub fn reading_passphrase(&self) -> anyhow::Result<Option<Passphrase>> {
        match self.passphrase_file.as_deref().map(Passphrase::read).transpose() {
            Err(_) if self.protection != Protection::Everything => Ok(None),
            passphrase => passphrase,
        }
    }

    /// The passphrase that must encrypt snapshots, changes and catalog, if the cluster has one.
    pub fn writing_passphrase(&self) -> anyhow::Result<Option<Passphrase>> {
        if self.protection != Protection::Everything {
            return Ok(None);
        }
        self.ensure_has_passphrase()?;
        self.reading_passphrase()
    }

    /// The catalogs in the place, for reading.
    pub fn mirror(&self) -> anyhow::Result<Mirror> {
        Ok(Mirror::new(&self.location, self.reading_passphrase()?))
    }

    /// The repositories of the cluster in `store`, for reading. A surplus passphrase is ignored, as
    /// it may be meant for the place of the new backups.
    #[tasks::boxed]
    pub async fn repositories(&self, store: &Store) -> anyhow::Result<Repositories> {
        let check = Check::read(&self.cluster_folder(store).await?).await?;
        let has_passphrase = check.as_ref().is_none_or(|check| check.has_passphrase);
        let keys = self.keys(store, has_passphrase).await?;
        if let Some(check) = check {
            keys.verify(&check, &self.url())?;
        }
        Ok(Repositories { place: self.location.clone(), keys })
    }

    /// The repositories of the cluster in `store`, for writing. The first call settles the
    /// cluster's passphrase in this place.
    #[tasks::boxed]
    pub async fn writable_repositories(&self, store: &Store) -> anyhow::Result<Repositories> {
        self.ensure_has_passphrase()?;
        let cluster = self.cluster_folder(store).await?;
        let keys = self.keys(store, self.protection != Protection::Nothing).await?;
        if Check::read(&cluster).await?.is_none() {
            keys.record(&cluster).await?;
        }

        // Read it back, since another master may have been first with another passphrase.
        let check = Check::read(&cluster)
            .await?
            .context("the place has lost a file that was just written")?;
        keys.verify(&check, &self.url())?;
        Ok(Repositories { place: self.location.clone(), keys })
    }

    /// The folder that all timelines of the cluster in `store` share.
    pub(crate) async fn cluster_folder(&self, store: &Store) -> anyhow::Result<Location> {
        let cluster_id = keys::cluster_id(&keys::secret(store).await?);
        Ok(self.location.below(VOLUMES).below(CLUSTERS).below(&cluster_id))
    }

    fn ensure_has_passphrase(&self) -> Result<(), Refused> {
        let flag = match (self.protection, &self.passphrase_file) {
            (Protection::Nothing, _) | (_, Some(_)) => return Ok(()),
            (Protection::Volumes, None) => "--volume-backup-passphrase-file",
            (Protection::Everything, None) => "--backup-passphrase-file",
        };
        Err(Refused(format!(
            "the cluster's backups have a passphrase; start this master with {flag}"
        )))
    }

    async fn keys(&self, store: &Store, with_passphrase: bool) -> anyhow::Result<Keys> {
        let secret = keys::secret(store).await?;
        let file = if with_passphrase { self.passphrase_file.clone() } else { None };
        let derived = Arc::clone(&self.derived);
        let derive = move || {
            let inputs = (secret, file.as_deref().map(keys::read_passphrase).transpose()?);
            match &mut *derived.lock() {
                Some((known, keys)) if *known == inputs => Ok(keys.clone()),
                stale => {
                    let keys = Keys::new(&inputs.0, inputs.1.as_deref())?;
                    *stale = Some((inputs, keys.clone()));
                    Ok(keys)
                }
            }
        };
        tokio::task::spawn_blocking(derive).await?
    }
}

/// The repositories of one cluster in a place. Each is named by its folder there, which ends with
/// the name of its PersistentVolume.
#[derive(Clone)]
pub struct Repositories {
    place: Location,
    keys: Keys,
}

impl Repositories {
    /// The password with which restic opens a repository.
    pub fn password(&self, folder: &str) -> String {
        self.keys.password(volume_of(folder))
    }

    /// Where a repository is, or would be.
    pub fn location(&self, folder: &str) -> Location {
        self.place.below(folder)
    }

    /// Opens the repository in `folder`; `None` if there is none.
    #[tasks::boxed]
    pub async fn find(&self, folder: &str) -> anyhow::Result<Option<Repository>> {
        Repository::open(self.location(folder), &self.password(folder))
            .await
            .map_err(explain_wrong_password)
    }

    /// Opens a repository that the catalog lists, and fails if it is missing.
    pub async fn open(&self, folder: &str) -> anyhow::Result<Repository> {
        self.find(folder).await?.with_context(|| format!("{} is missing", self.place.url(folder)))
    }

    /// Refuses writes after which the disk would have less than `spare_bytes` free.
    pub(crate) fn leaving_free(self, spare_bytes: u64) -> Self {
        Self { place: self.place.leaving_free(spare_bytes), ..self }
    }

    /// Opens the repository in `folder` for a backup of `timeline`, and makes it if there is none.
    /// One whose key or `config` is damaged gets a successor. Returns the folder that is used.
    pub(crate) async fn open_for_backup(
        &self,
        mut folder: String,
        timeline: &str,
    ) -> anyhow::Result<(Repository, String)> {
        let mut successors = 2..=SUCCESSORS_MAX;
        loop {
            let password = self.password(&folder);
            let error = match Repository::open_or_create(self.location(&folder), &password).await {
                Ok(repository) => return Ok((repository, folder)),
                Err(error) => error,
            };
            let (true, Some(nth)) = (error.is::<Damaged>(), successors.next()) else {
                return Err(explain_wrong_password(error));
            };

            logging::warn!("{error:#}; the volume is saved into a new repository");
            folder = format!("{TIMELINES}/{timeline}/{VOLUMES}-{nth}/{}", volume_of(&folder));
        }
    }
}

/// The PersistentVolume whose backups are written to the repository in `folder`.
pub(crate) fn volume_of(folder: &str) -> &str {
    folder.rsplit('/').next().unwrap_or(folder)
}

fn explain_wrong_password(error: anyhow::Error) -> anyhow::Error {
    if error.is::<WrongPassword>() {
        error.context("the repository was made with another passphrase, or by another cluster")
    } else {
        error
    }
}
