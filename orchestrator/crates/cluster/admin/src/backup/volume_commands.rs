//! The sub-commands of `volume` that work on the backups. They need the place and the cluster's
//! secret, so they run on a master, as those of `snapshot` do.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::timeout;

use backup_state::catalog::{self, Entry, Files, Origin};
use base::size;
use flags::snapshots::Places;
use host::root::quote;
use store_client::Store;
use tasks::Tasks;
use volume_copies::backup::volume::ENABLED;
use volume_copies::backup::{Sources, volumes};

use crate::backup::check::{self, Checked, Suspects};
use crate::backup::master::{self, Master};
use crate::backup::print;
use crate::backup::save::save_volume;
use crate::datastore::maintenance::Target;

const OFF: &str = "volumes are not backed up; start `up` with --backup-url";
/// How long a listing waits for a former backup place, whose server may be gone.
const FORMER_PLACE_TIMEOUT: Duration = Duration::from_secs(10);

// A doc comment would replace the help of `volume`.
#[derive(Debug, Clone, clap::Subcommand)]
pub enum VolumeCommand {
    /// Back up a claim's volume now; run it on a master
    Backup(One),
    /// List the versions in the backups; run it on a master
    Backups(Any),
    /// Read all of the backups, and name each damaged file; run it on a master
    Verify(Any),
    /// Print the variables with which restic opens a claim's backups; run it on a master
    Password(One),
}

/// Flags of a command for one claim.
#[derive(Debug, Clone, clap::Args)]
pub struct One {
    /// The name of a claim, or of its PersistentVolume
    claim: String,
    #[command(flatten)]
    cluster: Cluster,
}

/// Flags of a command for one claim or all.
#[derive(Debug, Clone, clap::Args)]
pub struct Any {
    /// The name of a claim, also of a deleted one, or of its PersistentVolume [default: all]
    claim: Option<String>,
    #[command(flatten)]
    cluster: Cluster,
}

#[derive(Debug, Clone, clap::Args)]
struct Cluster {
    /// The claim's namespace [default: default]
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    places: Places,
}

impl VolumeCommand {
    /// Runs the subcommand of `volume`, and blocks until it has ended.
    pub fn run(&self) -> anyhow::Result<()> {
        host::runtime()?.block_on(Box::pin(self.dispatch()))
    }

    async fn dispatch(&self) -> anyhow::Result<()> {
        let (claim, cluster) = match self {
            Self::Backup(One { claim, cluster }) => return Box::pin(cluster.back_up(claim)).await,
            Self::Password(One { claim, cluster }) => (Some(claim), cluster),
            Self::Backups(any) | Self::Verify(any) => (any.claim.as_ref(), &any.cluster),
        };

        let master = Master::of_command(&cluster.target, &cluster.places)?;
        let read = async |store: &Store| {
            let sources = master.sources(store, Ok(master.backups(store)?)).await?;
            ensure!(!sources.is_empty(), OFF);
            let entries = cluster.select(sources.entries().await?, claim)?;
            match self {
                Self::Verify(_) => {
                    Box::pin(verify(&master, &cluster.target, &sources, &entries)).await
                }
                Self::Password(_) => password(&master, &sources, &entries).await,
                Self::Backup(_) | Self::Backups(_) => {
                    list(&entries, &lost(&sources, &entries).await?)
                }
            }
        };

        // Beside `up`, a long check must not hold the maintenance lock, which snapshots need.
        if master.is_up_running() {
            read(&cluster.target.connect().await?).await
        } else {
            Box::pin(cluster.target.with_store(read)).await
        }
    }
}

impl Cluster {
    /// A claim's name as `NAMESPACE/NAME`.
    fn title(&self, claim: &str) -> String {
        format!("{}/{claim}", self.namespace.as_deref().unwrap_or("default"))
    }

