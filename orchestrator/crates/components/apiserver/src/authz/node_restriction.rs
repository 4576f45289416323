//! The `NodeRestriction` plugin: a node may write only its own objects, whatever roles it has.

use std::collections::BTreeSet;

use super::Authorizer;
use super::admission::equal_except;
use crate::machines::has_joined;
use api::kinds::certificates::request::{self, NODE_CLIENT_SIGNER, NODE_SERVER_SIGNER};
use api::kinds::certificates::signer;
use api::kinds::{CSI_DRIVER, NODE, POD, SERVICE_ACCOUNT, mirror_pod};
use api::rbac::Attributes;
use api::validate::error::{list, text};
use api::{Key, Object, Status};
use registry::token::Request;
use registry::{Actor, Attempt, Subresource};

const OWNERS: &str = "/metadata/ownerReferences";
const CORDONED: &str = "/spec/unschedulable";
const HOSTNAME: &str = "kubernetes.io/hostname";
/// Labels of Kubernetes' own domains that a node may give itself.
const OWN_LABELS: &[&str] = &[
    HOSTNAME,
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/instance-type",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
];
/// The fields of a claim that a node writes after it has expanded the volume.
const OF_RESIZE: &[&str] = &[
    "/status/capacity",
    "/status/conditions",
    "/status/allocatedResources",
    "/status/allocatedResourceStatuses",
];
/// The fields that tie a pod to ResourceClaims, which its node may then read.
const OF_CLAIMS: &[&str] = &[
    "/status/resourceClaimStatuses",
    "/status/extendedResourceClaimStatus",
    "/status/nodeAllocatableResourceClaimStatuses",
];

/// Why a node may not make a write, if it may not.
pub(super) fn refusal(node: &str, attempt: &Attempt<'_>) -> Option<String> {
    let Attempt { kind, part: subresource, before, .. } = *attempt;
    let object = attempt.object();
    let foreign =
        |what| format!("can only access {what} with the same name as the requesting node");
    let own = object.name() == node;
    match kind.resource().as_str() {
        _ if node.is_empty() => {
            Some(format!("could not determine node from user {:?}", attempt.actor.user))
        }
        "resourceslices.resource.k8s.io" if object.text("/spec/nodeName") != Some(node) => Some(
            "can only write ResourceSlice with the same NodeName as the requesting node".into(),
        ),
        "pods" if before.is_none() && !mirror_pod::is_mirror(object) => Some(format!(
            "pod does not have {:?} annotation, node {node:?} can only create mirror pods",
            mirror_pod::ANNOTATION
        )),
        "pods" => {
            let reference = before.is_none().then(|| mirror_pod::api_reference(object)).flatten();
            let why = of_pod(node, attempt).map(str::to_owned).or_else(|| {
                reference.map(|what| format!("can not create pods that reference {what}"))
            });
            why.map(|why| format!("node {node:?} {why}"))
        }
        "nodes" => {
            of_node(node, attempt).map(|what| format!("node {node:?} is not allowed to {what}"))
        }
        "leases.coordination.k8s.io"
            if !own || attempt.namespace() != api::NODE_LEASE_NAMESPACE =>
        {
            Some(foreign("node lease"))
        }
        "csinodes.storage.k8s.io" if !own => Some(foreign("CSINode")),
        "persistentvolumeclaims" if subresource != Subresource::Status => {
            Some("may only update PVC status".into())
        }
        "persistentvolumeclaims" if !equal_except(before?, object, OF_RESIZE) => Some(format!(
            "node {node:?} is not allowed to update fields other than status.quantity and \
             status.conditions"
        )),
        // Deleting the Node would not revoke such a certificate.
        "certificatesigningrequests.certificates.k8s.io" if has_joined(attempt.actor) => {
            Some(format!(
                "node {node:?} has joined by token, and renews its certificate with its key, not \
                 by a CertificateSigningRequest"
            ))
        }
        "certificatesigningrequests.certificates.k8s.io" if before.is_none() => {
            let user = &attempt.actor.user;
            let of_nodes = [NODE_CLIENT_SIGNER, NODE_SERVER_SIGNER].contains(&signer(object));
            let named = request::parse(object).is_ok_and(|request| request.common_name == *user);
            (of_nodes && !named).then(|| format!("can only create a node CSR with CN={user}"))
        }
        _ => None,
    }
}

