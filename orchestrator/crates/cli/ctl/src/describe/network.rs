//! Describes services, their endpoints, ingresses and network policies.

use std::collections::BTreeSet;

use serde_json::Value;
use user_client::{Error, escape, with_query};

use super::beside;
use super::page::{ANNOTATIONS, LABELS, NAME, NAMESPACE, Page, host_port, or, selector, strings};
use crate::get::reader::Reader;
use crate::print::{items, text};

/// More endpoints are only counted.
const ENDPOINTS_MAX: usize = 3;

pub(super) async fn service(page: &mut Page, service: &Value, reader: &Reader) {
    let slices =
        slices(service, text(&service["metadata"]["name"]), reader).await.unwrap_or_default();
    let spec = &service["spec"];
    page.lines(service, &[NAME, NAMESPACE, LABELS, ANNOTATIONS]);
    page.lines(
        spec,
        &[
            "Selector:\t{selector:pairs|<none>}",
            "Type:\t{type}",
            "IP Family Policy:\t{ipFamilyPolicy?}",
            "IP Families:\t{ipFamilies:commas|<none>}",
            "IP:\t{clusterIP}",
            "IPs:\t{clusterIPs:commas|<none>}",
            "External IPs:\t{externalIPs:commas?}",
            "Desired LoadBalancer IP:\t{loadBalancerIP?}",
            "External Name:\t{externalName?}",
        ],
    );
    let address =
        |ingress: &Value| format!("{}{}", address(ingress), page.text(ingress, " ({ipMode?})"));
    let addresses =
        Vec::from_iter(items(&service["status"]["loadBalancer"]["ingress"]).iter().map(address));
    if !addresses.is_empty() {
        page.line(&format!("LoadBalancer Ingress:\t{}", addresses.join(", ")));
    }
    for port in items(&spec["ports"]) {
        page.lines(
            port,
            &[
                "Port:\t{name|<unset>}\t{port}/{protocol}",
                "TargetPort:\t{targetPort|0}/{protocol}",
                "AppProtocol:\t{appProtocol?}",
                "NodePort:\t{name|<unset>}\t{nodePort?}/{protocol}",
            ],
        );
        page.line(&format!("Endpoints:\t{}", ready_endpoints(&slices, text(&port["name"]))));
    }
    page.lines(
        spec,
        &[
            "Session Affinity:\t{sessionAffinity}",
            "External Traffic Policy:\t{externalTrafficPolicy?}",
            "Internal Traffic Policy:\t{internalTrafficPolicy?}",
            "HealthCheck NodePort:\t{healthCheckNodePort?}",
            "LoadBalancer Source Ranges:\t{loadBalancerSourceRanges:commas?}",
            "Traffic Distribution:\t{trafficDistribution?}",
        ],
    );
}

pub(super) fn endpoints(page: &mut Page, endpoints: &Value) {
    page.lines(endpoints, &[NAME, NAMESPACE, LABELS, ANNOTATIONS, "Subsets:"]);
    for subset in items(&endpoints["subsets"]) {
        for (title, field) in
            [("Addresses", "addresses"), ("NotReadyAddresses", "notReadyAddresses")]
        {
            let ips =
                Vec::from_iter(items(&subset[field]).iter().map(|address| text(&address["ip"])));
            page.line(&format!("  {title}:\t{}", or(&ips.join(","), "<none>")));
        }
        let heading = ["  Ports:", "    Name\tPort\tProtocol", "    ----\t----\t--------"];
        page.section(&heading, &subset["ports"], "    {name|<unset>}\t{port}\t{protocol}");
        page.line("");
    }
}

pub(super) fn endpoint_slice(page: &mut Page, slice: &Value) {
    page.lines(slice, &[NAME, NAMESPACE, LABELS, ANNOTATIONS, "AddressType:\t{addressType}"]);
    let ports = items(&slice["ports"]);
    let endpoints = items(&slice["endpoints"]);
    let heading = "Ports:\n  Name\tPort\tProtocol\n  ----\t----\t--------";
    page.line(if ports.is_empty() { "Ports: <unset>" } else { heading });
    page.each(ports, &["  {name|<unset>}\t{port|<unset>}\t{protocol}"]);
    page.line(if endpoints.is_empty() { "Endpoints: <none>" } else { "Endpoints:" });
    page.each(
        endpoints,
        &[
            "  - Addresses:\t{addresses:list|<none>}",
            "    Conditions:",
            "      Ready:\t{conditions.ready|<unset>}",
            "    Hostname:\t{hostname|<unset>}",
            "    TargetRef:\t{targetRef.kind}/{targetRef.name?}",
            "    NodeName:\t{nodeName|<unset>}",
            "    Zone:\t{zone|<unset>}",
        ],
    );
}

