//! A pod's `/etc/hosts`.

use k8s_openapi::api::core::v1::{HostAlias, PodSpec};

use api::Ips;
use pod_spec::hostname::Hostname;

const HEADER: &str = "# Kubernetes-managed hosts file.\n\
                      127.0.0.1\tlocalhost\n\
                      ::1\tlocalhost ip6-localhost ip6-loopback\n\
                      fe00::0\tip6-localnet\n\
                      fe00::0\tip6-mcastprefix\n\
                      fe00::1\tip6-allnodes\n\
                      fe00::2\tip6-allrouters\n";
const HEADER_HOST_NETWORK: &str = "# Kubernetes-managed hosts file (host network).\n";

/// The hosts file of a pod with a network of its own. `domain` is the cluster's domain.
pub(crate) fn own(
    spec: &PodSpec,
    namespace: &str,
    pod: &str,
    addresses: Ips,
    domain: &str,
) -> String {
    let Hostname { short, full } = Hostname::of(spec, namespace, pod, domain);
    let full = full.map(|full| full + "\t").unwrap_or_default();
    let lines = addresses.iter().map(|address| format!("{address}\t{full}{short}\n"));
    format!("{HEADER}{}{}", lines.collect::<String>(), aliases(spec.host_aliases.as_deref()))
}

/// The hosts file of a `hostNetwork` pod: the node's file, and the pod's aliases.
pub(crate) fn of_node(spec: &PodSpec, node: &str) -> String {
    format!("{HEADER_HOST_NETWORK}{node}{}", aliases(spec.host_aliases.as_deref()))
}

fn aliases(aliases: Option<&[HostAlias]>) -> String {
    let Some(aliases) = aliases.filter(|aliases| !aliases.is_empty()) else {
        return String::new();
    };
    let lines = aliases.iter().map(|alias| {
        let names = alias.hostnames.as_deref().unwrap_or_default().join("\t");
        format!("{}\t{names}\n", alias.ip)
    });
    format!("\n# Entries added by HostAliases.\n{}", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn hosts_name_the_pod_and_its_aliases() {
        let spec: PodSpec = serde_json::from_value(json!({
            "containers": [], "subdomain": "db",
            "hostAliases": [{"ip": "192.0.2.7", "hostnames": ["a", "b"]}],
        }))
        .expect("a spec");
        let ips = "10.0.0.2".parse().expect("an address");
        let text = own(&spec, "n", "db-0", ips, "cluster.local");
        let last = "10.0.0.2\tdb-0.db.n.svc.cluster.local\tdb-0\n\n\
                    # Entries added by HostAliases.\n192.0.2.7\ta\tb\n";
        assert!(text.ends_with(last), "{text}");
        let node = of_node(&spec, "192.0.2.1\tnode\n");
        assert_eq!(
            node,
            "# Kubernetes-managed hosts file (host network).\n192.0.2.1\tnode\n\n\
             # Entries added by HostAliases.\n192.0.2.7\ta\tb\n"
        );
        assert!(!own(&PodSpec::default(), "n", "p", ips, "c").contains("HostAliases"));
        let renamed = PodSpec { hostname_override: Some("a.b".into()), ..spec };
        assert!(own(&renamed, "n", "a.b", ips, "c").contains("10.0.0.2\ta.b\n"));
    }

    #[test]
    fn a_dual_stack_pod_has_a_line_for_each_address() {
        let ips = "fd00::2,10.0.0.2".parse().expect("addresses");
        assert!(
            own(&PodSpec::default(), "n", "p", ips, "c").ends_with("fd00::2\tp\n10.0.0.2\tp\n")
        );
    }
}
