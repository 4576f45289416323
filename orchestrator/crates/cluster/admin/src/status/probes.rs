//! Asks a running cluster: its store, its API server, and the objects in the store.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use jiff::Timestamp;
use tokio::time::{Instant, sleep};

use api::kinds::{self, Kind};
use api::{Key, Object};
use component_client::TlsConfig;
use host::data_dir::{self, HUB_FILE};
use host::record::{Record, StoreAccess};
use join::Addon;
use registry::{ListOptions, Registry, codec, key};
use store_client::{Range, Store, Tls};

use crate::status::addons::{self, Counterparts};
use crate::status::clocks::Clocks;
use crate::status::masters::Masters;
use crate::status::objects::{self, PodTally};
use crate::status::readiness::{self, Readiness};
use crate::status::volumes::VolumeTally;
use crate::status::{Health, Line, backup, failing_tasks, heartbeats, security, sites};

pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// `up` may say that it is ready a moment before its components stand for election.
const ELECTION_WAIT: Duration = Duration::from_secs(3);
const ELECTION_POLL: Duration = Duration::from_millis(200);

/// A store that answers, and what it says of itself.
struct Member {
    store: Store,
    has_leader: bool,
    lines: Vec<Line>,
}

/// The lines about a running master and its cluster.
pub(crate) async fn all(data_dir: &Path, record: &Record) -> Vec<Line> {
    let tls = match client_tls(data_dir) {
        Ok(tls) => tls,
        Err(error) => return vec![problem("API", error)],
    };
    let (member, api) =
        tokio::join!(within(PROBE_TIMEOUT, member(&record.store)), api_server(data_dir, &tls));
    let api = api.unwrap_or_else(|error| problem("API", error));
    let Member { store, has_leader, mut lines } = match member {
        Ok(member) => member,
        Err(error) => {
            return vec![problem("store", error.context(record.store.endpoints.join(","))), api];
        }
    };

    let mut clocks = Clocks::default();
    let mut masters = Masters::default();
    let (written, read) = tokio::join!(
        within(PROBE_TIMEOUT, async { if has_leader { write(&store).await } else { Ok(()) } }),
        within(PROBE_TIMEOUT, masters.read(&store, data_dir, has_leader))
    );
    masters.ask(&tls, &mut clocks).await;

    if !has_leader {
        lines.push(masters.no_quorum(&clocks));
    }
    lines.extend(written.err().map(|error| no_write(&error)));
    lines.push(api);
    let can_read = has_leader && read.is_ok();
    lines
        .extend(read.err().map(|error| problem("masters", error.context("cannot read the store"))));
    lines.extend(masters.judge());

    if can_read {
        let left = async { Ok(join::rotation::warnings(&store, data_dir).await?) };
        match within(PROBE_TIMEOUT, left).await {
            Ok(left) => lines.extend(left.iter().map(|text| Health::Warning.line("keys", text))),
            Err(error) => lines.push(problem("keys", error)),
        }
        let registry = Registry::new(store, registry::Config::default());
        lines.extend(Box::pin(stored(&registry, data_dir, record, &mut clocks)).await);
    }
    lines.extend(clocks.lines());
    lines
}

/// What the objects and keys in the store say.
async fn stored(
    registry: &Registry,
    data_dir: &Path,
    record: &Record,
    clocks: &mut Clocks,
) -> Vec<Line> {
    let (settings, security, leaders, nodes, webhooks, volumes) = tokio::join!(
        within(LIST_TIMEOUT, settings(registry.store())),
        within(LIST_TIMEOUT, security::all(registry, data_dir)),
        within(LIST_TIMEOUT, leaders(registry, data_dir.join(HUB_FILE).exists())),
        within(LIST_TIMEOUT + heartbeats::WAIT, nodes(registry, record.node.is_some(), clocks)),
        within(LIST_TIMEOUT, webhooks(registry)),
        within(LIST_TIMEOUT, volumes(registry))
    );
    let (pods, tasks) = tokio::join!(
        within(LIST_TIMEOUT, pods(registry, clocks)),
        within(LIST_TIMEOUT, failing_tasks::all(registry, clocks))
    );
    let sites = within(LIST_TIMEOUT, sites::all(registry, data_dir)).await;
    let addons = within(LIST_TIMEOUT, counterparts(registry)).await;
    let backups = within(LIST_TIMEOUT, backup::all(registry, data_dir, clocks)).await;

    [
        ("settings", settings),
        ("security", security),
        ("leaders", leaders),
        ("node", nodes),
        (failing_tasks::SUBJECT, tasks),
        ("pods", pods),
        ("webhooks", webhooks),
        (addons::SUBJECT, addons),
        (sites::SUBJECT, sites),
        ("volumes", volumes),
        ("backup", backups),
    ]
    .into_iter()
    .flat_map(|(subject, found)| found.unwrap_or_else(|error| vec![problem(subject, error)]))
    .collect()
}

