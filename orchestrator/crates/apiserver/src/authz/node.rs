//! The node authorizer: a node may read only the objects that its own pods refer to.
//!
//! Writes are granted broadly here and narrowed per object in `node_restriction.rs`.

use super::{Authorizer, Decision};
use api::kinds::PERSISTENT_VOLUME;
use api::rbac::Attributes;
use api::validate::error::text;
use api::{Key, Object, Status};
use client::references::{self, Reference};
use etcd::Range;
use registry::{codec, key};

pub(super) const LEASE_NAMESPACE: &str = "kube-node-lease";

/// The decision that follows from the request's attributes alone.
#[derive(Debug, PartialEq, Eq)]
enum Rule {
    Allowed,
    /// If the object has to do with the node.
    IfRelated,
    Refused(&'static str),
}

fn rule(node: &str, attributes: &Attributes<'_>) -> Rule {
    let only_if = |holds, why| if holds { Rule::Allowed } else { Rule::Refused(why) };
    let own = attributes.verb == "create" || attributes.name == node;
    let group = attributes.group;
    match (group, attributes.full_resource().as_str(), attributes.verb) {
        ("", "pods", "list" | "watch") if attributes.name.is_empty() || attributes.node == node => {
            only_if(
                attributes.node == node,
                "can only list/watch pods with spec.nodeName field selector",
            )
        }
        ("", "pods" | "secrets" | "configmaps", "get" | "list" | "watch")
        | ("", "serviceaccounts" | "persistentvolumeclaims" | "persistentvolumes", "get")
        | ("", "persistentvolumeclaims/status", "update" | "patch")
        | ("", "serviceaccounts/token", "create")
        | ("resource.k8s.io", "resourceclaims", "get")
        | ("resource.k8s.io", "resourceslices", "get" | "update" | "patch" | "delete")
        | ("certificates.k8s.io", "podcertificaterequests", "get")
        | ("storage.k8s.io", "volumeattachments", "get") => match attributes.name {
            "" => Rule::Refused("No Object name found"),
            _ => Rule::IfRelated,
        },
        ("", "nodes", "get" | "list" | "watch" | "create" | "update" | "patch")
        | ("", "nodes/status", "update" | "patch") => {
            only_if(own, "can only access its own Node object")
        }
        ("coordination.k8s.io", "leases", "get" | "create" | "update" | "patch" | "delete") => {
            only_if(
                own && attributes.namespace == LEASE_NAMESPACE,
                "can only access node lease with the same name as the requesting node",
            )
        }
        ("storage.k8s.io", "csinodes", "get" | "create" | "update" | "patch" | "delete") => {
            only_if(own, "can only access CSINode with the same name as the requesting node")
        }
        ("", "pods", "create" | "delete")
        | ("", "pods/status", "update" | "patch")
        | ("", "pods/eviction", "create")
        | ("resource.k8s.io", "resourceslices", "create")
        | ("", "endpoints", "get")
        | ("" | "events.k8s.io", "events", "create" | "update" | "patch")
        | ("authentication.k8s.io", "tokenreviews", "create")
        | (
            "authorization.k8s.io",
            "subjectaccessreviews" | "localsubjectaccessreviews",
            "create",
        )
        | (
            "certificates.k8s.io",
            "certificatesigningrequests" | "podcertificaterequests",
            "create",
        ) => Rule::Allowed,
        ("certificates.k8s.io", "podcertificaterequests", "list" | "watch") => only_if(
            attributes.node == node,
            "can only list/watch podcertificaterequests with nodeName field selector",
        ),
        ("resource.k8s.io", "resourceslices", "list" | "watch") => only_if(
            attributes.node == node,
            "can only list/watch resourceslices with nodeName field selector",
        ),
        ("", "services", verb)
        | ("storage.k8s.io", "csidrivers", verb)
        | ("node.k8s.io", "runtimeclasses", verb)
        | ("certificates.k8s.io", "certificatesigningrequests" | "clustertrustbundles", verb) => {
            only_if(matches!(verb, "get" | "list" | "watch"), "")
        }
        _ => Rule::Refused(""),
    }
}

impl Authorizer {
    pub(super) async fn decide_for_node(
        &self,
        node: &str,
        attributes: &Attributes<'_>,
    ) -> Result<Decision, Status> {
        let reason = match rule(node, attributes) {
            Rule::Refused(why) => why.to_owned(),
            Rule::IfRelated if !self.is_related(node, attributes).await? => {
                format!("no relationship found between node '{node}' and this object")
            }
            Rule::Allowed | Rule::IfRelated => {
                return Ok(Decision { allowed: true, reason: String::new() });
            }
        };
        let reason = if reason.is_empty() { reason } else { format!("node: {reason}") };
        Ok(Decision { allowed: false, reason })
    }

