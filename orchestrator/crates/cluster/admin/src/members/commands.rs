//! `orchestrator node`: lists the machines of a cluster, retires one, and takes a master back.
//!
//! `ls` and `remove` run on a master. Members are read from its store, so they are listed also
//! without a quorum; Nodes and pods go through its API server, with admission and audit.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use http::Method;
use serde_json::Value;

use ctl::LostVolumes;
use flags::duration::below_a_day;
use host::data_dir::{self, STORE};
use host::{absolute, node_name, swap};
use join::Role;
use registry::Registry;
use store_client::Store;
use user_client::Client;
use user_client::drain::{Drain, Filter};

use crate::datastore::maintenance::{self, Target};
use crate::datastore::member_file::{MemberFile, MemberState};
use crate::members::masters::admin_credentials;
use crate::members::monitor::TWO_MASTERS;
use crate::members::retire::{self, is_ready, node_path};
use crate::members::roster::{Member, Roster};
use crate::members::{read_roster, unreachable};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// What can be done with the machines of a cluster.
#[derive(Debug, Clone, clap::Subcommand)]
#[non_exhaustive]
pub enum Command {
    /// List the masters and nodes; run it on a master
    #[command(alias = "list")]
    Ls(Target),
    /// Retire a node or a master, and free its name; the volumes of a dead one come back from their
    /// backups. Run it on another master
    #[command(alias = "rm")]
    Remove(Remove),
    /// Set this stopped master's store aside, so that its next start joins the cluster anew: after
    /// it was removed, or the cluster was restored or reset without it. Pods and volumes stay
    Rejoin(flags::Data),
    /// Let this machine serve its volumes, although it was refused as an older copy of the node's
    /// disk. The volumes go back to the files that it has
    AcceptDisk(flags::Data),
}

/// Flags of `node remove`.
#[derive(Debug, Clone, clap::Args)]
pub struct Remove {
    #[command(flatten)]
    target: Target,
    /// Name of the machine, as `node ls` shows it
    name: String,
    /// How long its pods may take to be evicted, within their disruption budgets
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = below_a_day)]
    timeout: Duration,
    /// Do not drain it first. Without --yes, abandon its volumes
    #[arg(long)]
    force: bool,
    /// Leave its claims bound to it, and neither move nor recover them. The files stay on its disk
    #[arg(long)]
    abandon_volumes: bool,
    /// Start the claims of a dead machine from their last backups, without asking
    #[arg(short, long, conflicts_with = "abandon_volumes")]
    yes: bool,
}

/// Runs one command.
pub fn run(command: &Command) -> anyhow::Result<()> {
    match command {
        Command::Ls(target) => host::runtime()?.block_on(Box::pin(list(target))),
        Command::Remove(args) => host::runtime()?.block_on(Box::pin(remove(args))),
        Command::Rejoin(data) => rejoin(&absolute(&data.data_dir)?),
        Command::AcceptDisk(data) => accept_disk(&absolute(&data.data_dir)?),
    }
}

/// The cluster, as the master on this machine sees it.
struct Cluster {
    store: Store,
    api: Client,
    /// The store's members; `None` with a store that runs elsewhere.
    roster: Option<Roster>,
    /// The ids of the members that this master does not reach.
    unreachable: Vec<u64>,
}

impl Cluster {
    async fn connect(target: &Target) -> anyhow::Result<Self> {
        let data_dir = target.data_dir()?;
        let store = target.connect().await.context("`up` must run on this master")?;
        let server = data_dir::api_address(&data_dir).context("its API server has not started")?;
        let [ca, certificate, key] = admin_credentials(&data_dir)?;
        let api = Client::with_certificate(server, &ca, &certificate, &key)?
            .with_timeout(REQUEST_TIMEOUT);

        if target.is_remote() {
            return Ok(Self { store, api, roster: None, unreachable: Vec::new() });
        }
        let roster = read_roster(&store, false).await?;
        Ok(Self { store, api, unreachable: unreachable(&roster).await, roster: Some(roster) })
    }

    fn ensure_quorum(&self) -> anyhow::Result<()> {
        let Some(roster) = &self.roster else { return Ok(()) };
        ensure!(
            roster.has_quorum_without(0, &self.unreachable),
            "the store has no quorum: {}",
            roster.describe_quorum(&self.unreachable)
        );
        Ok(())
    }
}

/// One line of `node ls`, in the order of [`HEADER`] after the name.
#[derive(Debug, Default)]
struct Row {
    is_master: bool,
    ready: Option<&'static str>,
    address: Option<String>,
    pod_range: Option<String>,
    version: Option<String>,
    member: Option<&'static str>,
    is_leader: bool,
}

const HEADER: [&str; 8] =
    ["NAME", "ROLE", "STATUS", "ADDRESS", "POD-RANGE", "VERSION", "MEMBER", "LEADER"];