fn of_pod(node: &str, attempt: &Attempt<'_>) -> Option<&'static str> {
    let own = attempt.object().text("/spec/nodeName") == Some(node);
    match (attempt.before, attempt.after) {
        (None, _) if !own => Some("can only create pods with spec.nodeName set to itself"),
        (None, _) => of_mirror_owner(node, attempt.object()),
        (_, None) => (!own).then_some("can only delete pods with spec.nodeName set to itself"),
        _ if !own || attempt.part != Subresource::Status => {
            Some("can only update pod status for pods with spec.nodeName set to itself")
        }
        (Some(before), Some(after))
            if OF_CLAIMS.iter().any(|field| before.get(field) != after.get(field)) =>
        {
            Some("cannot update resource claim statuses")
        }
        (Some(before), Some(after)) => {
            before.labels().ne(after.labels()).then_some("cannot update labels through pod status")
        }
    }
}

/// A mirror pod belongs to its node alone, so that it goes with it and no controller adopts it.
fn of_mirror_owner(node: &str, pod: &Object) -> Option<&'static str> {
    match Vec::from_iter(pod.owner_references())[..] {
        [_, _, ..] => Some("can only create pods with a single owner reference set to itself"),
        [owner] if (owner.api_version, owner.kind, owner.name) == ("v1", "Node", node) => {
            if owner.controller {
                let why = "must not set blockOwnerDeletion on an owner reference";
                owner.block_owner_deletion.then_some(why)
            } else {
                Some("can only create pods with a controller owner reference set to itself")
            }
        }
        _ => Some("can only create pods with an owner reference set to itself"),
    }
}

fn of_node(node: &str, attempt: &Attempt<'_>) -> Option<String> {
    let before = attempt.before;
    let object = attempt.object();
    if object.name() != node {
        return Some(format!("modify node {:?}", object.name()));
    }
    let joined = has_joined(attempt.actor);
    let changes = |field| before.and_then(|before| before.get(field)) != object.get(field);
    match before {
        None if joined => return Some("create its Node; join again".to_owned()),
        Some(before) if before.items(OWNERS) != object.items(OWNERS) => {
            return Some("modify ownerReferences".to_owned());
        }
        Some(before) if !keeps_taints(before, object, joined) => {
            return Some("modify taints".to_owned());
        }
        Some(before) if joined && has_registered(before) && !has_registered(object) => {
            return Some("remove its kubeletVersion".to_owned());
        }
        // A finalizer would put off its revocation.
        Some(before) if joined && before.finalizers().ne(object.finalizers()) => {
            return Some("modify finalizers".to_owned());
        }
        Some(before) if joined && before.flag(CORDONED) && !object.flag(CORDONED) => {
            return Some("uncordon itself".to_owned());
        }
        _ if changes("/spec/podCIDR") || changes("/spec/podCIDRs") => {
            return Some("declare a pod range; the masters give it one".to_owned());
        }
        _ => {}
    }
    // Local volumes find their node by this label.
    let host = |node: &Object| node.label(HOSTNAME).map(str::to_owned);
    if joined && host(object) != before.and_then(host) && object.label(HOSTNAME) != Some(node) {
        return Some(format!("set {HOSTNAME} to another name than its own"));
    }
    let keys = before.into_iter().chain([object]).flat_map(Object::labels).map(|(key, _)| key);
    let changed =
        keys.filter(|key| before.and_then(|before| before.label(key)) != object.label(key));
    let reserved = Vec::from_iter(changed.filter(|key| is_reserved(key)).collect::<BTreeSet<_>>());
    (!reserved.is_empty()).then(|| format!("modify labels: {}", reserved.join(", ")))
}