pub(super) async fn ingress(page: &mut Page, ingress: &Value, reader: &Reader) {
    let spec = &ingress["spec"];
    let addresses = items(&ingress["status"]["loadBalancer"]["ingress"]).iter().map(address);
    let default = match spec.get("defaultBackend") {
        Some(default) => backend(page, ingress, default, reader).await,
        None => "<default>".into(),
    };
    page.lines(ingress, &[NAME, LABELS, NAMESPACE]);
    page.line(&format!("Address:\t{}", Vec::from_iter(BTreeSet::from_iter(addresses)).join(",")));
    page.lines(spec, &["Ingress Class:\t{ingressClassName|<none>}"]);
    page.line(&format!("Default backend:\t{default}"));
    page.optional(&spec["tls"], &["TLS:"]);
    for tls in items(&spec["tls"]) {
        let terminated = page.fill(tls, "  {secretName?} terminates {hosts:commas}");
        page.line(&terminated.unwrap_or_else(|| page.text(tls, "  SNI routes {hosts:commas}")));
    }
    page.line("Rules:\n  Host\tPath\tBackends\n  ----\t----\t--------");
    let rules =
        Vec::from_iter(items(&spec["rules"]).iter().filter(|rule| rule["http"].is_object()));
    if rules.is_empty() {
        page.line(&format!("  *\t*\t{default}"));
    }
    for rule in rules {
        page.lines(rule, &["  {host|*}\t"]);
        for path in items(&rule["http"]["paths"]) {
            let backend = backend(page, ingress, &path["backend"], reader).await;
            page.line(&format!("    \t{} \t{backend}", text(&path["path"])));
        }
    }
    page.lines(ingress, &[ANNOTATIONS]);
}

pub(super) fn ingress_class(page: &mut Page, class: &Value) {
    page.lines(class, &[NAME, LABELS, ANNOTATIONS, "Controller:\t{spec.controller}"]);
    page.optional(
        &class["spec"]["parameters"],
        &["Parameters:", "  APIGroup:\t{apiGroup?}", "  Kind:\t{kind}", "  Name:\t{name}"],
    );
}

pub(super) fn service_cidr(page: &mut Page, cidr: &Value) {
    page.lines(cidr, &[NAME, LABELS, ANNOTATIONS, "CIDRs:\t{spec.cidrs:list}"]);
    page.optional(&cidr["status"]["conditions"], &["Status:"]);
    super::config::conditions(page, cidr);
}

pub(super) fn ip_address(page: &mut Page, address: &Value) {
    page.lines(address, &[NAME, LABELS, ANNOTATIONS]);
    page.optional(
        &address["spec"]["parentRef"],
        &[
            "Parent Reference:",
            "  Group:\t{group}",
            "  Resource:\t{resource}",
            "  Namespace:\t{namespace}",
            "  Name:\t{name}",
        ],
    );
}

pub(super) fn policy(page: &mut Page, policy: &Value) {
    let spec = &policy["spec"];
    let created = "Created on:\t{metadata.creationTimestamp:go-time}";
    page.lines(policy, &[NAME, NAMESPACE, created, LABELS, ANNOTATIONS, "Spec:"]);
    let all = "<none> (Allowing the specific traffic to all pods in this namespace)";
    page.line(&format!("  PodSelector:     {}", or(&selector(&spec["podSelector"]), all)));
    for (kind, peers, far_end) in [("Ingress", "From", "source"), ("Egress", "To", "destination")] {
        let direction = kind.to_lowercase();
        if !strings(&spec["policyTypes"]).contains(&kind) {
            page.line(&format!("  Not affecting {direction} traffic"));
            continue;
        }
        page.line(&format!("  Allowing {direction} traffic:"));
        if items(&spec[&direction]).is_empty() {
            page.line(&format!(
                "    <none> (Selected pods are isolated for {direction} connectivity)"
            ));
        }
        for (index, rule) in items(&spec[&direction]).iter().enumerate() {
            if index > 0 {
                page.line("    ----------");
            }
            policy_rule(page, rule, peers, far_end);
        }
    }
    page.lines(spec, &["  Policy Types: {policyTypes:list|<none>}"]);
}

