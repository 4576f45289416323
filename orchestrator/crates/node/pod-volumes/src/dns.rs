//! A pod's `resolv.conf`: the cluster's DNS server or the node's, as `dnsPolicy` and `dnsConfig` say.
//!
//! ```text
//! dnsPolicy                 servers                       searches                       options
//! ClusterFirst              the cluster's                 the cluster's, then the node's ndots:5
//! ClusterFirst, hostNetwork the node's                    the node's                     the node's
//! ClusterFirstWithHostNet   the cluster's                 the cluster's, then the node's ndots:5
//! Default                   the node's                    the node's                     the node's
//! None                      –                             –                              –
//! ```
//!
//! The entries of `dnsConfig` are added to that. Resolvers accept only a few servers and search
//! domains: the excess is dropped, with an event.

use std::net::IpAddr;

use base::resolv_conf::ResolvConf;
use k8s_openapi::api::core::v1::{PodDNSConfig, PodSpec};

/// The most name servers that glibc reads.
const SERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;
/// The longest search line, with the spaces between its domains.
const SEARCH_CHARS_MAX: usize = 2048;
/// The longest search domain. Some resolvers abort on a longer one.
const DOMAIN_CHARS_MAX: usize = 253;

/// The cluster's DNS settings for pods.
#[derive(Debug, Clone, Default)]
pub struct Dns {
    /// The cluster's DNS server, where it has one.
    pub server: Option<IpAddr>,
    /// The cluster's domain.
    pub domain: String,
}

/// A warning event about a pod's DNS configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    /// The event's reason.
    pub reason: &'static str,
    /// The event's message.
    pub message: String,
}

/// The settings that a pod's `dnsPolicy` selects, before its `dnsConfig` is added.
enum Policy {
    Cluster,
    Node,
    Empty,
}

fn merge_dns_config(conf: &mut ResolvConf, own: &PodDNSConfig) {
    conf.servers.extend(own.nameservers.iter().flatten().cloned());
    conf.searches.extend(own.searches.iter().flatten().cloned());
    without_repeats(&mut conf.servers);
    without_repeats(&mut conf.searches);

    for option in own.options.iter().flatten() {
        let Some(name) = &option.name else { continue };
        let value = option.value.as_deref().filter(|value| !value.is_empty());
        let text = value.map_or_else(|| name.clone(), |value| format!("{name}:{value}"));
        conf.set_option(&text);
    }
}

/// Drops the servers and search domains beyond the limits, with upstream's warnings.
fn apply_limits(conf: &mut ResolvConf, warnings: &mut Vec<Warning>) {
    let mut warn = |message| warnings.push(Warning { reason: "DNSConfigForming", message });
    if conf.servers.len() > SERVERS_MAX {
        conf.servers.truncate(SERVERS_MAX);
        warn(format!(
            "Nameserver limits were exceeded, some nameservers have been omitted, the applied \
             nameserver line is: {}",
            conf.servers.join(" ")
        ));
    }

    let wanted = conf.searches.len();
    conf.searches.truncate(SEARCHES_MAX);
    conf.searches.retain(|domain| domain.len() <= DOMAIN_CHARS_MAX);
    let mut chars = 0;
    let fitting = conf.searches.iter().take_while(|domain| {
        chars += domain.len() + 1;
        chars - 1 <= SEARCH_CHARS_MAX
    });
    let fitting = fitting.count();
    conf.searches.truncate(fitting);
    if conf.searches.len() < wanted {
        warn(format!(
            "Search Line limits were exceeded, some search paths have been omitted, the applied \
             search line is: {}",
            conf.searches.join(" ")
        ));
    }
}

fn without_repeats(words: &mut Vec<String>) {
    let mut seen = std::collections::BTreeSet::new();
    words.retain(|word| seen.insert(word.clone()));
}

