//! The formats of CNI: network configurations, what each plugin is given, and results. Pure.

use std::net::IpAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::plugin;
use object_model::{IpRanges, Object, Quantity};

/// The interface that plugins make in the pod.
pub(crate) const INTERFACE: &str = "eth0";
/// The directions of a pod's traffic, and the annotations that limit them.
pub(super) const BANDWIDTH_ANNOTATIONS: [(&str, &str); 2] =
    [("ingress", "kubernetes.io/ingress-bandwidth"), ("egress", "kubernetes.io/egress-bandwidth")];
/// The versions of the specification that we speak, oldest first.
const VERSIONS: [&str; 7] = ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];
/// Bits a second that a bandwidth annotation may give, as in Kubernetes.
const RATES: std::ops::RangeInclusive<i64> = 1_000..=1_000_000_000_000_000;

/// A network configuration list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NetworkList {
    pub(super) name: String,
    #[serde(default)]
    cni_version: String,
    #[serde(default)]
    cni_versions: Vec<String>,
    #[serde(default)]
    disable_check: bool,
    pub(crate) plugins: Vec<Map<String, Value>>,
}

impl NetworkList {
    /// Reads a list, or the configuration of a single plugin.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, String> {
        let mut value: Map<String, Value> =
            serde_json::from_slice(text).map_err(|error| error.to_string())?;
        if !value.contains_key("plugins") {
            value.insert("plugins".to_owned(), json!([value.clone()]));
        }
        let mut list =
            Self::deserialize(Value::Object(value)).map_err(|error| error.to_string())?;
        if list.plugins.is_empty() {
            return Err("no plugins in list".to_owned());
        }
        if list.plugins.iter().map(type_of).any(|name| name.is_empty() || name.contains('/')) {
            return Err("each plugin needs a `type`, which is the name of its file".to_owned());
        }
        let offered = |version: &&str| {
            list.cni_version == *version || list.cni_versions.iter().any(|listed| listed == version)
        };
        list.cni_version = match VERSIONS.into_iter().rfind(offered) {
            Some(version) => version.to_owned(),
            None if list.cni_version.is_empty() => VERSIONS[0].to_owned(),
            None => return Err(format!("cniVersion {} is not supported", list.cni_version)),
        };
        Ok(list)
    }

    /// The list that has only the plugin of the built-in network.
    pub(super) fn own(pods_dir: &Path) -> Self {
        Self::deserialize(plugin::own_list(pods_dir)).expect("it has a name and plugins")
    }

    pub(super) fn is_only_ours(&self) -> bool {
        self.plugins.iter().all(|plugin| type_of(plugin) == plugin::NAME)
    }

    pub(super) fn has_capability(&self, name: &str) -> bool {
        let mut declared = self.plugins.iter().filter_map(|plugin| plugin.get("capabilities"));
        declared.any(|capabilities| capabilities[name] == true)
    }

    /// From version 0.4.0 on, DEL gets the result of ADD, and there is CHECK.
    pub(super) fn keeps_results(&self) -> bool {
        self.cni_version.as_str() >= "0.4.0"
    }

    pub(super) fn has_check(&self) -> bool {
        self.keeps_results() && !self.disable_check
    }

    /// The standard input of one of the plugins. It gets those `offers` that it declares as its
    /// capabilities.
    pub(super) fn request(
        &self,
        plugin: &Map<String, Value>,
        offers: &Map<String, Value>,
        previous: Option<&Value>,
    ) -> Value {
        let mut request = Value::Object(plugin.clone());
        request["name"] = self.name.as_str().into();
        request["cniVersion"] = self.cni_version.as_str().into();
        if let Some(previous) = previous {
            request["prevResult"] = previous.clone();
        }
        let mut taken = offers.clone();
        taken.retain(|name, _| request["capabilities"][name] == true);
        if !taken.is_empty() {
            request["runtimeConfig"] = taken.into();
        }
        request
    }
}

/// The name of a plugin's program.
pub(super) fn type_of(plugin: &Map<String, Value>) -> &str {
    plugin.get("type").and_then(Value::as_str).unwrap_or_default()
}

/// What the node offers to plugins about a pod, by the names of the capabilities.
pub(super) fn offers(pod: &Object, pod_cidr: IpRanges) -> Result<Map<String, Value>, String> {
    let mut offers = Map::new();
    let range_sets = pod_cidr.iter().map(|range| json!([{"subnet": range}]));
    offers.insert("ipRanges".to_owned(), range_sets.collect());
    if let Some(annotations) = pod.as_value().pointer("/metadata/annotations") {
        offers.insert("io.kubernetes.cri.pod-annotations".to_owned(), annotations.clone());
    }
    let sidecars = pod.items("/spec/initContainers").iter();
    let sidecars = sidecars.filter(|container| container["restartPolicy"] == "Always");
    let containers = pod.items("/spec/containers").iter().chain(sidecars);
    let ports = containers.filter_map(|container| container["ports"].as_array()).flatten();
    let mappings =
        Vec::from_iter(ports.filter(|port| port["hostPort"].as_u64() > Some(0)).map(|port| {
            json!({
                "hostPort": port["hostPort"], "containerPort": port["containerPort"],
                "protocol": port["protocol"].as_str().unwrap_or("TCP").to_ascii_lowercase(),
                "hostIP": port["hostIP"].as_str().unwrap_or_default(),
            })
        }));
    if !mappings.is_empty() {
        offers.insert("portMappings".to_owned(), mappings.into());
    }
    let mut bandwidth = Map::new();
    for (direction, name) in BANDWIDTH_ANNOTATIONS {
        let Some(text) = pod.annotation(name) else { continue };
        let rate = Quantity::parse(text).map(|rate| rate.milli() / 1000);
        let rate = rate.filter(|rate| RATES.contains(rate));
        let rate = rate.ok_or_else(|| format!("{name}: {text:?} is not a rate from 1k to 1P"))?;
        bandwidth.insert(format!("{direction}Rate"), json!(rate));
        // Plugins demand a burst, and annotations have none.
        bandwidth.insert(format!("{direction}Burst"), u32::MAX.into());
    }
    if !bandwidth.is_empty() {
        offers.insert("bandwidth".to_owned(), bandwidth.into());
    }
    Ok(offers)
}