async fn list(target: &Target) -> anyhow::Result<()> {
    let cluster = Cluster::connect(target).await?;
    let mut rows = BTreeMap::<String, Row>::new();
    if let Some(roster) = &cluster.roster {
        for member in &roster.members {
            let name = if member.name.is_empty() { "(joining)" } else { &member.name };
            let row = rows.entry(name.to_owned()).or_default();
            row.is_master = true;
            row.is_leader = member.id == roster.leader_id;
            row.address = member.address().map(|address| address.ip().to_string());
            row.member =
                Some(match (member.is_learner, cluster.unreachable.contains(&member.id)) {
                    (true, _) => "learner",
                    (false, true) => "unreachable",
                    (false, false) => "voter",
                });
        }
    }

    // The members are shown also when the rest cannot be read.
    let rest = add_machines(&cluster, &mut rows).await;
    std::io::stdout().write_all(table(rows).as_bytes())?;
    rest
}

async fn add_machines(cluster: &Cluster, rows: &mut BTreeMap<String, Row>) -> anyhow::Result<()> {
    cluster.ensure_quorum()?;

    for (name, binding) in join::bindings(&cluster.store).await? {
        let row = rows.entry(name).or_default();
        row.is_master = binding.role == Role::Master;
        row.pod_range = Some(binding.pod_cidr.to_string());
    }
    for (name, version) in join::version::of_masters(&cluster.store).await? {
        rows.entry(name).and_modify(|row| row.version = Some(version.release));
    }

    let nodes = cluster.api.json(Method::GET, "/api/v1/nodes", None).await?;
    let text = |value: &Value| value.as_str().map(str::to_owned);
    for node in nodes["items"].as_array().into_iter().flatten() {
        let row = rows.entry(text(&node["metadata"]["name"]).unwrap_or_default()).or_default();
        row.ready = Some(match (is_ready(node), node["spec"]["unschedulable"] == true) {
            (true, false) => "Ready",
            (true, true) => "Ready,SchedulingDisabled",
            (false, false) => "NotReady",
            (false, true) => "NotReady,SchedulingDisabled",
        });

        let mut addresses = node["status"]["addresses"].as_array().into_iter().flatten();
        let internal = addresses.find(|address| address["type"] == "InternalIP");
        row.address = row.address.take().or_else(|| text(&internal?["address"]));
        row.pod_range = row.pod_range.take().or_else(|| text(&node["spec"]["podCIDR"]));

        // The kubelet's version is that of Kubernetes; the runtime's names our release.
        let runtime = node["status"]["nodeInfo"]["containerRuntimeVersion"].as_str();
        let release = runtime.and_then(|runtime| runtime.strip_prefix("orchestrator://"));
        row.version = row.version.take().or_else(|| release.map(str::to_owned));
    }
    Ok(())
}

/// Renders the rows in columns as kubectl does, masters first.
fn table(rows: BTreeMap<String, Row>) -> String {
    let mut rows = Vec::from_iter(rows);
    rows.sort_by_key(|(_, row)| !row.is_master);
    let cells = rows.iter().map(|(name, row)| {
        let role = if row.is_master { "master" } else { "node" };
        let Row { ready, address, pod_range, version, member, is_leader, .. } = row;
        let [address, pod_range, version] = [address, pod_range, version].map(Option::as_deref);
        let leader = is_leader.then_some("yes");
        [Some(&**name), Some(role), *ready, address, pod_range, version, *member, leader]
            .map(|cell| cell.unwrap_or("-"))
    });
    base::table::render(std::iter::once(HEADER).chain(cells))
}