pub(crate) fn problem(subject: &'static str, error: anyhow::Error) -> Line {
    Health::Problem.line(subject, format!("{error:#}"))
}

/// Gives a request a time limit.
pub(crate) fn within<T>(
    limit: Duration,
    request: impl Future<Output = anyhow::Result<T>>,
) -> impl Future<Output = anyhow::Result<T>> {
    let request = Box::pin(request);
    async move {
        let late = |_| Err(anyhow!("no answer within {} s", limit.as_secs()));
        tokio::time::timeout(limit, request).await.unwrap_or_else(late)
    }
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}

fn client_tls(data_dir: &Path) -> anyhow::Result<Arc<TlsConfig>> {
    Ok(base::tls::bundle::client(&read(&data_dir.join("pki/ca.crt"))?)?.into())
}

async fn member(access: &StoreAccess) -> anyhow::Result<Member> {
    let [ca, cert, key] = [&access.cacert, &access.cert, &access.key]
        .map(|path| path.as_deref().map(read).transpose());
    let identity = cert?.zip(key?);
    let store = Store::connect(&access.endpoints, ca?.map(|ca| Tls { ca, identity }).as_ref())?;

    let status = store.status().await?;
    let [used, quota] = [status.db_size, status.db_size_quota].map(i64::unsigned_abs);
    let lines = objects::store(used, quota, &status.errors);
    Ok(Member { store, has_leader: status.leader != 0, lines })
}

async fn write(store: &Store) -> anyhow::Result<()> {
    Ok(store.probe_write().await.map(drop)?)
}

fn no_write(error: &anyhow::Error) -> Line {
    let text = format!(
        "it takes no write: {error:#}. A disk may hang, or large packets get lost between the \
         masters; run `{}` on each, and compare the MTUs of their links",
        advice::on_machine!("MASTER", "status")
    );
    Health::Problem.line("store", text)
}

async fn api_server(data_dir: &Path, tls: &Arc<TlsConfig>) -> anyhow::Result<Line> {
    let address = data_dir::api_address(data_dir).context("it has not started")?;
    match readiness::ask(&address.to_string(), tls).await.0 {
        Readiness::Ready => Ok(Health::Ok.line("API", format!("https://{address} is ready"))),
        Readiness::Unready(why) => bail!("https://{address} is not ready: {why}"),
        Readiness::Unreachable(why) => bail!("https://{address}: {why}"),
    }
}

async fn settings(store: &Store) -> anyhow::Result<Vec<Line>> {
    let overruled = join::Settings::read_overruled(store).await?;
    let mut lines =
        Vec::from_iter(overruled.iter().map(|text| Health::Warning.line("settings", text)));
    lines.extend(join::Settings::read(store).await?.as_ref().and_then(unprobed_network));
    Ok(lines)
}

/// Nodes probe only the built-in pod network.
pub(crate) fn unprobed_network(settings: &join::Settings) -> Option<Line> {
    let text = "it is not probed, since a CNI plugin runs it; use the plugin's own checks";
    (settings.transport == join::Transport::Cni).then(|| Health::Warning.line("pod network", text))
}

/// A problem for each component without a leader. A federation's hub runs no scheduler.
async fn leaders(registry: &Registry, is_hub: bool) -> anyhow::Result<Vec<Line>> {
    let mut lines = Vec::new();
    let began = Instant::now();
    let components: &[&str] = if is_hub { &["controllers"] } else { &["controllers", "scheduler"] };
    for &name in components {
        while !registry.is_running(name).await? {
            if began.elapsed() >= ELECTION_WAIT {
                let text = format!("no master runs the {name}; if that lasts, their logs say why");
                lines.push(Health::Problem.line("leaders", text));
                break;
            }
            sleep(ELECTION_POLL).await;
        }
    }
    Ok(lines)
}

/// Visits the objects of a kind, a page at a time.
pub(crate) async fn each(
    registry: &Registry,
    kind: &Kind,
    mut visit: impl FnMut(Object),
) -> anyhow::Result<()> {
    let mut listing = registry.listing(kind, None, &ListOptions::default()).await?;
    while let Some(object) = listing.next().await? {
        visit(object);
    }
    Ok(())
}