fn policy_rule(page: &mut Page, rule: &Value, title: &str, far_end: &str) {
    let ports = items(&rule["ports"]);
    let peers = items(&rule[title.to_lowercase()]);
    if ports.is_empty() {
        page.line("    To Port: <any> (traffic allowed to all ports)");
    }
    for port in ports {
        let range = page.fill(port, "    To Port Range: {port}-{endPort?}/{protocol|TCP}");
        page.line(
            &range.unwrap_or_else(|| page.text(port, "    To Port: {port|<nil>}/{protocol|TCP}")),
        );
    }
    if peers.is_empty() {
        page.line(&format!("    {title}: <any> (traffic not restricted by {far_end})"));
    }
    for peer in peers {
        page.line(&format!("    {title}:"));
        page.optional(
            &peer["namespaceSelector"],
            &["      NamespaceSelector: {.:selector|<none>}"],
        );
        page.optional(&peer["podSelector"], &["      PodSelector: {.:selector|<none>}"]);
        let block = ["      IPBlock:", "        CIDR: {cidr}", "        Except: {except:list}"];
        page.optional(&peer["ipBlock"], &block);
    }
}

/// The backend of an ingress, with the endpoints behind it.
async fn backend(page: &Page, ingress: &Value, backend: &Value, reader: &Reader) -> String {
    let Some(service) = backend.get("service") else {
        return page
            .text(&backend["resource"], "APIGroup: {apiGroup|<none>}, Kind: {kind}, Name: {name}");
    };
    let endpoints = service_endpoints(ingress, service, reader).await;
    let endpoints = endpoints.unwrap_or_else(|error| format!("<error: {}>", error.message()));
    format!("{} ({endpoints})", page.text(service, "{name}:{port.number}{port.name}"))
}

async fn service_endpoints(
    ingress: &Value,
    backend: &Value,
    reader: &Reader,
) -> Result<String, Error> {
    let name = text(&backend["name"]);
    let wanted = &backend["port"];
    let slices = slices(ingress, name, reader).await?;
    let service =
        reader.object(&beside(ingress, "/api/v1", &format!("services/{}", escape(name)))).await?;
    let is_wanted = |port: &&Value| match wanted.get("name") {
        Some(name) => port["name"] == *name,
        None => port["port"] == wanted["number"],
    };
    let port = items(&service["spec"]["ports"]).iter().rfind(is_wanted);
    Ok(ready_endpoints(&slices, port.map_or("", |port| text(&port["name"]))))
}

/// The EndpointSlices of a service in the namespace of `object`.
async fn slices(object: &Value, service: &str, reader: &Reader) -> Result<Vec<Value>, Error> {
    let path = beside(object, "/apis/discovery.k8s.io/v1", "endpointslices");
    let selector = format!("kubernetes.io/service-name={service}");
    reader.list(&with_query(&path, &[("labelSelector", &selector)])).await
}

fn ready_endpoints(slices: &[Value], port_name: &str) -> String {
    if slices.is_empty() {
        return "<none>".into();
    }
    let mut all = Vec::new();
    for slice in slices {
        let ready = items(&slice["endpoints"])
            .iter()
            .filter(|endpoint| endpoint["conditions"]["ready"] != false);
        let addresses = ready.map(|endpoint| text(&endpoint["addresses"][0]));
        let ports = items(&slice["ports"]);
        match ports.iter().find(|port| text(&port["name"]) == port_name) {
            Some(port) => all.extend(addresses.map(|address| host_port(address, &port["port"]))),
            None if ports.is_empty() => all.extend(addresses.map(str::to_owned)),
            None => {}
        }
    }
    match all.split_at_checked(ENDPOINTS_MAX) {
        Some((shown, more @ [_, ..])) => format!("{} + {} more...", shown.join(","), more.len()),
        _ => all.join(","),
    }
}

/// The address of a load balancer.
fn address(ingress: &Value) -> &str {
    or(text(&ingress["ip"]), text(&ingress["hostname"]))
}
