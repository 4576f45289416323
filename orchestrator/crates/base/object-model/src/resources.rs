//! The requests, limits and QoS class of pods.
//!
//! All resource accounting goes through this module: admission, the scheduler and the kubelet must
//! never disagree about a pod.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1;
use k8s_openapi::apimachinery::pkg::api::resource;
use serde::{Deserialize, Deserializer};

use super::object::Object;
use super::quantity::Quantity;

/// Quantities by resource name.
pub type ResourceList = BTreeMap<String, Quantity>;

/// The resources of a running container that can be changed.
pub const RESIZABLE: [&str; 2] = ["cpu", "memory"];

/// An amount as messages give it: millicores for CPU, whole units for anything else.
pub fn scalar(amounts: &ResourceList, name: &str) -> i64 {
    amounts
        .get(name)
        .map_or(0, |amount| if name == "cpu" { amount.milli() } else { amount.units() })
}

/// The requests and limits of a container or a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// The reserved amounts.
    #[serde(deserialize_with = "or_none")]
    pub requests: ResourceList,
    /// The maximum amounts.
    #[serde(deserialize_with = "or_none")]
    pub limits: ResourceList,
}

/// The resource fields of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Container {
    /// Its resources.
    #[serde(deserialize_with = "or_none")]
    pub resources: Resources,
    /// `Always` makes an init container a sidecar, which goes on running.
    #[serde(deserialize_with = "or_none")]
    pub restart_policy: String,
}

/// The resource fields of a container's status.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerStatusResources {
    /// The requests that the kubelet has admitted.
    pub allocated_resources: ResourceList,
    /// The requests and limits applied to the running container.
    pub resources: Resources,
}

/// The resource fields of a pod's spec.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodResources {
    /// Containers that run before the others, in turn.
    #[serde(deserialize_with = "or_none")]
    pub init_containers: Vec<Container>,
    /// Containers that run together.
    #[serde(deserialize_with = "or_none")]
    pub containers: Vec<Container>,
    /// The overhead of the pod's runtime.
    #[serde(deserialize_with = "or_none")]
    pub overhead: ResourceList,
    /// Pod-level resources, which replace the sum over the containers.
    #[serde(deserialize_with = "or_none")]
    pub resources: Resources,
}

/// The quality-of-service class, in order from last to first killed when a node runs out of memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QosClass {
    /// Every container's requests equal its limits.
    Guaranteed,
    /// Neither guaranteed nor best effort.
    Burstable,
    /// No requests and no limits.
    BestEffort,
}

impl QosClass {
    /// The pod's cgroup below `root`, as kubelets lay it out.
    pub fn pod_cgroup(self, root: &str, uid: &str) -> String {
        match self {
            Self::Guaranteed => format!("{root}/pod{uid}"),
            Self::Burstable => format!("{root}/burstable/pod{uid}"),
            Self::BestEffort => format!("{root}/besteffort/pod{uid}"),
        }
    }

    /// The class of a pod by its typed spec.
    pub fn of(spec: &v1::PodSpec) -> Self {
        PodResources::from(spec).qos_class()
    }

    /// The name in `status.qosClass`.
    pub fn text(self) -> &'static str {
        match self {
            Self::Guaranteed => "Guaranteed",
            Self::Burstable => "Burstable",
            Self::BestEffort => "BestEffort",
        }
    }
}

/// Reads `null` as the default value.
fn or_none<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Reads the quantities of a JSON object, skipping invalid ones.
pub fn read(map: &serde_json::Value) -> ResourceList {
    let entries = map.as_object().into_iter().flatten();
    entries
        .filter_map(|(name, amount)| Some((name.clone(), Quantity::from_json(amount)?)))
        .collect()
}

/// Adds amounts to a sum.
pub fn add(sum: &mut ResourceList, more: &ResourceList) {
    for (name, amount) in more {
        let entry = sum.entry(name.clone()).or_default();
        *entry = entry.plus(*amount);
    }
}