/// The pod's addresses in a result of any version.
pub(super) fn addresses(result: &Value) -> Vec<IpAddr> {
    let is_the_pods = |ip: &&Value| {
        let interface = ip["interface"].as_u64().and_then(|index| usize::try_from(index).ok());
        interface.is_none_or(|index| result["interfaces"][index]["name"] == INTERFACE)
    };
    let ips = result["ips"].as_array().into_iter().flatten().filter(is_the_pods);
    let texts = ips.map(|ip| &ip["address"]).chain([&result["ip4"]["ip"], &result["ip6"]["ip"]]);
    texts.filter_map(|text| text.as_str()?.split('/').next()?.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(config: &Value) -> Result<NetworkList, String> {
        NetworkList::parse(config.to_string().as_bytes())
    }

    #[test]
    fn a_configuration_is_a_list_or_one_plugin_and_takes_the_newest_common_version() {
        let single = parse(&json!({"name": "n", "type": "ptp"})).expect("valid");
        assert_eq!((type_of(&single.plugins[0]), single.has_check()), ("ptp", false));
        let list = json!({"name": "n", "cniVersion": "0.3.1", "cniVersions": ["1.0.0", "9.0.0"],
            "plugins": [{"type": "a"}]});
        assert_eq!(parse(&list).map(|list| list.cni_version).as_deref(), Ok("1.0.0"));
        for (config, problem) in [
            (json!({"type": "a"}), "missing field `name`"),
            (json!({"name": "n", "plugins": []}), "no plugins"),
            (json!({"name": "n", "type": "../a"}), "needs a `type`"),
            (json!({"name": "n", "type": "a", "cniVersion": "9.0.0"}), "not supported"),
        ] {
            assert!(parse(&config).is_err_and(|error| error.contains(problem)), "{config}");
        }
    }

    #[test]
    fn a_plugin_gets_the_previous_result_and_the_capabilities_that_it_declares() {
        let pod = |rate: &str| {
            let ports = json!([{"containerPort": 80, "hostPort": 8080}, {"containerPort": 81}]);
            let meta = json!({"annotations": {"kubernetes.io/egress-bandwidth": rate}});
            let pod = json!({"metadata": meta, "spec": {"containers": [{"ports": ports}]}});
            offers(&Object::from_value(pod).expect("a pod"), "10.0.0.0/24".parse().expect("valid"))
        };
        let capabilities = json!({"portMappings": true, "bandwidth": true, "ipRanges": false});
        let list =
            json!({"name": "n", "cniVersion": "1.0.0", "type": "a", "capabilities": capabilities});
        let list = parse(&list).expect("valid");
        let request = list.request(&list.plugins[0], &pod("1M").expect("valid"), Some(&json!(7)));
        let expected = json!({
            "portMappings": [{"hostPort": 8080, "containerPort": 80, "protocol": "tcp", "hostIP": ""}],
            "bandwidth": {"egressRate": 1_000_000, "egressBurst": u32::MAX},
        });
        assert_eq!((&request["runtimeConfig"], &request["prevResult"]), (&expected, &json!(7)));
        assert!(pod("fast").is_err() && pod("10").is_err());
    }

    #[test]
    fn the_addresses_are_those_of_the_nodes_families_on_the_pods_interface() {
        let picked = |result: &Value, ranges: &str| {
            let families = ranges.parse::<IpRanges>().expect("valid").families();
            let picked = crate::ipam::pick(families, &addresses(result));
            picked.map(|ips| ips.to_string()).unwrap_or_default()
        };
        let result = json!({"interfaces": [{"name": "cni0"}, {"name": "eth0"}], "ips": [
            {"interface": 0, "address": "10.0.0.1/24"}, {"interface": 1, "address": "fd00::2/64"},
            {"interface": 1, "address": "10.0.0.2/24"}]});
        assert_eq!(picked(&result, "10.0.0.0/24"), "10.0.0.2");
        assert_eq!(picked(&result, "10.0.0.0/24,fd00::/64"), "10.0.0.2,fd00::2");

        let old = json!({"ip4": {"ip": "10.0.0.3/24"}});
        assert_eq!(picked(&old, "10.0.0.0/24,fd00::/64"), "10.0.0.3");
        assert_eq!(picked(&old, "fd00::/64,10.0.0.0/24"), "");
    }
}