/// A pod's resolver configuration, and any warnings about it. `pod` is its name for messages.
pub(crate) fn resolver(
    spec: &PodSpec,
    namespace: &str,
    pod: &str,
    dns: &Dns,
    node: ResolvConf,
) -> (ResolvConf, Vec<Warning>) {
    let mut warnings = Vec::new();
    let host_network = spec.host_network == Some(true);
    let policy = match spec.dns_policy.as_deref().unwrap_or("ClusterFirst") {
        "None" => Policy::Empty,
        "Default" => Policy::Node,
        "ClusterFirstWithHostNet" => Policy::Cluster,
        _ if host_network => Policy::Node,
        _ => Policy::Cluster,
    };

    let mut found = match (policy, dns.server) {
        (Policy::Empty, _) => ResolvConf::default(),
        (Policy::Cluster, Some(server)) => {
            let domain = &dns.domain;
            let mut searches =
                vec![format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.clone()];
            searches.extend(node.searches);
            without_repeats(&mut searches);
            let options = vec!["ndots:5".to_owned()];
            ResolvConf { servers: vec![server.to_string()], searches, options }
        }
        (Policy::Cluster, None) => {
            let message = format!(
                "pod: \"{pod}\". kubelet does not have ClusterDNS IP configured and cannot create Pod \
                 using \"ClusterFirst\" policy. Falling back to \"Default\" policy."
            );
            warnings.push(Warning { reason: "MissingClusterDNS", message });
            node
        }
        (Policy::Node, _) => node,
    };

    if let Some(own) = &spec.dns_config {
        merge_dns_config(&mut found, own);
    }
    apply_limits(&mut found, &mut warnings);
    (found, warnings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    const NODE: &str = "# by hand\nnameserver 192.0.2.53\nsearch old.example\nsearch example.com. .\n\
                        options ndots:2 timeout:1\noptions ndots:3\n";

    fn run(mut spec: Value, server: Option<&str>) -> (String, Vec<Warning>) {
        spec["containers"] = json!([]);
        let spec: PodSpec = serde_json::from_value(spec).expect("a spec");
        let server = server.map(|server| server.parse().expect("an address"));
        let dns = Dns { server, domain: "cluster.local".into() };
        let (found, warnings) = resolver(&spec, "n", "p_n(u)", &dns, ResolvConf::parse(NODE));
        (found.text(), warnings)
    }

    #[test]
    fn names_are_found_as_the_policy_says() {
        let node = "search example.com\nnameserver 192.0.2.53\noptions ndots:3 timeout:1\n";
        let cluster = "search n.svc.cluster.local svc.cluster.local cluster.local example.com\n\
                       nameserver 10.96.0.10\noptions ndots:5\n";
        let table = [
            (json!({}), cluster),
            (json!({"dnsPolicy": "ClusterFirst"}), cluster),
            (json!({"dnsPolicy": "ClusterFirst", "hostNetwork": true}), node),
            (json!({"dnsPolicy": "ClusterFirstWithHostNet", "hostNetwork": true}), cluster),
            (json!({"dnsPolicy": "Default"}), node),
            (
                json!({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["1.1.1.1", "1.1.1.1"],
                       "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}]}}),
                "nameserver 1.1.1.1\noptions ndots:2 edns0\n",
            ),
            (
                json!({"dnsPolicy": "Default", "dnsConfig": {"nameservers": ["1.1.1.1"],
                       "searches": ["example.com", "b"], "options": [{"name": "ndots", "value": "9"}]}}),
                "search example.com b\nnameserver 192.0.2.53\nnameserver 1.1.1.1\n\
                 options ndots:9 timeout:1\n",
            ),
        ];
        for (spec, expected) in table {
            let (text, warnings) = run(spec.clone(), Some("10.96.0.10"));
            assert_eq!((text.as_str(), warnings), (expected, Vec::new()), "{spec}");
        }
        let (text, warnings) = run(json!({}), None);
        assert_eq!(text, node);
        assert_eq!(warnings[0].reason, "MissingClusterDNS");
    }

    #[test]
    fn what_resolvers_do_not_take_is_left_out_and_told() {
        let servers: Vec<String> = (1..=4).map(|n| format!("192.0.2.{n}")).collect();
        let many: Vec<String> = (0..33).map(|n| format!("d{n}")).collect();
        let long = vec!["a".repeat(254), "b".into()];
        let wide: Vec<String> = (0..12).map(|n| format!("{n:0>200}")).collect();
        let own = |servers: &[String], searches: &[String]| {
            let config = json!({"nameservers": servers, "searches": searches});
            run(json!({"dnsPolicy": "None", "dnsConfig": config}), None)
        };
        let (text, warnings) = own(&servers, &[]);
        assert_eq!(text, "nameserver 192.0.2.1\nnameserver 192.0.2.2\nnameserver 192.0.2.3\n");
        assert!(warnings[0].message.ends_with("is: 192.0.2.1 192.0.2.2 192.0.2.3"));
        for (searches, left) in [(many, 32), (long, 1), (wide, 10)] {
            let (text, warnings) = own(&servers[..1], &searches);
            let line = text.lines().next().and_then(|line| line.strip_prefix("search "));
            assert_eq!(line.map(|line| line.split(' ').count()), Some(left), "{text}");
            assert_eq!(warnings.len(), 1);
        }
    }
}
