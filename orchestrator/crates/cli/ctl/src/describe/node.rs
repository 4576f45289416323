//! Describes a node, with its pods and what they request of it.

use std::collections::{BTreeMap, BTreeSet};

use api::quantity::Format;
use api::resources::{self, PodResources, ResourceList, Resources};
use api::{Object, Quantity};
use serde_json::Value;
use user_client::{Error, escape, with_query};

use super::page::{ANNOTATIONS, CREATED, LABELS, NAME, Page, or};
use crate::get::reader::Reader;
use crate::print::{entries, items, text};

const SYSTEM: &[&str] = &[
    "System Info:",
    "  Machine ID:\t{machineID}",
    "  System UUID:\t{systemUUID}",
    "  Boot ID:\t{bootID}",
    "  Kernel Version:\t{kernelVersion}",
    "  OS Image:\t{osImage}",
    "  Operating System:\t{operatingSystem}",
    "  Architecture:\t{architecture}",
    "  Container Runtime Version:\t{containerRuntimeVersion}",
    "  Kubelet Version:\t{kubeletVersion}",
];
const LEASE: &[&str] = &[
    "Lease:",
    "  HolderIdentity:\t{spec.holderIdentity|<unset>}",
    "  AcquireTime:\t{spec.acquireTime:time|<unset>}",
    "  RenewTime:\t{spec.renewTime:time|<unset>}",
];
const POOLS_MAX: usize = 10;

/// Requests or limits, each with the family of suffixes that the pods wrote it in.
#[derive(Default)]
struct Amounts(BTreeMap<String, (Quantity, Format)>);

pub(super) async fn node(page: &mut Page, node: &Value, reader: &Reader) -> Result<(), Error> {
    let name = text(&node["metadata"]["name"]);
    let status = &node["status"];
    let here = format!("spec.nodeName={name}");
    let running = format!("{here},status.phase!=Succeeded,status.phase!=Failed");
    let pods = match reader.list(&with_query("/api/v1/pods", &[("fieldSelector", &running)])).await
    {
        Err(error) if error.code() == Some(403) => None,
        pods => Some(pods?),
    };
    summary(page, node);
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    match reader.object(&format!("{leases}/{}", escape(name))).await {
        Ok(lease) => page.lines(&lease, LEASE),
        Err(error) => page.line(&format!("Lease:\tFailed to get lease: {}", error.message())),
    }
    page.section(
        &[
            "Conditions:",
            "  Type\tStatus\tLastHeartbeatTime\tLastTransitionTime\tReason\tMessage",
            "  ----\t------\t-----------------\t------------------\t------\t-------",
        ],
        &status["conditions"],
        "  {type} \t{status} \t{lastHeartbeatTime:time} \t{lastTransitionTime:time} \
         \t{reason} \t{message}",
    );
    page.line("Addresses:");
    page.each(items(&status["addresses"]), &["  {type}:\t{address}"]);
    for (title, amounts) in
        [("Capacity:", &status["capacity"]), ("Allocatable:", &status["allocatable"])]
    {
        page.optional(amounts, &[title]);
        entries(amounts)
            .for_each(|(name, amount)| page.line(&format!("  {name}:\t{}", text(amount))));
    }
    let slices = with_query("/apis/resource.k8s.io/v1/resourceslices", &[("fieldSelector", &here)]);
    device_pools(page, &reader.list(&slices).await.unwrap_or_default());
    page.lines(&status["nodeInfo"], SYSTEM);
    let spec =
        ["PodCIDR:\t{podCIDR?}", "PodCIDRs:\t{podCIDRs:commas?}", "ProviderID:\t{providerID?}"];
    page.lines(&node["spec"], &spec);
    match pods {
        Some(pods) => {
            let allocatable = status.get("allocatable").unwrap_or_else(|| &status["capacity"]);
            allocation(page, &pods, &resources::read(allocatable));
        }
        None => page.line("Pods:\tnot authorized"),
    }
    Ok(())
}

fn summary(page: &mut Page, node: &Value) {
    let roles =
        entries(&node["metadata"]["labels"]).filter_map(|(key, value)| match key.as_str() {
            "kubernetes.io/role" => value.as_str(),
            key => key.strip_prefix("node-role.kubernetes.io/"),
        });
    let roles = Vec::from_iter(BTreeSet::from_iter(roles.filter(|role| !role.is_empty())));
    page.lines(node, &[NAME]);
    page.line(&format!("Roles:\t{}", or(&roles.join(","), "<none>")));
    page.lines(node, &[LABELS, ANNOTATIONS, CREATED]);
    let mut taints = Vec::from_iter(items(&node["spec"]["taints"]));
    taints.sort_by_key(|taint| (text(&taint["effect"]), text(&taint["key"])));
    let taint = |taint: &Value| {
        ["{key}", "={value?}", ":{effect}"].map(|template| page.text(taint, template)).concat()
    };
    let taints = Vec::from_iter(taints.into_iter().map(taint));
    page.list("Taints", taints);
    page.lines(node, &["Unschedulable:\t{spec.unschedulable|false}"]);
}

