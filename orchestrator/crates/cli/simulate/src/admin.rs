//! The requests made as the user: Nodes are created, given certificates, and removed.
//!
//! A simulation claims its addresses by a Lease in `kube-system`, so that two which start together
//! do not choose the same. A node's key is never written anywhere.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::Method;
use rcgen::{CertificateParams, DnType, KeyPair};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::NODES_AT_ONCE;
use crate::progress::print;
use crate::template::NETWORKS;
use api::kinds::certificates::request::NODE_CLIENT_SIGNER;
use api::validate::error::{list, text};
use api::{Object, bytes, user, x509};
use controller_runtime::Backend;
use controller_runtime::view::Node;
use tasks::Tasks;
use user_client::{Client, Error, JSON, Need, Options, escape};

const LABEL: &str = Node::SIMULATED_LABEL;
const NODES: &str = "/api/v1/nodes";
const API_SERVICE: &str = "/api/v1/namespaces/default/services/kubernetes";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const METADATA_LIST: &str = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
/// How long the server may be away, and how long it may take to issue a certificate.
const PATIENCE: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_millis(500);

/// The user's client, for the simulation with one prefix.
pub(crate) struct Admin {
    client: Client,
    prefix: String,
    /// `HOST:PORT`.
    server: String,
    /// In PEM.
    ca: String,
    connections: component_client::Group,
}

impl Admin {
    pub(crate) async fn connect(options: &Options, prefix: &str) -> anyhow::Result<Self> {
        let (client, (config, _)) =
            (Client::connect(options).await?, Client::settings(options).await?);
        // A wrong address fails at once; later requests wait for a server that restarts.
        client.get("/version", JSON).await?;
        Need::Nodes.check(&client, options).await?;
        let url = &config.cluster_url;
        let roots = config.root_cert.filter(|_| url.scheme_str() == Some("https"));
        let roots =
            roots.context("nodes need a kubeconfig with HTTPS and a certificate-authority")?;
        Ok(Self {
            client,
            prefix: prefix.to_owned(),
            server: format!("{}:{}", url.host().unwrap_or_default(), url.port_u16().unwrap_or(443)),
            ca: roots.iter().map(|root| x509::to_pem("CERTIFICATE", root)).collect(),
            connections: component_client::Group::default(),
        })
    }

    pub(crate) fn cluster(&self) -> String {
        format!("context {:?} ({})", self.client.context(), self.client.server())
    }

    pub(crate) fn removal_hint(&self) -> String {
        format!(
            "remove what is left with `{}`",
            advice::command!("simulate --remove --prefix {}", self.prefix)
        )
    }

    pub(crate) async fn has_real_nodes(&self) -> Result<bool, Error> {
        Ok(!self.names(NODES, &format!("!{LABEL}")).await?.is_empty())
    }

    /// Refuses a cluster whose Services are IPv6 by default, since they would have no endpoints.
    pub(crate) async fn require_ipv4(&self) -> anyhow::Result<()> {
        // A user may be allowed to simulate nodes, but not to read this Service.
        let service = self.client.get(API_SERVICE, JSON).await.unwrap_or_default();
        ensure!(
            !text(&service["spec"], "clusterIP").contains(':'),
            "simulated nodes and pods have only IPv4, but this cluster's primary family is IPv6; \
             use a cluster whose --cluster-cidr and --service-cidr begin with IPv4 ranges"
        );
        Ok(())
    }

    /// Takes one of [`NETWORKS`].
    pub(crate) async fn claim_network(&self) -> anyhow::Result<u8> {
        ensure!(
            self.own(LEASES).await?.is_empty(),
            "the cluster has a simulation {:?}: choose another --prefix, or if it has ended, {}",
            self.prefix,
            self.removal_hint()
        );
        for network in NETWORKS {
            let name = format!("simulation-{network}");
            let lease = json!({
                "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
                "metadata": {"name": name, "labels": {LABEL: self.prefix}},
            });
            if self.create(LEASES, &lease).await?.is_some() {
                return Ok(network);
            }
        }
        bail!("a cluster takes {} simulations at a time", NETWORKS.len())
    }

    pub(crate) async fn create_node(&self, node: &Object) -> anyhow::Result<Object> {
        let taken = || format!("a node {} exists: choose another --prefix", node.name());
        self.create(NODES, node.as_value()).await?.with_context(taken)
    }

