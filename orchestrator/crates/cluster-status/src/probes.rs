//! Asks a running cluster: its store, its API server, and the objects in the store.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use http::Method;
use jiff::Timestamp;

use crate::objects::{self, PodTally};
use crate::{Health, LEASE_NAMESPACE, Line, masters};
use api::Object;
use api::kinds::{self, Kind};
use component_client::Direct;
use host::data_dir::API_ADDRESS_FILE;
use host::record::{Record, StoreAccess};
use registry::{ListOptions, Registry};
use store_client::{Store, Tls};

pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
pub(crate) const LIST_TIMEOUT: Duration = Duration::from_secs(10);
const READYZ_BYTES_MAX: usize = 1 << 20;

pub(crate) async fn all(data_dir: &Path, record: &Record) -> Vec<Line> {
    let (store, api) = tokio::join!(
        within(PROBE_TIMEOUT, store(&record.store)),
        within(PROBE_TIMEOUT, api_server(data_dir))
    );
    let api = api.unwrap_or_else(|error| problem("API", error));
    let (store, mut lines) = match store {
        Ok(answered) => answered,
        Err(error) => {
            return vec![problem("store", error.context(record.store.endpoints.join(","))), api];
        }
    };
    lines.push(api);
    let registry = Registry::new(store, registry::Config::default());
    let (masters, nodes, pods, webhooks) = tokio::join!(
        within(LIST_TIMEOUT, masters::lines(registry.store())),
        within(LIST_TIMEOUT, nodes(&registry, record.node.is_some())),
        within(LIST_TIMEOUT, pods(&registry)),
        within(LIST_TIMEOUT, webhooks(&registry))
    );
    for (subject, found) in
        [("masters", masters), ("node", nodes), ("pods", pods), ("webhooks", webhooks)]
    {
        lines.extend(found.unwrap_or_else(|error| vec![problem(subject, error)]));
    }
    lines
}

pub(crate) fn problem(subject: &'static str, error: anyhow::Error) -> Line {
    Health::Problem.line(subject, format!("{error:#}"))
}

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

async fn store(access: &StoreAccess) -> anyhow::Result<(Store, Vec<Line>)> {
    let [ca, cert, key] = [&access.cacert, &access.cert, &access.key]
        .map(|path| path.as_deref().map(read).transpose());
    let identity = cert?.zip(key?);
    let store = Store::connect(&access.endpoints, ca?.map(|ca| Tls { ca, identity }).as_ref())?;
    let status = store.status().await?;
    ensure!(
        status.leader != 0,
        "no quorum: this member does not reach a majority of the masters. Pods keep running. Start \
         the others; if they are lost for good, see `orchestrator cluster-reset`"
    );
    let [used, quota] = [status.db_size, status.db_size_quota].map(i64::unsigned_abs);
    Ok((store, objects::store(used, quota, &status.errors)))
}

async fn api_server(data_dir: &Path) -> anyhow::Result<Line> {
    let address = read(&data_dir.join(API_ADDRESS_FILE)).context("it has not started")?;
    let address = String::from_utf8_lossy(&address);
    let url = format!("https://{address}");
    let tls = base::tls::bundle::client(&read(&data_dir.join("pki/ca.crt"))?)?;
    let request = component_client::request(Method::GET, "/readyz", None, None)?;
    let direct = Direct::connect(&address, tls.into()).await.with_context(|| url.clone())?;
    let response = direct.send(request, READYZ_BYTES_MAX).await.with_context(|| url.clone())?;
    let code = response.status();
    let text = String::from_utf8_lossy(response.body());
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
    let all = ListOptions::default();
    let leases = registry.list(&kinds::LEASE, Some(LEASE_NAMESPACE), &all).await?;
    let leases = BTreeMap::from_iter(leases.items.iter().map(|lease| (lease.name(), lease)));
    let mut lines = Vec::new();
    let now = Timestamp::now();
    let judge =
        |node: Object| lines.extend(objects::node(&node, leases.get(node.name()).copied(), now));
    each(registry, &kinds::NODE, judge).await?;
    let mut lines = objects::nodes_in_short(lines);
    if lines.is_empty() && is_expected {
        lines.push(Health::Problem.line("node", "it has not registered"));
    }
    Ok(lines)
}

async fn pods(registry: &Registry) -> anyhow::Result<Vec<Line>> {
    // Only an event says why a pod is not starting.
    let mut tally = PodTally::default();
    each(registry, &kinds::EVENT, |event| tally.note_event(&event)).await?;
    let now = Timestamp::now();
    each(registry, &kinds::POD, |pod| tally.add(&pod, now)).await?;
    Ok(tally.lines())
}

async fn webhooks(registry: &Registry) -> anyhow::Result<Vec<Line>> {
    let mut served = BTreeSet::new();
    let mut lines = Vec::new();
    let mut note = |object: Object| served.extend(objects::served_service(&object));
    each(registry, &kinds::ENDPOINT_SLICE, &mut note).await?;
    each(registry, &kinds::SERVICE, &mut note).await?;
    for kind in [&kinds::MUTATING_WEBHOOK_CONFIGURATION, &kinds::VALIDATING_WEBHOOK_CONFIGURATION] {
        each(registry, kind, |object| lines.extend(objects::webhooks(kind, &object, &served)))
            .await?;
    }
    Ok(lines)
}