/// Raises each amount to that of `floor`.
pub fn raise(sum: &mut ResourceList, floor: &ResourceList) {
    for (name, amount) in floor {
        let entry = sum.entry(name.clone()).or_default();
        *entry = (*entry).max(*amount);
    }
}

impl Resources {
    /// The requests; a limit without a request also counts as the request.
    pub fn requested(&self) -> ResourceList {
        let mut all = self.limits.clone();
        all.extend(self.requests.iter().map(|(name, amount)| (name.clone(), *amount)));
        all
    }

    fn qos_class(&self) -> QosClass {
        let requests = self.requested();
        let class = |name: &str| {
            let of = |amounts: &ResourceList| amounts.get(name).copied().unwrap_or_default();
            match (of(&requests), of(&self.limits)) {
                (request, limit) if request != limit => QosClass::Burstable,
                (request, _) if request.is_zero() => QosClass::BestEffort,
                _ => QosClass::Guaranteed,
            }
        };
        common([class("cpu"), class("memory")])
    }

    #[doc(hidden)]
    pub fn counts_for_the_pod(name: &str) -> bool {
        matches!(name, "cpu" | "memory") || name.starts_with("hugepages-")
    }

    fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.limits.is_empty()
    }
}

/// The class that all share; a mixture is burstable.
fn common(classes: impl IntoIterator<Item = QosClass>) -> QosClass {
    let mut classes = classes.into_iter();
    let first = classes.next().unwrap_or(QosClass::BestEffort);
    if classes.all(|class| class == first) { first } else { QosClass::Burstable }
}

impl From<&v1::PodSpec> for PodResources {
    fn from(spec: &v1::PodSpec) -> Self {
        let resources = |requirements: &Option<v1::ResourceRequirements>| {
            requirements.as_ref().map_or_else(Resources::default, |given| Resources {
                requests: amounts(given.requests.as_ref()),
                limits: amounts(given.limits.as_ref()),
            })
        };
        let container = |container: &v1::Container| Container {
            resources: resources(&container.resources),
            restart_policy: container.restart_policy.clone().unwrap_or_default(),
        };
        Self {
            init_containers: spec.init_containers.iter().flatten().map(container).collect(),
            containers: spec.containers.iter().map(container).collect(),
            overhead: amounts(spec.overhead.as_ref()),
            resources: resources(&spec.resources),
        }
    }
}

/// Converts the quantities of a `k8s-openapi` object.
fn amounts(typed: Option<&BTreeMap<String, resource::Quantity>>) -> ResourceList {
    let read = |(name, amount): (&String, &resource::Quantity)| {
        Some((name.clone(), Quantity::parse(amount.0.trim())?))
    };
    typed.into_iter().flatten().filter_map(read).collect()
}

impl PodResources {
    /// Reads a pod's spec. An unreadable spec counts as empty: validation rejects such pods.
    pub fn of(pod: &Object) -> Self {
        pod.get("/spec").and_then(|spec| Self::deserialize(spec).ok()).unwrap_or_default()
    }

    /// [`Self::effective`] for a pod object, from its spec and container statuses.
    pub fn effective_of(pod: &Object) -> Resources {
        let both = |one, other| pod.items(one).iter().chain(pod.items(other));
        let mut statuses: BTreeMap<_, _> =
            both("/status/containerStatuses", "/status/initContainerStatuses")
                .map(|status| {
                    (
                        status["name"].as_str(),
                        ContainerStatusResources::deserialize(status).unwrap_or_default(),
                    )
                })
                .collect();
        let granted = both("/spec/containers", "/spec/initContainers")
            .map(|container| statuses.remove(&container["name"].as_str()).unwrap_or_default());
        Self::of(pod).effective(&granted.collect::<Vec<_>>())
    }

