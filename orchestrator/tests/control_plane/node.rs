//! A node of `orchestrator simulate` in a simulated process, with a certificate of its own.

use std::sync::Arc;

use clap::{Args as _, FromArgMatches as _};
use http::Method;
use rcgen::{CertificateParams, DnType, KeyPair};

use crate::cluster::{Cluster, backdated, insist};
use crate::runtime::NodeRuntime;
use crate::{master, scheduler, volumes};
use api::{Object, user, x509};
use controller_runtime::Backend;
use controller_runtime::local_path::ROOT_ANNOTATION;
use pki::Pki;
use simulate::{Args, SingleNode};
use tasks::Tasks;

/// Creates the `nth` Node and starts its process. Returns its name.
pub(crate) async fn start(cluster: &Cluster, nth: usize) -> String {
    let flags = Args::augment_args(clap::Command::new("simulate"));
    let flags = flags.get_matches_from(["simulate", "--nodes=1", "--job-seconds=2"]);
    let node = SingleNode::new(Args::from_arg_matches(&flags).unwrap(), nth.try_into().unwrap());
    let mut object = node.object();
    object.set_annotation(ROOT_ANNOTATION, "/storage");
    let (name, mut client) = (object.name().to_owned(), cluster.client());
    insist(&mut client, Method::POST, "/api/v1/nodes", object.as_value()).await;
    let created = client.get(&format!("/api/v1/nodes/{name}")).await;
    let created = created.and_then(Object::from_value).unwrap();

    let tls = backdated(|| credentials(&cluster.masters.pki, &name));
    let servers = (1..=cluster.plan.masters).map(master::address).collect();
    let runtime = Arc::new(NodeRuntime { node: name.clone(), all: cluster.containers.clone() });
    let main = async move {
        let backend = Backend::api(component_client::Client::new(servers, tls, &Tasks::new()));
        tokio::select! {
            ended = node.run(created, backend.clone(), Some(runtime.clone())) => panic!("{ended:?}"),
            () = volumes::serve(&runtime.all.volumes, &runtime.node, &backend) => {}
        }
    };
    scheduler::spawn(cluster.plan.masters + nth, || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(main);
    });
    name
}

fn credentials(pki: &Pki, node: &str) -> component_client::TlsConfig {
    let (key, mut params) = (
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        CertificateParams::default(),
    );
    params.distinguished_name.push(DnType::CommonName, format!("{}{node}", user::NODE_PREFIX));
    params.distinguished_name.push(DnType::OrganizationName, user::NODES);
    let request = params.serialize_request(&key).unwrap().pem().unwrap();
    let request = x509::Request::from_pem(request.as_bytes()).unwrap();
    let usages = ["digital signature", "client auth"].map(str::to_owned);
    let certificate = pki.signer().unwrap().sign(&request, &usages, 365 * 86_400).unwrap();
    component_client::tls(&pki.ca_pem, &certificate, &key.serialize_pem()).unwrap()
}
