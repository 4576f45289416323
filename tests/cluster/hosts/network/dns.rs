//! The cluster's DNS server in front of the machine's resolvers, and the names that a user adds.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use hickory_resolver::proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};
use tests::cluster::Cluster;
use tests::process::eventually;
use tests::world::{World, text};

use super::{event, inside, ready, wait_for_account};

/// A resolver that gives its own address for every name below `example`, until it is dropped.
struct Resolver(Arc<AtomicBool>, Option<JoinHandle<()>>);

impl Resolver {
    fn start(world: &World, address: Ipv4Addr, port: u16) -> Self {
        let socket = inside(&world.path(), || UdpSocket::bind((address, port))).expect("is free");
        socket.set_read_timeout(Some(Duration::from_millis(100))).expect("a time-out");
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let serve = move || {
            let mut buffer = [0; 1500];
            while !stopped.load(Ordering::Relaxed) {
                let Ok((length, client)) = socket.recv_from(&mut buffer) else { continue };
                let query = Message::from_vec(&buffer[..length]).expect("a query");
                let mut message = query.into_response();
                let name = message.queries[0].name().clone();
                if name.to_string().ends_with(".example.") {
                    message.add_answer(Record::from_rdata(name, 60, RData::A(address.into())));
                } else {
                    message.metadata.response_code = ResponseCode::NXDomain;
                }
                socket.send_to(&message.to_vec().expect("a message"), client).expect("sent");
            }
        };
        Self(stop, Some(std::thread::spawn(serve)))
    }
}

impl Drop for Resolver {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
        let _ = self.1.take().map(JoinHandle::join);
    }
}

/// The last record of the answer, or else the response code; `None` if there is no response.
fn ask(cluster: &Cluster, name: &str) -> Option<String> {
    let mut message = Message::new(1, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii(name).expect("a name"), RecordType::A));
    let socket = inside(&cluster.world.path(), || UdpSocket::bind("0.0.0.0:0")).expect("a port");
    socket.set_read_timeout(Some(Duration::from_secs(10))).expect("a time-out");
    socket.connect("10.96.0.10:53").ok()?;
    socket.send(&message.to_vec().expect("a message")).ok()?;
    let mut buffer = [0; 1500];
    let length = socket.recv(&mut buffer).ok()?;
    let response = Message::from_vec(&buffer[..length]).expect("a response");
    let code = || format!("{:?}", response.metadata.response_code);
    Some(response.answers.last().map_or_else(code, |record| record.data.to_string()))
}

fn resolves(cluster: &Cluster, name: &str, expected: &str) {
    let what = format!("{name} is {expected}");
    eventually(&what, || ask(cluster, name).filter(|answer| answer == expected));
}

#[test]
fn names_follow_resolv_conf_the_flags_and_the_config_map() {
    if !tests::root("network::dns::names_follow_resolv_conf") {
        return;
    }
    let world = Arc::new(World::new("names"));
    let _resolvers = [(1, 53), (2, 53), (3, 5353)]
        .map(|(last, port)| Resolver::start(&world, Ipv4Addr::new(127, 0, 1, last), port));
    let _silent = inside(&world.path(), || UdpSocket::bind("127.0.1.9:53")).expect("is free");
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let write = |text: &str| std::fs::write(&file, text).expect("it is ours");
    write("\u{feff}nameserver 127.0.1.1\r\nnameserver 127.0.1.2\r\nsearch lan\r\n");
    let flags = [
        &format!("--resolv-conf={}", file.path().display()),
        "--cluster-domain=K8s.Internal.",
        "--dns-host=nas.example=192.0.2.5",
        "--dns-forward=corp.example=127.0.1.3:5353",
    ];
    let cluster = Cluster::start(world, &flags, |_| ());
    resolves(&cluster, "kubernetes.default.svc.k8s.internal.", "10.96.0.1");
    resolves(&cluster, "kubernetes.default.svc.cluster.local.", "NXDomain");
    resolves(&cluster, "n1.", &cluster.kubectl("get node n1 -o jsonpath={..addresses[0].address}"));
    resolves(&cluster, "nas.example.", "192.0.2.5");
    resolves(&cluster, "a.corp.example.", "127.0.1.3");
    for nth in 0..20 {
        assert_eq!(ask(&cluster, &format!("h{nth}.example.")).as_deref(), Some("127.0.1.1"));
    }
    wait_for_account(&cluster);
    cluster.kubectl("run client --image=testbox:v1");
    ready(&cluster, "client");
    let of_pod = cluster.kubectl("exec client -- testbox cat /etc/resolv.conf");
    assert!(
        of_pod.starts_with("search default.svc.k8s.internal svc.k8s.internal k8s.internal lan\n")
    );

    write("nameserver 127.0.1.9\nnameserver 127.0.1.2\n");
    resolves(&cluster, "h0.example.", "127.0.1.2");
    the_config_map_takes_effect(&cluster);

    let endpoints = "get endpoints kube-dns -n kube-system --ignore-not-found -o jsonpath={..ip}";
    let published = || (cluster.kubectl(endpoints) == "10.244.0.1").then_some(());
    eventually("kube-dns has Endpoints", published);
    cluster.kubectl("delete endpoints kube-dns -n kube-system --wait=false");
    eventually("they come back", published);
    assert_eq!(cluster.items("endpointslices -n kube-system").len(), 1, "they are not mirrored");

    cluster.kubectl("create ingress web --class=traefik --rule=web.example/*=web:80");
    event(&cluster, "There is no IngressClass \"traefik\"");
    let refused = cluster.up_command().arg("--dns-host=nas").output().expect("it starts");
    assert!(text(&refused).contains("--dns-host nas: expected NAME=IP"), "{}", text(&refused));
}

fn the_config_map_takes_effect(cluster: &Cluster) {
    cluster.apply(
        r#"---
            {apiVersion: v1, kind: ConfigMap, metadata: {name: cluster-dns, namespace: kube-system},
            data: {hosts: "192.0.2.6 *.apps.example\nwrong", forwarders: lab.corp.example 127.0.1.1,
                   aliases: api.example kubernetes.default.svc.k8s.internal}}"#,
    );
    resolves(cluster, "web.apps.example.", "192.0.2.6");
    resolves(cluster, "api.example.", "10.96.0.1");
    resolves(cluster, "a.lab.corp.example.", "127.0.1.1");
    resolves(cluster, "nas.example.", "192.0.2.5");
    event(cluster, "hosts, line 2: expected ADDRESS NAME...");
    cluster.kubectl("delete configmap cluster-dns -n kube-system");
    resolves(cluster, "a.lab.corp.example.", "127.0.1.3");
    cluster.kubectl("create configmap coredns-custom -n kube-system");
    event(cluster, "into the ConfigMap kube-system/cluster-dns");
}