    /// The resources that the pod is accounted for: the maximum of its spec, what the kubelet has
    /// admitted and what is applied, so that a resize frees nothing until it is done. `granted`
    /// lists the containers, then the init containers.
    pub fn effective(mut self, granted: &[ContainerStatusResources]) -> Resources {
        let mut most = Resources { requests: self.requests(), limits: self.limits() };
        if !self.is_resizing(granted) {
            return most;
        }

        for in_force in [false, true] {
            let containers = self.containers.iter_mut().chain(&mut self.init_containers);
            for (Container { resources, .. }, granted) in containers.zip(granted) {
                if in_force {
                    resources.requests.extend(granted.resources.requests.clone());
                    resources.limits.extend(granted.resources.limits.clone());
                } else {
                    resources.requests.extend(granted.allocated_resources.clone());
                }
            }
            raise(&mut most.requests, &self.requests());
        }

        raise(&mut most.limits, &self.limits());
        most
    }

    /// The requests of [`Self::effective`].
    #[doc(hidden)]
    pub fn effective_requests(self, granted: &[ContainerStatusResources]) -> ResourceList {
        if self.is_resizing(granted) { self.effective(granted).requests } else { self.requests() }
    }

    /// Whether a container's status has an amount that its spec does not have.
    fn is_resizing(&self, granted: &[ContainerStatusResources]) -> bool {
        let differs = |status: &ResourceList, spec: &ResourceList| {
            status.iter().any(|(name, amount)| spec.get(name) != Some(amount))
        };
        let containers = self.containers.iter().chain(&self.init_containers);
        containers.zip(granted).any(|(Container { resources, .. }, granted)| {
            differs(&granted.allocated_resources, &resources.requests)
                || differs(&granted.resources.requests, &resources.requests)
                || differs(&granted.resources.limits, &resources.limits)
        })
    }

    /// What the pod requests of its node: the larger of what its containers request together and
    /// what any init container requests while it runs beside the sidecars before it, plus overhead.
    pub fn requests(&self) -> ResourceList {
        let mut running = self.of_containers(Resources::requested);
        let counts = |(name, _): &(&String, &Quantity)| Resources::counts_for_the_pod(name);
        for (name, amount) in self.resources.limits.iter().filter(counts) {
            running.entry(name.clone()).or_insert(*amount);
        }
        for (name, amount) in self.resources.requests.iter().filter(counts) {
            running.insert(name.clone(), *amount);
        }
        add(&mut running, &self.overhead);
        running
    }

    /// The pod's limits, summed like its requests over the containers that have a limit.
    pub fn limits(&self) -> ResourceList {
        let mut all = self.of_containers(|own| own.limits.clone());
        all.extend(self.resources.limits.clone());
        for (name, amount) in &mut all {
            *amount = amount.plus(self.overhead.get(name).copied().unwrap_or_default());
        }
        all
    }

    #[doc(hidden)]
    pub fn of_containers(&self, side: fn(&Resources) -> ResourceList) -> ResourceList {
        let mut starting = ResourceList::new();
        let mut sidecars = ResourceList::new();
        for container in &self.init_containers {
            let mut own = side(&container.resources);
            if container.restart_policy == "Always" {
                add(&mut sidecars, &own);
                raise(&mut starting, &sidecars);
            } else {
                add(&mut own, &sidecars);
                raise(&mut starting, &own);
            }
        }

        let mut running = sidecars;
        for container in &self.containers {
            let own = side(&container.resources);
            if running.is_empty() {
                running = own;
            } else {
                add(&mut running, &own);
            }
        }

        raise(&mut running, &starting);
        running
    }