fn device_pools(page: &mut Page, slices: &[Value]) {
    let mut pools: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    for slice in slices {
        let pool = pools.entry(page.text(slice, "{spec.driver}\t{spec.pool.name}")).or_default();
        *pool = (pool.0 + 1, pool.1 + items(&slice["spec"]["devices"]).len());
    }
    if !pools.is_empty() {
        page.line("Node-Local ResourceSlices:");
        page.line("  Driver\tPool\tSlices\tDevices\n  ------\t----\t------\t-------");
    }
    for (pool, (slices, devices)) in pools.iter().take(POOLS_MAX) {
        page.line(&format!("  {pool}\t{slices}\t{devices}"));
    }
    if pools.len() > POOLS_MAX {
        page.line(&format!("  ...and {} more pools", pools.len() - POOLS_MAX));
    }
}

fn allocation(page: &mut Page, pods: &[Value], allocatable: &ResourceList) {
    page.line(&format!("Non-terminated Pods:\t({} in total)", pods.len()));
    page.line("  Namespace\tName\t\tCPU Requests\tCPU Limits\tMemory Requests\tMemory Limits\tAge");
    page.line("  ---------\t----\t\t------------\t----------\t---------------\t-------------\t---");
    let shares = |both: &[Amounts; 2], name: &str| {
        both.each_ref().map(|amounts| amounts.share(name, allocatable)).join("\t")
    };
    let mut total = [Amounts::default(), Amounts::default()];
    for pod in pods {
        let Some(object) = Object::from_value(pod.clone()) else { continue };
        let effective = Amounts::of(pod, PodResources::effective_of(&object));
        let name = page.text(pod, "{metadata.namespace}\t{metadata.name}");
        let cpu = shares(&effective, "cpu");
        let memory = shares(&effective, "memory");
        let age = page.text(pod, "{metadata.creationTimestamp:age|<unknown>}");
        page.line(&format!("  {name}\t\t{cpu}\t{memory}\t{age}"));
        let spec = PodResources::of(&object);
        let declared =
            Amounts::of(pod, Resources { requests: spec.requests(), limits: spec.limits() });
        total.iter_mut().zip(declared).for_each(|(sum, more)| sum.add(more));
    }
    page.line(
        "Allocated resources:\n  (Total limits may be over 100 percent, i.e., overcommitted.)",
    );
    page.line("  Resource\tRequests\tLimits\n  --------\t--------\t------");
    let standard = ["cpu", "memory", "ephemeral-storage"];
    let others = allocatable.keys().map(String::as_str).filter(|name| !standard.contains(name));
    let (huge_pages, extended): (Vec<_>, Vec<_>) =
        others.partition(|name| name.starts_with("hugepages-"));
    for name in standard.into_iter().chain(huge_pages) {
        page.line(&format!("  {name}\t{}", shares(&total, name)));
    }
    for name in extended.into_iter().filter(|name| *name != "pods") {
        page.line(&format!("  {name}\t{}\t{}", total[0].text(name), total[1].text(name)));
    }
}

impl Amounts {
    /// A pod's requests and its limits.
    fn of(pod: &Value, sums: Resources) -> [Self; 2] {
        let spec = &pod["spec"];
        let containers = items(&spec["containers"]).iter().chain(items(&spec["initContainers"]));
        let parts = Vec::from_iter(std::iter::once(spec).chain(containers));
        [("requests", sums.requests), ("limits", sums.limits)].map(|(side, sums)| {
            let with_format = |(name, sum): (String, Quantity)| {
                let mut written =
                    parts.iter().filter_map(|part| part["resources"][side].get(&name));
                let whole = written.clone().find(|amount| Quantity::from_json(amount) == Some(sum));
                let is_binary = whole
                    .or_else(|| written.next())
                    .is_some_and(|amount| text(amount).ends_with('i'));
                (name, (sum, if is_binary { Format::Binary } else { Format::Decimal }))
            };
            Self(sums.into_iter().map(with_format).collect())
        })
    }

    /// A sum keeps the suffixes of its first amount.
    fn add(&mut self, more: Self) {
        for (name, (amount, format)) in
            more.0.into_iter().filter(|(_, (amount, _))| !amount.is_zero())
        {
            let (sum, _) = self.0.entry(name).or_insert((Quantity::ZERO, format));
            *sum = sum.plus(amount);
        }
    }

    fn text(&self, name: &str) -> String {
        self.0.get(name).map_or_else(|| "0".into(), |(amount, format)| amount.to_text(*format))
    }

    /// `250m (12%)`.
    fn share(&self, name: &str, allocatable: &ResourceList) -> String {
        let part = self.0.get(name).map_or(0, |(amount, _)| amount.milli());
        let whole = allocatable.get(name).map_or(0, |amount| amount.milli());
        let percent = if whole == 0 { 0.0 } else { part as f64 / whole as f64 * 100.0 };
        format!("{} ({}%)", self.text(name), percent.trunc())
    }
}