async fn nodes(
    registry: &Registry,
    is_expected: bool,
    clocks: &mut Clocks,
) -> anyhow::Result<Vec<Line>> {
    let mut reporting = BTreeSet::new();
    let mut nodes = Vec::new();
    let keep = |mut node: Object| {
        if !objects::is_silent(&node) {
            reporting.insert(node.name().to_owned());
        }
        // These fields are most of a Node's size, and are not needed.
        node.remove("/metadata/managedFields");
        node.remove("/status/images");
        nodes.push(node);
    };
    each(registry, &kinds::NODE, keep).await?;

    let leases = async || {
        let all = ListOptions::default();
        let mut leases =
            registry.list(&kinds::LEASE, Some(api::NODE_LEASE_NAMESPACE), &all).await?.items;
        leases.retain(|lease| reporting.contains(lease.name()));
        Ok(leases)
    };
    let heartbeats = heartbeats::observe(leases, clocks).await?;

    let judge = |node: &Object| objects::node(node, heartbeats.get(node.name()).copied());
    let mut lines = objects::nodes_in_short(nodes.iter().flat_map(judge).collect());
    if lines.is_empty() && is_expected {
        lines.push(Health::Problem.line("node", "it has not registered"));
    }
    Ok(lines)
}

async fn pods(registry: &Registry, clocks: &Clocks) -> anyhow::Result<Vec<Line>> {
    // Only an event says why a pod is not starting.
    let mut tally = PodTally::default();
    each(registry, &kinds::EVENT, |event| tally.note_event(&event)).await?;

    let now = Timestamp::now();
    // The times in a pod's status are by its node's clock.
    let time_of =
        |pod: &Object| clocks.time_on(pod.text("/spec/nodeName").unwrap_or_default(), now);
    each(registry, &kinds::POD, |pod| tally.add(&pod, time_of(&pod))).await?;
    Ok(tally.lines())
}

async fn counterparts(registry: &Registry) -> anyhow::Result<Vec<Line>> {
    let Some(settings) = join::Settings::read(registry.store()).await? else {
        return Ok(Vec::new());
    };
    let mut found = Counterparts::default();
    for kind in [
        &kinds::DEPLOYMENT,
        &kinds::DAEMON_SET,
        &kinds::SERVICE,
        &kinds::INGRESS_CLASS,
        &kinds::NETWORK_POLICY,
        &kinds::NODE,
    ] {
        each(registry, kind, |object| found.note(&object)).await?;
    }
    match registry.get(&kinds::CONFIG_MAP, &Key::namespaced("kube-system", "cilium-config")).await {
        Ok(config) => found.note(&config),
        Err(status) if status.is_not_found() => {}
        Err(status) => return Err(status.into()),
    }

    let disabled = Addon::ALL.into_iter().filter(|addon| settings.is_disabled(*addon));
    Ok(found.lines(&disabled.collect()))
}

async fn volumes(registry: &Registry) -> anyhow::Result<Vec<Line>> {
    let mut tally = VolumeTally::default();
    each(registry, &kinds::PERSISTENT_VOLUME, |volume| tally.add(&volume, Timestamp::now()))
        .await?;

    let mut reporting = BTreeSet::new();
    if tally.has_bound() {
        let note = |node: Object| {
            if !objects::is_silent(&node) {
                reporting.insert(node.name().to_owned());
            }
        };
        each(registry, &kinds::NODE, note).await?;
    }
    Ok(tally.lines(&reporting))
}

async fn webhooks(registry: &Registry) -> anyhow::Result<Vec<Line>> {
    let mut served = BTreeSet::new();
    let mut lines = undecodable_guards(registry).await?;
    let mut note = |object: Object| served.extend(objects::served_service(&object));
    each(registry, &kinds::ENDPOINT_SLICE, &mut note).await?;
    each(registry, &kinds::SERVICE, &mut note).await?;

    for kind in [&kinds::MUTATING_WEBHOOK_CONFIGURATION, &kinds::VALIDATING_WEBHOOK_CONFIGURATION] {
        each(registry, kind, |object| lines.extend(objects::webhooks(kind, &object, &served)))
            .await?;
    }
    Ok(lines)
}

/// The admission policies and webhooks that cannot be decoded. Each makes the API refuse writes.
async fn undecodable_guards(registry: &Registry) -> anyhow::Result<Vec<Line>> {
    let served = registry.catalog().now();
    let mut lines = Vec::new();
    for kind in served.iter().filter(|kind| kind.group == kinds::ADMISSION_GROUP) {
        // A list of objects would leave them out.
        let stored = registry.store().range(&Range::prefix(key::prefix(kind, None))).await?;
        let damaged = stored.entries.iter().filter(|entry| codec::decode(entry).is_err());
        for key in damaged.filter_map(|entry| key::parse(kind, &entry.key)) {
            let text = format!(
                "{} {key} cannot be decoded, so writes are refused; run `{}` and create it again",
                kind.kind,
                advice::command!("delete {} {}", kind.plural, key)
            );
            lines.push(Health::Problem.line("webhooks", text));
        }
    }
    Ok(lines)
}
