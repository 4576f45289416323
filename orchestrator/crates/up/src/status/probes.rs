//! Asks a running cluster: its store, its API server, and the objects in the store.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use jiff::Timestamp;

use super::objects::{self, PodState};
use super::{Health, Line};
use crate::record::{Record, StoreAccess};
use api::kinds::{self, Kind};
use api::{Key, Object};
use etcd::{Store, Tls};
use registry::{ListOptions, Registry};

/// In the data directory: where the API server listens.
const API_ADDRESS_FILE: &str = "api-address";
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Leaves the API server's address for `status`, which does not know the flags of `up`.
pub(crate) fn record_api_address(data_dir: &Path, mut address: SocketAddr) {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let (path, text) = (data_dir.join(API_ADDRESS_FILE), address.to_string());
    if std::fs::read_to_string(&path).ok().as_ref() != Some(&text)
        && let Err(error) = pki::write_atomic(&path, text.as_bytes(), 0o600)
    {
        logging::warn!(%error, "cannot record the API server's address for `status`");
    }
}

/// What [`record_api_address`] has recorded.
pub(crate) fn api_address(data_dir: &Path) -> Option<SocketAddr> {
    std::fs::read_to_string(data_dir.join(API_ADDRESS_FILE)).ok()?.parse().ok()
}

pub(super) async fn all(data_dir: &Path, record: &Record) -> Vec<Line> {
    let (store, api) = tokio::join!(
        within(PROBE_TIMEOUT, store(&record.store)),
        within(PROBE_TIMEOUT, api_server(data_dir))
    );
    let problem =
        |subject, error: anyhow::Error| Health::Problem.line(subject, format!("{error:#}"));
    let api = api.unwrap_or_else(|error| problem("API", error));
    let (store, mut lines) = match store {
        Ok(answered) => answered,
        Err(error) => {
            return vec![problem("store", error.context(record.store.endpoints.join(","))), api];
        }
    };
    lines.push(api);
    let registry = Registry::new(store, registry::Config::default());
    let (nodes, pods, webhooks) = tokio::join!(
        within(LIST_TIMEOUT, nodes(&registry, record.node.is_some())),
        within(LIST_TIMEOUT, pods(&registry)),
        within(LIST_TIMEOUT, webhooks(&registry))
    );
    for (subject, found) in [("node", nodes), ("pods", pods), ("webhooks", webhooks)] {
        lines.extend(found.unwrap_or_else(|error| vec![problem(subject, error)]));
    }
    lines
}

fn within<T>(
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

async fn store(access: &StoreAccess) -> anyhow::Result<(Store, Vec<Line>)> {
    let [ca, cert, key] = [&access.cacert, &access.cert, &access.key]
        .map(|path| path.as_deref().map(read).transpose());
    let identity = cert?.zip(key?);
    let store = Store::connect(&access.endpoints, ca?.map(|ca| Tls { ca, identity }).as_ref())?;
    let status = store.status().await?;
    let [used, quota] = [status.db_size, status.db_size_quota].map(i64::unsigned_abs);
    Ok((store, objects::store(used, quota, &status.errors)))
}

async fn api_server(data_dir: &Path) -> anyhow::Result<Line> {
    let address = read(&data_dir.join(API_ADDRESS_FILE)).context("it has not started")?;
    let url = format!("https://{}", String::from_utf8_lossy(&address));
    let tls = pki::bundle::client(&read(&data_dir.join("pki/ca.crt"))?)?;
    let client = reqwest::Client::builder().tls_backend_preconfigured(tls).no_proxy().build()?;
    let response = client.get(format!("{url}/readyz")).send().await;
    let response = response.map_err(|error| anyhow!("{url}: {}", anyhow!(error).root_cause()))?;
    let (code, text) = (response.status(), response.text().await?);
    let failed = Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix("[-]")));
    ensure!(failed.is_empty(), "{url} is not ready: {}", failed.join("; "));
    ensure!(code.is_success(), "{url}/readyz answers {code}");
    Ok(Health::Ok.line("API", format!("{url} is ready")))
}

/// Visits the objects of a kind, a page at a time.
async fn each(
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

async fn nodes(registry: &Registry, is_expected: bool) -> anyhow::Result<Vec<Line>> {
    let mut lines = Vec::new();
    for node in registry.list(&kinds::NODE, None, &ListOptions::default()).await?.items {
        let key = Key::namespaced("kube-node-lease", node.name());
        let lease = registry.find(&kinds::LEASE, &key).await?;
        lines.extend(objects::node(&node, lease.as_ref(), Timestamp::now()));
    }
    if lines.is_empty() && is_expected {
        lines.push(Health::Problem.line("node", "it has not registered"));
    }
    Ok(lines)
}

async fn pods(registry: &Registry) -> anyhow::Result<Vec<Line>> {
    // Only an event says why a pod is not starting.
    let mut warnings = BTreeMap::new();
    each(registry, &kinds::EVENT, |event| objects::note_warning(&event, &mut warnings)).await?;
    let (mut counts, mut lines, now) = (BTreeMap::new(), Vec::new(), Timestamp::now());
    each(registry, &kinds::POD, |pod| {
        let warning = warnings.get(pod.uid()).map(|(_, text)| text.as_str());
        let line = |health: Health, why| health.line("pods", format!("{}: {why}", pod.key()));
        match objects::pod(&pod, warning, now) {
            PodState::Fine(state) => *counts.entry(state).or_insert(0_usize) += 1,
            PodState::Failing(why) => lines.push(line(Health::Problem, why)),
            PodState::Lost(why) => lines.push(line(Health::Warning, why)),
        }
    })
    .await?;
    lines.sort_by_key(|line| line.health != Health::Problem);
    if !counts.is_empty() {
        let counts = Vec::from_iter(counts.iter().map(|(state, count)| format!("{count} {state}")));
        lines.insert(0, Health::Ok.line("pods", counts.join(", ")));
    }
    Ok(lines)
}

async fn webhooks(registry: &Registry) -> anyhow::Result<Vec<Line>> {
    let (mut served, mut lines) = (BTreeSet::new(), Vec::new());
    let mut note = |object: Object| served.extend(objects::served_service(&object));
    each(registry, &kinds::ENDPOINT_SLICE, &mut note).await?;
    each(registry, &kinds::SERVICE, &mut note).await?;
    for kind in [&kinds::MUTATING_WEBHOOK_CONFIGURATION, &kinds::VALIDATING_WEBHOOK_CONFIGURATION] {
        each(registry, kind, |one| lines.extend(objects::webhooks(kind, &one, &served))).await?;
    }
    Ok(lines)
}