    async fn is_related(&self, node: &str, attributes: &Attributes<'_>) -> Result<bool, Status> {
        let namespace = (!attributes.namespace.is_empty()).then(|| attributes.namespace.to_owned());
        let key = Key { namespace, name: attributes.name.to_owned() };
        match attributes.resource {
            "volumeattachments" | "resourceslices" | "podcertificaterequests" => {
                let kinds = self.registry.catalog().now();
                let Some(kind) = kinds.find(attributes.group, "v1", attributes.resource) else {
                    return Ok(false);
                };
                let found = self.registry.find(kind, &key).await?;
                Ok(found.is_some_and(|found| found.text("/spec/nodeName") == Some(node)))
            }
            "persistentvolumes" => {
                let Some(volume) = self.registry.find(&PERSISTENT_VOLUME, &key).await? else {
                    return Ok(false);
                };
                let claim = |field| text(&volume.as_value()["spec"]["claimRef"], field);
                self.is_used_on(node, "persistentvolumeclaims", claim("namespace"), claim("name"))
                    .await
            }
            resource => {
                self.is_used_on(node, resource, attributes.namespace, attributes.name).await
            }
        }
    }

    async fn is_used_on(
        &self,
        node: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<bool, Status> {
        let pods = Range::prefix(key::pod_by_node(node, &Key::namespaced(namespace, "")));
        let pods =
            self.registry.store().range(&pods).await.map_err(|error| codec::store_error(&error))?;
        let mut pods = pods.entries.iter().filter_map(|entry| codec::decode(entry).ok());
        Ok(pods.any(|pod| uses(&pod, resource, name)))
    }
}

fn uses(pod: &Object, resource: &str, name: &str) -> bool {
    let refers_to = |reference| references::of_spec(&pod.as_value()["spec"]).contains(&reference);
    match resource {
        "pods" => pod.name() == name,
        _ if api::kinds::mirror_pod::is_mirror(pod) => false,
        "resourceclaims" => ["/spec/resourceClaims", "/status/resourceClaimStatuses"]
            .iter()
            .flat_map(|field| pod.items(field))
            .any(|claim| claim["resourceClaimName"] == name),
        "serviceaccounts" => pod.text("/spec/serviceAccountName") == Some(name),
        "configmaps" => refers_to(Reference::ConfigMap(name.to_owned())),
        "secrets" => {
            let of_drivers =
                pod.items("/spec/volumes").iter().map(|one| &one["csi"]["nodePublishSecretRef"]);
            of_drivers.chain(pod.items("/spec/imagePullSecrets")).any(|one| one["name"] == name)
                || refers_to(Reference::Secret(name.to_owned()))
        }
        "persistentvolumeclaims" => pod.items("/spec/volumes").iter().any(|volume| {
            let made_for_it = format!("{}-{}", pod.name(), text(volume, "name"));
            volume["persistentVolumeClaim"]["claimName"] == name
                || (volume.get("ephemeral").is_some() && made_for_it == name)
        }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::kinds::POD;

    #[test]
    fn a_pod_leads_to_what_it_names_unless_it_is_a_mirror() {
        let mut pod = Object::new(&POD, &Key::namespaced("a", "p"));
        pod.set(
            "/spec/volumes",
            serde_json::json!([{"csi": {"nodePublishSecretRef": {"name": "x"}}}]),
        );
        pod.set("/spec/resourceClaims", serde_json::json!([{"resourceClaimName": "x"}]));
        let used = |pod: &Object, name| ["secrets", "resourceclaims"].map(|of| uses(pod, of, name));
        assert_eq!((used(&pod, "x"), used(&pod, "y")), ([true; 2], [false; 2]));
        pod.set_annotation("kubernetes.io/config.mirror", "");
        assert_eq!(used(&pod, "x"), [false; 2]);
    }
}
