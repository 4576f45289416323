//! Resolves a reference to a Service to its endpoints.
//!
//! The cluster IP is not used: it leads nowhere on a master without a node, and it hides the node
//! whose tunnel may be needed. Upstream does the same with `--enable-aggregator-routing`.

use std::net::SocketAddr;

use serde_json::Value;

use super::cache::Topic;
use super::dial::Endpoint;
use super::{ListOptions, Registry, key};
use api::kinds::{ENDPOINT_SLICE, SERVICE};
use api::validate::error::text;
use api::{HasFamily as _, Key, LabelSelector, Object, Selector, Status};

/// The label by which an EndpointSlice names its Service.
pub(crate) const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// The servers behind a host name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// Whatever a name or an address resolves to, at a port.
    Host(String, u16),
    /// The endpoints of a Service, sorted.
    Endpoints(Vec<Endpoint>),
}

impl Destination {
    /// Its endpoints, for which a name is looked up.
    #[tasks::boxed]
    pub async fn endpoints(&self) -> Result<Vec<Endpoint>, Status> {
        let (host, port) = match self {
            Self::Endpoints(endpoints) => return Ok(endpoints.clone()),
            Self::Host(host, port) => (host, port),
        };
        let found = tokio::net::lookup_host((host.as_str(), *port)).await;
        let found = found.map_err(|why| Status::unavailable(format!("lookup {host}: {why}")))?;
        Ok(found.map(|address| Endpoint { address, node: None }).collect())
    }
}

/// The name in the certificate of the Service that a reference names: `NAME.NAMESPACE.svc`.
pub fn service_host(reference: &Value) -> String {
    format!("{}.{}.svc", text(reference, "name"), text(reference, "namespace"))
}

impl Registry {
    /// Where the `service` of a webhook or an `APIService` leads.
    #[tasks::boxed]
    pub async fn destination(&self, reference: &Value) -> Result<Destination, Status> {
        let namespace = text(reference, "namespace");
        let name = text(reference, "name");
        let port = reference["port"].as_u64().and_then(|port| port.try_into().ok()).unwrap_or(443);
        let service = self.get(&SERVICE, &Key::namespaced(namespace, name)).await?;
        if service.text("/spec/type") == Some("ExternalName") {
            let host = service.text("/spec/externalName").unwrap_or_default();
            return Ok(Destination::Host(host.to_owned(), port));
        }
        let is_meant =
            |candidate: &&Value| candidate["port"] == port && candidate["protocol"] == "TCP";
        let port = service.items("/spec/ports").iter().find(is_meant).ok_or_else(|| {
            Status::unavailable(format!("no service port {port} found for service {name:?}"))
        })?;
        let mut endpoints = usable(&self.slices_of(namespace, name).await?, text(port, "name"));
        if endpoints.is_empty() {
            return Err(Status::unavailable(format!(
                "no endpoints available for service {name:?}"
            )));
        }

        // A dual-stack Service lists each pod twice. Upstream dials its primary family.
        let primary = api::kinds::service::ip_families(&service).next();
        let is_primary = |endpoint: &Endpoint| Some(endpoint.address.ip().family()) == primary;
        if endpoints.iter().any(is_primary) {
            endpoints.retain(is_primary);
        }
        Ok(Destination::Endpoints(endpoints))
    }

    /// The EndpointSlices of a Service, from the watch cache if it can serve them.
    #[tasks::boxed]
    pub async fn slices_of(&self, namespace: &str, service: &str) -> Result<Vec<Object>, Status> {
        let topic = Topic::Field(service.into());
        let from = key::prefix(&ENDPOINT_SLICE, Some(namespace)).into_bytes();
        let cache = self.cache(&ENDPOINT_SLICE);
        match cache
            .and_then(|cache| cache.selected(&from, &store_client::prefix_end(&from), &topic))
        {
            Some(slices) => Ok(slices),
            None => {
                let labels = LabelSelector::default().and(SERVICE_NAME_LABEL, service);
                let selector = Selector { labels, ..Selector::default() };
                let options = ListOptions { selector, ..ListOptions::default() };
                Ok(self.list(&ENDPOINT_SLICE, Some(namespace), &options).await?.items)
            }
        }
    }
}

/// The ready endpoints of a named port, or else those that terminate and still serve, as the
/// Service proxy chooses.
fn usable(slices: &[Object], port: &str) -> Vec<Endpoint> {
    let mut ready = Vec::new();
    let mut serving = Vec::new();
    for slice in slices {
        let named = slice.items("/ports").iter().find(|candidate| text(candidate, "name") == port);
        let number = named.and_then(|named| u16::try_from(named["port"].as_u64()?).ok());
        for one in slice.items("/endpoints") {
            let ip = one["addresses"][0].as_str().and_then(|ip| ip.parse().ok());
            let Some((ip, number)) = ip.zip(number) else { continue };
            let node = one["nodeName"].as_str().map(str::to_owned);
            let endpoint = Endpoint { address: SocketAddr::new(ip, number), node };
            let conditions = &one["conditions"];
            if conditions["ready"] != false {
                ready.push(endpoint);
            } else if conditions["serving"] != false && conditions["terminating"] == true {
                serving.push(endpoint);
            }
        }
    }
    let mut usable = if ready.is_empty() { serving } else { ready };
    usable.sort();
    usable
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn terminating_endpoints_are_used_only_if_none_is_ready() {
        let states = [
            json!({"ready": false, "serving": false}),
            json!({"ready": false, "serving": true, "terminating": true}),
            json!({}),
        ];
        let chosen = |count: usize| -> Vec<String> {
            let endpoints = states[..count].iter().enumerate().map(|(nth, conditions)| {
                json!({"addresses": [format!("10.244.0.{nth}")], "conditions": conditions})
            });
            let ports = json!([{"name": "metrics", "port": 9090}, {"name": "https", "port": 8443}]);
            let slice = json!({"ports": ports, "endpoints": Vec::from_iter(endpoints)});
            let found = usable(&[Object::from_value(slice).expect("an object")], "https");
            found.iter().map(|endpoint| endpoint.address.to_string()).collect()
        };
        assert_eq!(
            [1, 2, 3].map(chosen),
            [vec![], vec!["10.244.0.1:8443"], vec!["10.244.0.2:8443"]]
        );
    }
}