    /// The versions of a claim, whichever volumes it has had, or of one volume. Without a
    /// claim, those of the namespace or all.
    fn select(
        &self,
        mut entries: Vec<Entry>,
        claim: Option<&String>,
    ) -> anyhow::Result<Vec<Entry>> {
        match (claim, &self.namespace) {
            (None, None) => {}
            (None, Some(namespace)) => {
                let prefix = format!("{namespace}/");
                entries.retain(|entry| {
                    let claim = entry.files().and_then(|files| files.claim.as_ref());
                    claim.is_some_and(|claim| claim.starts_with(&prefix))
                });
            }
            (Some(claim), _) => {
                let title = self.title(claim);
                let is_meant =
                    |it: &Files| it.volume == *claim || it.claim.as_ref() == Some(&title);
                entries.retain(|entry| entry.files().is_some_and(is_meant));
                ensure!(!entries.is_empty(), "the cluster has no backup of {title}");
            }
        }
        Ok(entries)
    }

    async fn back_up(&self, claim: &str) -> anyhow::Result<()> {
        let master = Master::of_command(&self.target, &self.places)?;
        ensure!(master.flags.places.has_volumes(), OFF);
        ensure!(master.is_up_running(), "`up` must run on this master");
        if let Some(warning) = self.places.unused_retention(&master.flags) {
            print(&format!("warning: {warning}"))?;
        }

        let tasks = Tasks::new();
        let backups =
            master.backups_beside_up(&self.target.connect().await?, &tasks)?.context(OFF)?;

        let title = self.title(claim);
        let volumes = volumes(&backups.registry).await?;
        let volume =
            volumes.iter().find(|it| it.name == claim || (it.is_bound && it.title() == title));
        let volume =
            volume.with_context(|| format!("{title} has no volume of the default class"))?;
        let title = volume.title();
        ensure!(
            !volume.is_excluded,
            "{title} is being deleted, or left out by its annotation {ENABLED}"
        );

        let failed = || format!("{title} is not backed up");
        let catalog = backups.open_for_command().await.with_context(failed)?;
        let saved = save_volume(&backups, &catalog, &volume.name, Origin::Request).await;
        master::stop(&tasks).await;
        ensure!(saved.with_context(failed)?, "{title} has just been deleted");
        master::prune_unless_up_does(&backups, &catalog).await
    }
}

/// The ids of the versions that cannot be restored. Nothing scrubs a former place, so that is asked.
async fn lost(sources: &Sources, entries: &[Entry]) -> anyhow::Result<BTreeSet<String>> {
    let mut former = sources.superseded_repositories().await?;
    former.retain(|folder| catalog::versions(entries).any(|(_, it)| it.repository == *folder));

    let mut found = BTreeSet::new();
    let look = async {
        for folder in &former {
            if let Ok((_, repository)) = sources.find(folder, "").await {
                found.extend(repository.version_ids().await.unwrap_or_default());
            }
        }
    };
    if timeout(FORMER_PLACE_TIMEOUT, Box::pin(look)).await.is_err() {
        print("warning: the former backup location does not answer")?;
    }

    let lost = catalog::versions(entries).filter(|(entry, files)| {
        entry.missing_since.is_some()
            || (former.contains(&files.repository) && !found.contains(&files.id))
    });
    Ok(lost.map(|(_, files)| files.id.clone()).collect())
}

fn list(entries: &[Entry], lost: &BTreeSet<String>) -> anyhow::Result<()> {
    let mut versions = Vec::from_iter(catalog::versions(entries));
    versions.sort_by_key(|(_, files)| &files.claim);
    let rows = versions.into_iter().map(|(entry, files)| {
        [
            files.claim.as_deref().unwrap_or("<none>").to_owned(),
            format!("{:.8}", files.id),
            format!("{:.0}", entry.time),
            if lost.contains(&files.id) {
                "<missing>".to_owned()
            } else {
                size::decimal(files.bytes)
            },
            size::decimal(files.bytes_added),
            entry.origin.name().to_owned(),
            files.volume.clone(),
        ]
    });

    let header =
        ["CLAIM", "VERSION", "TIME", "SIZE", "ADDED", "ORIGIN", "VOLUME"].map(str::to_owned);
    print(base::table::render([header].into_iter().chain(rows)).trim_end())
}

