//! The sub-commands of `volume` that work on the backups. They need the place and the cluster's
//! secret, so they run on a master, as those of `snapshot` do.

use anyhow::{Context as _, bail, ensure};

use super::{beside_up, default_spare, describe, is_up_running, print, stop};
use base::size;
use cluster_store::maintenance::Target;
use flags::snapshots::Places;
use host::root::quote;
use tasks::Tasks;
use volume_backup::volume::{ENABLED, Origin, claim_of};
use volume_backup::{Repositories, Version};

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
    /// Runs it.
    pub fn run(&self) -> anyhow::Result<()> {
        let runtime = host::runtime()?;
        match self {
            Self::Backup(args) => runtime.block_on(Box::pin(back_up(args))),
            Self::Backups(args) => runtime.block_on(Box::pin(list(args))),
            Self::Verify(args) => runtime.block_on(Box::pin(verify(args))),
            Self::Password(args) => runtime.block_on(Box::pin(password(args))),
        }
    }
}

impl Cluster {
    fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or("default")
    }

    /// Opens the place, whether `up` runs or not, and finds the repositories of a claim or all.
    async fn find(&self, claim: Option<&str>) -> anyhow::Result<(Repositories, Vec<String>)> {
        let place = self.places.required_volume_place(&self.target.data_dir()?)?;
        let opened = self.target.with_store(async |store| place.open(store).await);
        let repositories = Box::pin(opened).await?;
        let mut names = repositories.names().await?;
        match (claim, &self.namespace) {
            (None, None) => {}
            (None, Some(_)) => bail!("-n needs a claim; without both, all backups are taken"),
            (Some(claim), _) if names.iter().any(|name| name == claim) => {
                names = vec![claim.into()]
            }
            (Some(claim), _) => {
                let namespace = self.namespace();
                names = repositories.of_claim(namespace, claim).await?;
                ensure!(!names.is_empty(), "{} has no backup of {namespace}/{claim}", place.url());
            }
        }
        Ok((repositories, names))
    }
}

async fn back_up(One { claim, cluster }: &One) -> anyhow::Result<()> {
    let data_dir = cluster.target.data_dir()?;
    cluster.places.required_volume_place(&data_dir)?;
    ensure!(is_up_running(&data_dir), "`up` must run on this master");
    let (tasks, title) = (Tasks::new(), format!("{}/{claim}", cluster.namespace()));
    let backups = beside_up(&cluster.target, &cluster.places, &tasks).await?;
    let mut volumes = backups.volumes().await?;
    volumes.retain(|volume| volume.name == *claim || (volume.is_bound && volume.title() == title));
    let volume =
        volumes.first().with_context(|| format!("{title} has no volume of the default class"))?;
    ensure!(
        !volume.is_excluded,
        "{title} is being deleted, or left out by its annotation {ENABLED}"
    );
    let spare = default_spare(&backups, &data_dir).await;
    let mut run = backups.run(volumes, Origin::Request, None, spare).await;
    run.end(None).await?;
    stop(&tasks).await;
    let outcome = run.outcomes.first().with_context(|| format!("{title} has just been deleted"))?;
    if let Some(error) = &outcome.error {
        bail!("{title} is not backed up: {error}");
    }
    print(&describe(outcome))?;
    if let Err(error) = backups.prune(spare).await {
        print(&format!("warning: {error:#}"))?;
    }
    Ok(())
}

async fn list(Any { claim, cluster }: &Any) -> anyhow::Result<()> {
    let (repositories, names) = cluster.find(claim.as_deref()).await?;
    let (mut rows, mut failures) = (Vec::<[String; 7]>::new(), Vec::new());
    for name in &names {
        let read = async {
            let Some(repository) = repositories.open(name).await? else { return Ok(()) };
            let (versions, damaged) = repository.readable_versions().await?;
            rows.extend(versions.iter().map(|version| row(name, version)));
            failures.extend(damaged.iter().map(ToString::to_string));
            anyhow::Ok(())
        };
        if let Err(error) = read.await {
            failures.push(format!("{error:#}"));
        }
    }
    rows.sort_by(|one, other| (&one[0], &one[2]).cmp(&(&other[0], &other[2])));
    let header =
        ["CLAIM", "VERSION", "TIME", "SIZE", "ADDED", "ORIGIN", "VOLUME"].map(str::to_owned);
    print(base::table::render([header].into_iter().chain(rows)).trim_end())?;
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

fn row(name: &str, version: &Version) -> [String; 7] {
    [
        claim_of(version).unwrap_or("<none>").to_owned(),
        version.short_id().to_owned(),
        format!("{:.0}", version.time),
        size::decimal(version.bytes),
        size::decimal(version.bytes_added),
        Origin::of(version).map_or("<other>", Origin::name).to_owned(),
        name.to_owned(),
    ]
}

async fn verify(Any { claim, cluster }: &Any) -> anyhow::Result<()> {
    let (repositories, names) = cluster.find(claim.as_deref()).await?;
    let mut unsound = 0;
    for name in &names {
        let check = async { repositories.open(name).await?.context("it is gone")?.check().await };
        let report = match check.await {
            Ok(report) => report,
            Err(error) => {
                unsound += 1;
                print(&format!("{name} FAILED: {error:#}"))?;
                continue;
            }
        };
        let title = report.versions.last().and_then(|(newest, _)| claim_of(newest)).unwrap_or(name);
        for damaged in &report.damaged {
            print(&format!("{title}: {damaged}"))?;
        }
        let spoiled = Vec::from_iter(report.versions.iter().filter(|(_, fault)| fault.is_some()));
        for (version, _) in &spoiled {
            let (id, time) = (version.short_id(), version.time);
            print(&format!("{title}: version {id} of {time:.0} cannot be restored"))?;
        }
        let (all, bytes) = (report.versions.len(), size::decimal(report.bytes));
        print(&format!(
            "{title}: {} of {all} versions are sound; {bytes} read",
            all - spoiled.len()
        ))?;
        unsound += usize::from(!report.damaged.is_empty());
    }
    ensure!(unsound == 0, "{unsound} of {} repositories are damaged or unreadable", names.len());
    if names.is_empty() {
        print("There are no backups yet.")?;
    }
    Ok(())
}

async fn password(One { claim, cluster }: &One) -> anyhow::Result<()> {
    let (repositories, names) = cluster.find(Some(claim)).await?;
    let name = names.last().context("it has no backup")?;
    let url = cluster.places.restic_url(&repositories.location(name))?;
    print(&format!("export RESTIC_REPOSITORY={}", quote(&url)))?;
    Ok(print(&format!("export RESTIC_PASSWORD={}", quote(&repositories.password(name))))?)
}
