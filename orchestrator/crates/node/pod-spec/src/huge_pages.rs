//! The huge pages of a pod: its limits, and the page sizes of its volumes. Pure.

use k8s_openapi::api::core::v1::{Container, PodSpec, Volume};

use crate::limits::with_pod_limits;
use api::Quantity;
use api::resources::PodResources;

/// The prefix of resource names such as `hugepages-2Mi`.
pub const PREFIX: &str = "hugepages-";
pub(crate) const MEDIUM: &str = "HugePages";

/// A limit of the `hugetlb` controller, in the form of the OCI runtime spec.
#[derive(Debug, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Limit {
    /// The page size, spelled as in the names of the controller's files: `2MB`.
    pub page_size: String,
    /// The limit in bytes.
    pub limit: i64,
}

/// The bytes of one page of a resource such as `hugepages-2Mi`.
pub fn page_size(resource: &str) -> Option<i64> {
    Quantity::parse(resource.strip_prefix(PREFIX)?).map(Quantity::units)
}

/// A limit for each of the node's page sizes: zero, unless the pod requests that size.
pub fn of_pod(spec: &PodSpec, sizes: &[i64]) -> Vec<Limit> {
    let requests = PodResources::from(spec).requests();
    let limit = |size: i64| {
        let found = requests.iter().find(|(name, _)| page_size(name) == Some(size));
        Limit { page_size: kernel_name(size), limit: found.map_or(0, |(_, bytes)| bytes.units()) }
    };
    sizes.iter().copied().map(limit).collect()
}

/// A container's limit for each of the node's page sizes: its own, else the pod's, else zero.
pub fn of_container(spec: &PodSpec, container: &Container, sizes: &[i64]) -> Vec<Limit> {
    let containers = vec![with_pod_limits(container, spec.resources.as_ref())];
    of_pod(&PodSpec { containers, ..PodSpec::default() }, sizes)
}

fn kernel_name(size: i64) -> String {
    match (size >> 30, size >> 20) {
        (0, 0) => format!("{}KB", size >> 10),
        (0, mebibytes) => format!("{mebibytes}MB"),
        (gibibytes, _) => format!("{gibibytes}GB"),
    }
}

/// The medium of a volume of huge pages.
pub fn medium(volume: &Volume) -> Option<&str> {
    volume.empty_dir.as_ref()?.medium.as_deref().filter(|medium| medium.starts_with(MEDIUM))
}

/// The page size of an `emptyDir` with this medium. The messages are upstream's.
pub fn volume_page_size(spec: &PodSpec, medium: &str) -> Result<i64, String> {
    let named = medium.strip_prefix("HugePages-").and_then(Quantity::parse).map(Quantity::units);
    let requests = PodResources::from(spec).requests();
    let mut sizes = Vec::from_iter(requests.keys().map(String::as_str).filter_map(page_size));
    sizes.retain(|size| medium == MEDIUM || named == Some(*size));

    match sizes[..] {
        [size] => Ok(size),
        [] => Err(format!(
            "medium {medium}: hugePages storage requested, but there is no resource request for \
             huge pages"
        )),
        _ => Err(format!(
            "medium: {medium} can't be used if container requests multiple huge page sizes"
        )),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn spec() -> PodSpec {
        // The API server defaults the requests to the limits.
        let of_pod = json!({"hugepages-2Mi": "4Mi", "hugepages-1Gi": "1Gi"});
        let spec = json!({
            "containers": [{"name": "a", "resources": {"limits": {"hugepages-2Mi": "2Mi"}}}],
            "resources": {"limits": of_pod, "requests": of_pod},
        });
        serde_json::from_value(spec).expect("a spec")
    }

    #[test]
    fn a_limit_is_the_containers_or_the_pods_or_zero() {
        let spec = spec();
        let all = of_container(&spec, &spec.containers[0], &[2 << 20, 1 << 30, 64 << 10]);
        let all = Vec::from_iter(all.iter().map(|one| (one.page_size.as_str(), one.limit)));
        assert_eq!(all, [("2MB", 2 << 20), ("1GB", 1 << 30), ("64KB", 0)]);
        assert_eq!(of_pod(&spec, &[2 << 20])[0].limit, 4 << 20);
    }

    #[test]
    fn a_volume_needs_exactly_one_requested_size() {
        let media = ["HugePages-2048Ki", "HugePages", "HugePages-64Ki", "HugePages-x"];
        let sizes = media.map(|medium| volume_page_size(&spec(), medium).ok());
        assert_eq!(sizes, [Some(2 << 20), None, None, None]);
        let single = PodSpec { resources: None, ..spec() };
        assert_eq!(volume_page_size(&single, MEDIUM), Ok(2 << 20));
    }
}