/// A kubelet sets taints only when it registers. A joined node's Node is there before that, so it
/// may add taints until it has first reported its status.
fn keeps_taints(before: &Object, after: &Object, joined: bool) -> bool {
    let old = before.items("/spec/taints");
    let new = after.items("/spec/taints");
    let is_registering = joined && !has_registered(before);
    old == new || (is_registering && old.iter().all(|taint| new.contains(taint)))
}

fn has_registered(node: &Object) -> bool {
    node.text("/status/nodeInfo/kubeletVersion").is_some_and(|version| !version.is_empty())
}

/// Administrators steer pods by reserved labels, so a node that set them could attract pods and
/// read their Secrets.
fn is_reserved(label: &str) -> bool {
    let domain = format!(".{}", label.split_once('/').unwrap_or_default().0);
    let within = |all: [&str; 2]| all.iter().any(|suffix| domain.ends_with(suffix));
    within([".kubernetes.io", ".k8s.io"])
        && !within([".kubelet.kubernetes.io", ".node.kubernetes.io"])
        && !OWN_LABELS.contains(&label)
}

impl Authorizer {
    /// A node binds no pod, and `evicts` only its own.
    pub(crate) async fn restrict_pod(
        &self,
        actor: &Actor,
        pod: &Key,
        evicts: bool,
    ) -> Result<(), Status> {
        let Some(node) = actor.node() else { return Ok(()) };
        let refuse = |why: &str| Err(Status::forbidden(&POD, &pod.name, why));
        if !evicts {
            return refuse(
                "unexpected pod subresource \"binding\", only 'status' and 'eviction' are allowed",
            );
        }
        if self.registry.get(&POD, pod).await?.text("/spec/nodeName") == Some(node) {
            return Ok(());
        }
        refuse(&format!("node {node} can only evict pods with spec.nodeName set to itself"))
    }

    /// The owner of a new mirror pod is this Node, and not an earlier one of its name.
    pub(super) async fn restrict_mirror(
        &self,
        node: &str,
        attempt: &Attempt<'_>,
    ) -> Result<(), Status> {
        let own = self.registry.get(&NODE, &Key::cluster(node)).await?;
        match attempt.object().owner_references().find(|owner| owner.uid != own.uid()) {
            Some(owner) => Err(attempt.forbidden(&format!(
                "node {node} UID mismatch: expected {} got {}",
                owner.uid,
                own.uid()
            ))),
            None => Ok(()),
        }
    }

    /// A node may request only certificates that its pods mount, with those pods' true identities.
    pub(super) async fn restrict_certificate(
        &self,
        node: &str,
        attempt: &Attempt<'_>,
    ) -> Result<(), Status> {
        let spec = &attempt.object().as_value()["spec"];
        let namespace = attempt.namespace();
        if attempt.before.is_some() || spec["nodeName"] != node {
            return Err(
                attempt.forbidden(&format!("node {node:?} can only create requests of its own"))
            );
        }
        let key = |field| Key::namespaced(namespace, text(spec, field));
        let pod = self.registry.get(&POD, &key("podName")).await?;
        if mirror_pod::is_mirror(&pod) {
            return Err(attempt.forbidden(&format!("pod \"{}\" is a mirror pod", pod.key())));
        }
        let account = self.registry.get(&SERVICE_ACCOUNT, &key("serviceAccountName")).await?;
        let own = self.registry.get(&NODE, &Key::cluster(node)).await?;
        let names = ["nodeName", "serviceAccountName"]
            .map(|field| (field, text(&pod.as_value()["spec"], field)));
        let uids =
            [("podUID", pod.uid()), ("serviceAccountUID", account.uid()), ("nodeUID", own.uid())];
        if let Some((field, _)) =
            names.iter().chain(&uids).find(|(field, truth)| text(spec, field) != *truth)
        {
            return Err(attempt
                .forbidden(&format!("spec.{field} differs from that of pod \"{}\"", pod.key())));
        }
        let signer = text(spec, "signerName");
        let mounted = pod
            .items("/spec/volumes")
            .iter()
            .flat_map(|volume| list(&volume["projected"]["sources"]))
            .any(|source| source["podCertificate"]["signerName"] == signer);
        let verb = "request-serviceaccounts-podcertificate-signer";
        let resource = &signer.replace('/', ":");
        let granted = Attributes {
            resource,
            ..Attributes::on(verb, attempt.kind, namespace, account.name())
        };
        if mounted || self.decide(attempt.actor, &granted).await?.allowed {
            return Ok(());
        }
        let why = "does not mount a podCertificate projected volume for signer";
        Err(attempt.forbidden(&format!("pod \"{}\" {why} {signer:?}", pod.key())))
    }