async fn verify(
    master: &Master,
    target: &Target,
    sources: &Sources,
    entries: &[Entry],
) -> anyhow::Result<()> {
    let mut by_repository = BTreeMap::<_, Vec<_>>::new();
    for (entry, files) in catalog::versions(entries) {
        let versions: &mut Vec<(&Entry, &Files)> =
            by_repository.entry(&files.repository).or_default();
        if versions.iter().all(|(_, listed)| listed.id != files.id) {
            versions.push((entry, files));
        }
    }
    if by_repository.is_empty() {
        return print("There are no backups yet.");
    }

    let superseded = sources.superseded_repositories().await?;
    let mut unsound = 0;
    let mut suspects = BTreeMap::new();
    for versions in by_repository.values() {
        let (_, newest) = versions[versions.len() - 1];
        let title = newest.claim.as_ref().unwrap_or(&newest.volume);
        let mut rotten = BTreeSet::new();
        let is_sound = match verify_repository(sources, title, versions, &mut rotten).await {
            Ok(is_sound) => is_sound,
            Err(error) if superseded.contains(&newest.repository) => {
                print(&format!(
                    "warning: cannot read the versions of {title} in the former place: {error:#}"
                ))?;
                true
            }
            Err(error) => {
                print(&format!("{title} FAILED: {error:#}"))?;
                false
            }
        };
        unsound += usize::from(!is_sound);
        if !is_sound || versions.iter().any(|(entry, _)| entry.missing_since.is_some()) {
            suspects.insert(newest.repository.clone(), rotten);
        }
    }
    if !suspects.is_empty() {
        check::record(master, target, Suspects::Repositories(suspects)).await?;
    }

    ensure!(
        unsound == 0,
        "{unsound} of {} repositories are damaged or unreadable",
        by_repository.len()
    );
    Ok(())
}

/// Prints what is wrong with the `versions` of one repository, and returns whether all come back.
/// `rotten` gains the packs with a wrong content.
async fn verify_repository(
    sources: &Sources,
    title: &str,
    versions: &[(&Entry, &Files)],
    rotten: &mut BTreeSet<String>,
) -> anyhow::Result<bool> {
    let (_, newest) = versions[versions.len() - 1];
    let (_, repository) = match sources.find(&newest.repository, &newest.id).await {
        // Whether that version is lost or has expired shows below.
        Err(error) => sources.find(&newest.repository, "").await.map_err(|_| error)?,
        Ok(found) => found,
    };
    let Checked { sound, damage, rotten: packs, bytes } = check::repository(&repository).await?;
    rotten.extend(packs);
    for line in &damage {
        print(&format!("{title}: {line}"))?;
    }

    let (whole, mut spoiled): (Vec<_>, Vec<&(&Entry, &Files)>) =
        versions.iter().partition(|(_, it)| sound.contains(&it.id));
    if !spoiled.is_empty() {
        // Some may have expired during the check.
        let mut listed = sources.entries().await?;
        listed.retain(|entry| !entry.is_being_pruned);
        spoiled.retain(|(_, files)| listed.iter().any(|entry| entry.data_id() == files.id));
    }

    for (entry, files) in &spoiled {
        print(&format!(
            "{title}: version {:.8} of {:.0} cannot be restored",
            files.id, entry.time
        ))?;
    }
    let all = whole.len() + spoiled.len();
    print(&format!(
        "{title}: {} of {all} versions are sound; {} read",
        whole.len(),
        size::decimal(bytes)
    ))?;
    if !damage.is_empty() && spoiled.is_empty() {
        print(&format!("{title}: no version needs what is damaged, and a later prune deletes it"))?;
    }
    Ok(spoiled.is_empty())
}

async fn password(master: &Master, sources: &Sources, entries: &[Entry]) -> anyhow::Result<()> {
    let (_, newest) = catalog::versions(entries).next_back().context("it has no backup")?;
    let (repositories, _) = sources.find(&newest.repository, &newest.id).await?;
    let url = master.flags.places.restic_url(&repositories.location(&newest.repository))?;
    print(&format!("export RESTIC_REPOSITORY={}", quote(&url)))?;
    print(&format!("export RESTIC_PASSWORD={}", quote(&repositories.password(&newest.repository))))
}