    /// A client with a new certificate of the node.
    pub(crate) async fn connect_as(&self, node: &Object, tasks: &Tasks) -> anyhow::Result<Backend> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::default();
        let subject = &mut params.distinguished_name;
        subject.push(DnType::CommonName, format!("{}{}", user::NODE_PREFIX, node.name()));
        subject.push(DnType::OrganizationName, user::NODES);
        let certificate = self.issue(node, &params.serialize_request(&key)?.pem()?).await?;
        let tls = component_client::tls(&self.ca, &certificate, &key.serialize_pem())?;
        let servers = vec![self.server.clone()];
        Ok(Backend::api(component_client::Client::in_group(&self.connections, servers, tls, tasks)))
    }

    /// Makes a CertificateSigningRequest, approves it, and deletes it once it is signed.
    async fn issue(&self, node: &Object, request_pem: &str) -> anyhow::Result<String> {
        let name = format!("{}-{}", node.name(), node.uid());
        let owner =
            json!({"apiVersion": "v1", "kind": "Node", "name": node.name(), "uid": node.uid()});
        let request = json!({
            "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
            "metadata": {"name": name, "labels": {LABEL: self.prefix}, "ownerReferences": [owner]},
            "spec": {
                "request": bytes::encode(request_pem.as_bytes()),
                "signerName": NODE_CLIENT_SIGNER,
                "usages": ["digital signature", "client auth"],
            },
        });
        self.create(REQUESTS, &request)
            .await?
            .context("a CertificateSigningRequest for this node already exists")?;
        let approved = json!({"type": "Approved", "status": "True", "reason": "SimulatedNode"});
        let path = format!("{REQUESTS}/{name}");
        let patch = json!({"status": {"conditions": [approved]}});
        let approval = format!("{path}/approval");
        retry(|| self.client.patch(&approval, "application/merge-patch+json", &patch)).await?;
        let start = Instant::now();
        while start.elapsed() < PATIENCE {
            sleep(start.elapsed().clamp(Duration::from_millis(30), RETRY)).await;
            let request = retry(|| self.client.get(&path, JSON)).await?;
            let issued = bytes::decode(text(&request["status"], "certificate")).unwrap_or_default();
            if !issued.is_empty() {
                self.delete(path).await?;
                return Ok(String::from_utf8(issued)?);
            }
        }
        bail!("no certificate was issued within {PATIENCE:?}: do the controllers run?")
    }

    /// Deletes the Nodes, and frees their addresses. The garbage collectors do the rest.
    pub(crate) async fn remove_all(&self) -> anyhow::Result<()> {
        print("Removing the nodes; Ctrl-C leaves them.");
        let count = self.delete_own(NODES).await?;
        self.delete_own(LEASES).await?;
        print(&format!("Removed {count} nodes. The cluster deletes their pods after 40 s."));
        Ok(())
    }

    /// `None` if the name is taken, other than by an earlier attempt whose answer was lost.
    async fn create(&self, collection: &str, object: &Value) -> Result<Option<Object>, Error> {
        let stored = match retry(|| self.client.json(Method::POST, collection, Some(object))).await
        {
            Err(error) if error.reason() == "AlreadyExists" => {
                let path = format!("{collection}/{}", text(&object["metadata"], "name"));
                retry(|| self.client.get(&path, JSON)).await?
            }
            created => created?,
        };
        Ok(Object::from_value(stored).filter(|node| node.label(LABEL) == Some(&self.prefix)))
    }

    async fn delete_own(&self, collection: &str) -> Result<usize, Error> {
        let names = self.own(collection).await?;
        let deletes = stream::iter(&names).map(|name| self.delete(format!("{collection}/{name}")));
        deletes.buffer_unordered(NODES_AT_ONCE).try_collect::<()>().await?;
        Ok(names.len())
    }

    async fn delete(&self, path: String) -> Result<(), Error> {
        match retry(|| self.client.json(Method::DELETE, &path, None)).await {
            Err(error) if error.code() != Some(404) => Err(error),
            _ => Ok(()),
        }
    }

    async fn own(&self, collection: &str) -> Result<Vec<String>, Error> {
        self.names(collection, &format!("{LABEL}={}", self.prefix)).await
    }

    async fn names(&self, collection: &str, selector: &str) -> Result<Vec<String>, Error> {
        let first = format!("{collection}?limit=500&labelSelector={}", escape(selector));
        let mut path = first.clone();
        let mut names = Vec::new();
        loop {
            let page = retry(|| self.client.get(&path, METADATA_LIST)).await?;
            names.extend(
                list(&page["items"]).iter().map(|item| text(&item["metadata"], "name").into()),
            );
            match text(&page["metadata"], "continue") {
                "" => return Ok(names),
                token => path = format!("{first}&continue={}", escape(token)),
            }
        }
    }
}

/// Repeats a request while the server is away or overloaded, for at most [`PATIENCE`].
async fn retry<F: Future<Output = Result<Value, Error>>>(send: impl Fn() -> F) -> F::Output {
    let start = Instant::now();
    let is_transient = |error: &Error| matches!(error.code(), None | Some(429 | 500..));
    loop {
        match send().await {
            Err(error) if is_transient(&error) && start.elapsed() < PATIENCE => sleep(RETRY).await,
            answer => return answer,
        }
    }
}