/// Runs `node remove`. Each step can be repeated. The Node is deleted last, since a master that
/// still runs would create it again.
async fn remove(args: &Remove) -> anyhow::Result<()> {
    let name = &args.name;
    let mut out = std::io::stdout();
    let unknown = || format!("there is no machine {name:?}; see `{}`", advice::command!("node ls"));
    ensure!(node_name::is_valid(name), unknown());

    let own_name = node_name::resolve(None, &args.target.data_dir()?, &host::name()?).ok();
    let cluster = Cluster::connect(&args.target).await?;
    cluster.ensure_quorum()?;
    let member = cluster.roster.as_ref().and_then(|roster| roster.named(name));
    let is_own = match &cluster.roster {
        Some(roster) => member.is_some_and(|member| member.id == roster.own_id),
        None => own_name.as_ref() == Some(name),
    };
    ensure!(!is_own, "{name} is this machine; run the command on another master");
    if let Some(member) = member {
        ensure_quorum_without(&cluster, member)?;
    }

    let node = match cluster.api.json(Method::GET, &node_path(name), None).await {
        Err(error) if error.code() == Some(404) => None,
        found => Some(found?),
    };
    let is_dead = member.is_some_and(|member| cluster.unreachable.contains(&member.id));
    let is_live = !is_dead && node.as_ref().is_some_and(is_ready);
    let drain = Drain::new(&cluster.api, name, Filter::PERMISSIVE);
    if is_live {
        vacate(&drain, args).await?;
    }
    let lost = lost_volumes(&cluster.api, args).await?;
    let left = drain.left_behind().await;

    if let Some(member) = member {
        // A master may have failed during the drain.
        ensure_quorum_without(&Cluster::connect(&args.target).await?, member)?;
        cluster.store.member_remove(member.id).await.context("cannot remove its member")?;
    }
    let registry = Registry::new(cluster.store.clone(), registry::Config::default());
    let was_master = member.is_some() || join::masters(&cluster.store).await?.contains(name);
    let was_bound = join::forget(&registry, name).await?;
    ensure!(node.is_some() || was_bound || member.is_some() || !lost.is_empty(), unknown());
    retire::delete_node(&cluster.api, name).await?;

    writeln!(out, "Removed {name}. {}", retire::advice(name, &left, is_live, was_master))?;
    lost.recover(&cluster.api, name).await?;
    if was_master {
        writeln!(
            out,
            "It still has the cluster's keys; `{}` replaces them.",
            advice::command!("certificate rotate-ca")
        )?;
    }
    if let Some(roster) = &cluster.roster
        && member.is_some()
        && roster.voters().filter(|voter| voter.name != *name).count() == 2
    {
        writeln!(out, "warning: {TWO_MASTERS}")?;
    }
    Ok(())
}

/// The volumes that are still on the machine, unless the user leaves them bound to it.
async fn lost_volumes(api: &Client, args: &Remove) -> anyhow::Result<LostVolumes> {
    if args.abandon_volumes || (args.force && !args.yes) {
        return Ok(LostVolumes::default());
    }
    LostVolumes::of_node(api, &args.name, args.yes).await
}

/// Drains a running machine, unless its volumes forbid the removal.
async fn vacate(drain: &Drain<'_>, args: &Remove) -> anyhow::Result<()> {
    let check_volumes = async || match args.abandon_volumes {
        true => Ok(()),
        false => retire::ensure_no_bound_volumes(drain).await,
    };
    // --force is also for a machine that has just died, and so still counts as Ready.
    if args.force {
        return Ok(());
    }

    check_volumes().await?;
    retire::evict_pods(drain, args.timeout).await?;
    // A volume may have been provisioned until the cordon.
    check_volumes().await
}

fn ensure_quorum_without(cluster: &Cluster, member: &Member) -> anyhow::Result<()> {
    let Some(roster) = &cluster.roster else { return Ok(()) };
    let away = roster.voters().filter(|voter| cluster.unreachable.contains(&voter.id));
    ensure!(
        roster.has_quorum_without(member.id, &cluster.unreachable),
        "without {} the store would have no quorum; first start or remove {}",
        member.name,
        Vec::from_iter(away.map(Member::to_string)).join(", ")
    );
    Ok(())
}

fn rejoin(data_dir: &Path) -> anyhow::Result<()> {
    let _held = maintenance::take_master(data_dir)?;
    let file = MemberFile::read(data_dir)?;
    ensure!(
        file.state != MemberState::Alone,
        "this is the only master of its cluster, so there is none to rejoin"
    );

    let mut out = std::io::stdout();
    if data_dir.join(STORE).exists() {
        swap::ensure_replaceable(data_dir, &[STORE])?;
        let aside = swap::unused_name(&data_dir.join("store.before-rejoin"));
        std::fs::rename(data_dir.join(STORE), &aside).context("cannot set the store aside")?;
        writeln!(
            out,
            "Its store is kept in {}, until you delete it. If no other master comes back, rename \
             that to `{STORE}` and run `{}`.",
            aside.display(),
            advice::command!("cluster-reset --force")
        )?;
    }

    MemberFile { state: MemberState::Joining, ..file }.write(data_dir)?;
    let how = "if no master is at its former address, add `--join https://HOST:6443`";
    Ok(writeln!(out, "Start it with `{}`, or with its service; {how}.", advice::command!("up"))?)
}

fn accept_disk(data_dir: &Path) -> anyhow::Result<()> {
    let disk = join::disk::Disk::of(data_dir);
    let unusable = || format!("cannot use data directory {}", data_dir.display());
    ensure!(
        disk.was_refused().with_context(unusable)?,
        "no start in {} was refused for an older disk",
        data_dir.display()
    );

    let _held = maintenance::take(data_dir)?;
    let refusal = data_dir.join(data_dir::REFUSED_FILE);
    if refusal.exists() {
        std::fs::remove_file(refusal).with_context(unusable)?;
    }
    disk.accept().with_context(unusable)?;

    Ok(writeln!(
        std::io::stdout(),
        "Accepted, unless the newer disk has run since the refusal. Start this machine with `{}`, \
         or with its service.",
        advice::command!("up")
    )?)
}