    /// The pod's QoS class.
    pub fn qos_class(&self) -> QosClass {
        if !self.resources.is_empty() {
            return self.resources.qos_class();
        }
        let containers = self.init_containers.iter().chain(&self.containers);
        common(containers.map(|container| container.resources.qos_class()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(spec: Value) -> PodResources {
        PodResources::of(&Object::from_value(json!({"spec": spec})).expect("an object"))
    }

    #[test]
    fn requests_follow_the_order_in_which_containers_run() {
        let container = |cpu: Value| json!({"resources": {"requests": {"cpu": cpu}}});
        let sidecar =
            json!({"restartPolicy": "Always", "resources": {"requests": {"cpu": "100m"}}});
        let pod = pod(json!({
            "initContainers": [container(json!("300m")), sidecar, container(json!(1))],
            "containers": [
                {"resources": {"requests": {"cpu": "200m"}, "limits": {"cpu": 9, "memory": "1Ki"}}},
                container(json!(0.5)),
                {"resources": null},
            ],
            "overhead": {"cpu": "10m"},
        }));
        let requests = pod.requests();
        // 1 + 100m (the sidecar before it) is more than 700m + 100m.
        assert_eq!(requests["cpu"], Quantity::from_milli(1110));
        assert_eq!(requests["memory"], Quantity::from_units(1024), "a limit alone is a request");
    }

    #[test]
    fn what_the_pod_says_stands_for_its_containers() {
        let pod = pod(json!({
            "resources": {"requests": {"cpu": "1"}},
            "containers": [{"resources": {"requests": {"cpu": "3", "memory": "1Ki"}}}],
        }));
        assert_eq!(pod.requests()["cpu"], Quantity::from_units(1));
        assert_eq!(pod.requests()["memory"], Quantity::from_units(1024));
    }

    #[test]
    fn classes_follow_requests_and_limits() {
        let with = |all: &[Value]| {
            let containers: Vec<Value> =
                all.iter().map(|resources| json!({"resources": resources})).collect();
            pod(json!({"containers": containers})).qos_class()
        };
        let full = json!({"limits": {"cpu": "1", "memory": "1Gi"}});
        assert_eq!(with(&[json!({})]), QosClass::BestEffort);
        assert_eq!(with(&[json!({"limits": {"cpu": 0}})]), QosClass::BestEffort);
        assert_eq!(with(&[json!({"requests": {"cpu": 1}})]), QosClass::Burstable);
        assert_eq!(with(&[json!({"limits": {"cpu": 1}})]), QosClass::Burstable);
        assert_eq!(with(std::slice::from_ref(&full)), QosClass::Guaranteed);
        assert_eq!(with(&[full, json!({})]), QosClass::Burstable);
    }

    #[test]
    fn typed_specs_read_the_same() {
        let spec = json!({
            "initContainers": [{"name": "i", "restartPolicy": "Always",
                "resources": {"requests": {"cpu": "1"}}}],
            "containers": [{"name": "c", "resources": {"limits": {"memory": "1Gi"}}}],
            "overhead": {"cpu": "5m"},
        });
        let typed: v1::PodSpec = serde_json::from_value(spec.clone()).expect("a spec");
        assert_eq!(PodResources::from(&typed), pod(spec));
    }

    #[test]
    fn a_resize_frees_nothing_until_it_is_done() {
        let cpu =
            |cores: i64| ResourceList::from([("cpu".to_owned(), Quantity::from_units(cores))]);
        let resources = |request, limit| Resources { requests: cpu(request), limits: cpu(limit) };
        let spec = json!({"resources": {"requests": {"cpu": 2}, "limits": {"cpu": 5}}});
        let pod = pod(json!({"containers": [spec]}));
        for (allocated, applied, expected) in [
            (2, resources(2, 5), resources(2, 5)),
            (1, resources(1, 4), resources(2, 5)),
            (3, resources(2, 5), resources(3, 5)),
            (2, resources(4, 5), resources(4, 5)),
            (2, resources(2, 6), resources(2, 6)),
        ] {
            let granted = [ContainerStatusResources {
                allocated_resources: cpu(allocated),
                resources: applied,
            }];
            assert_eq!(pod.clone().effective(&granted), expected);
            assert_eq!(pod.clone().effective_requests(&granted), expected.requests);
        }
    }
}