    /// A node gets only the tokens that the volumes of its pods ask for.
    pub(crate) async fn restrict_token(
        &self,
        actor: &Actor,
        account: &Key,
        request: &Request,
    ) -> Result<(), Status> {
        let Some(node) = actor.node() else { return Ok(()) };
        let refuse = |why: &str| Err(Status::forbidden(&SERVICE_ACCOUNT, &account.name, why));
        let Some(bound) = request.bound_object_ref.as_ref().filter(|bound| bound.kind == POD.kind)
        else {
            return refuse("node requested token not bound to a pod");
        };
        if bound.uid.is_empty() {
            return refuse("node requested token with a pod binding without a uid");
        }
        let pod =
            self.registry.get(&POD, &Key { name: bound.name.clone(), ..account.clone() }).await?;
        if pod.uid() != bound.uid || pod.text("/spec/nodeName") != Some(node) {
            return refuse("node requested token bound to a pod scheduled on a different node");
        }
        let [audience] = request.audiences.as_slice() else {
            return refuse("node may only request 0 or 1 audiences");
        };
        let in_pod_spec = pod
            .items("/spec/volumes")
            .iter()
            .flat_map(|volume| list(&volume["projected"]["sources"]))
            .filter_map(|source| Some(text(source.get("serviceAccountToken")?, "audience")))
            .any(|own| self.means_audience(own, audience));
        let verb = "request-serviceaccounts-token-audience";
        let namespace = pod.namespace().unwrap_or_default();
        let granted = Attributes {
            resource: audience,
            ..Attributes::on(verb, &SERVICE_ACCOUNT, namespace, &account.name)
        };
        if in_pod_spec
            || self.is_audience_of_driver(&pod, audience).await?
            || self.decide(actor, &granted).await?.allowed
        {
            return Ok(());
        }
        refuse(&format!(
            "{} is not authorized to request tokens for audience {audience:?}",
            actor.user
        ))
    }

    /// Whether a volume that asks for `named` gets `audience`. An empty name means this server.
    fn means_audience(&self, named: &str, audience: &str) -> bool {
        named == audience || (named.is_empty() && self.audiences.iter().any(|own| own == audience))
    }

    /// Whether the CSI driver of one of the pod's volumes asks for tokens with this audience.
    async fn is_audience_of_driver(&self, pod: &Object, audience: &str) -> Result<bool, Status> {
        let volumes = self.persistent_volumes(pod).await?;
        let inline = pod.items("/spec/volumes").iter().map(|volume| text(&volume["csi"], "driver"));
        let persistent = volumes.iter().filter_map(|volume| volume.text("/spec/csi/driver"));
        let drivers = BTreeSet::from_iter(inline.chain(persistent).filter(|name| !name.is_empty()));
        for name in drivers {
            let Some(driver) = self.registry.find(&CSI_DRIVER, &Key::cluster(name)).await? else {
                continue;
            };
            let mut asked =
                driver.items("/spec/tokenRequests").iter().map(|request| text(request, "audience"));
            if asked.any(|own| self.means_audience(own, audience)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
