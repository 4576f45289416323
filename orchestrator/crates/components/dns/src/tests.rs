//! Table tests of the zone, and tests with whole DNS messages.

use std::sync::Arc;

use hickory_resolver::proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_resolver::proto::rr::{DNSClass, Name, RData, Record, RecordType, rdata};
use serde_json::{Value, json};

use super::custom::Custom;
use super::forward::Forwarder;
use super::objects::Caches;
use super::reply::{Reply, Responder};
use super::zone::{Lookup, Zone};
use controller_runtime::view::{SERVICE_NAME_LABEL, View};
use controller_runtime::{Cache, visits};

impl Caches {
    /// A cluster with the namespace `default` and the node `n1`.
    fn without_services() -> Self {
        let (namespaces, nodes) = (Cache::default(), Cache::default());
        put(&namespaces, json!({"metadata": {"name": "default"}}));
        put(&namespaces, json!({"metadata": {"name": "federation-system"}}));
        let addresses = json!([{"type": "InternalIP", "address": "192.0.2.11"}]);
        put(&nodes, json!({"metadata": {"name": "n1"}, "status": {"addresses": addresses}}));
        Self::new(namespaces, nodes, Cache::default(), Cache::default(), Cache::default())
    }

    fn add_service(&self, name: &str, spec: Value) {
        let metadata = json!({"namespace": "default", "name": name});
        put(&self.services, json!({"metadata": metadata, "spec": spec}));
    }

    fn add_slice(&self, service: &str, ports: Value, endpoints: Value) {
        let (name, labels) = (self.slices.len().to_string(), json!({SERVICE_NAME_LABEL: service}));
        let metadata = json!({"namespace": "default", "name": name, "labels": labels});
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "ports": ports,
            "endpoints": endpoints});
        put(&self.slices, slice);
    }

    /// An import with one endpoint `db-0` in each of two clusters, of which `eu` is this one.
    fn add_import(&self, name: &str, address: &str) {
        let (derived, ports) = (format!("derived-{name}"), json!([{"name": "http", "port": 80}]));
        let labels = json!({"multicluster.kubernetes.io/service-name": name});
        let mut metadata = json!({"namespace": "default", "name": derived, "labels": labels});
        let spec = json!({"clusterIP": address, "ports": ports});
        put(&self.services, json!({"metadata": metadata, "spec": spec}));
        metadata["labels"][SERVICE_NAME_LABEL] = json!(derived);
        for (cluster, address) in [("eu", "10.244.0.5"), ("us", "10.245.0.5")] {
            metadata["name"] = json!(format!("{derived}-{cluster}"));
            metadata["labels"]["multicluster.kubernetes.io/source-cluster"] = json!(cluster);
            let slice = json!({"metadata": metadata, "addressType": "IPv4", "ports": ports,
                "endpoints": [{"addresses": [address], "hostname": "db-0"}]});
            put(&self.slices, slice);
        }
    }
}

fn put<T: View>(cache: &Cache<T>, object: Value) {
    cache.put(serde_json::from_value(object).expect("a valid object"));
}

fn custom() -> Custom {
    let mut custom = Custom::default();
    let hosts = "203.0.113.5 nas.home *.apps.home\n203.0.113.6 one.apps.home";
    let aliases = "git.home web.default.svc.cluster.local\nfar.home example.com\nn.home n1";
    for (key, text) in [("hosts", hosts), ("aliases", aliases)] {
        assert_eq!(custom.read(key, text, "cluster.local"), [""; 0]);
    }
    custom
}

fn cluster() -> Caches {
    let fake = Caches::without_services();
    let http = json!({"name": "http", "protocol": "TCP", "port": 80});
    fake.add_service(
        "web",
        json!({"type": "ClusterIP", "clusterIP": "10.96.7.7", "ports": [http,
        {"name": "dns", "protocol": "UDP", "port": 53}]}),
    );
    fake.add_slice(
        "web",
        json!([{"name": "http", "port": 8080}]),
        json!([{"addresses": ["10.244.0.9"]}]),
    );
    fake.add_service("db", json!({"type": "ClusterIP", "clusterIP": "None", "ports": [http]}));
    fake.add_slice(
        "db",
        json!([{"name": "http", "protocol": "TCP", "port": 5432}]),
        json!([
            {"addresses": ["10.244.0.5"], "hostname": "db-0", "conditions": {"ready": true}},
            {"addresses": ["10.244.0.6"], "conditions": {"ready": null}},
            {"addresses": ["10.244.0.7"], "hostname": "db-2", "conditions": {"ready": false}},
        ]),
    );
    fake.add_service("portless", json!({"type": "ClusterIP", "clusterIP": "None"}));
    fake.add_slice(
        "portless",
        json!(null),
        json!([{"addresses": ["10.244.0.5"], "hostname": "a"}]),
    );
    fake.add_service("empty", json!({"type": "ClusterIP", "clusterIP": "None", "ports": [http]}));
    fake.add_service("away", json!({"type": "ExternalName", "externalName": "example.com"}));
    fake.add_service(
        "alias",
        json!({"type": "ExternalName", "externalName": "web.default.svc.cluster.local"}),
    );
    fake.add_service(
        "loop",
        json!({"type": "ExternalName", "externalName": "loop.default.svc.cluster.local"}),
    );
    fake.add_service("address", json!({"type": "ExternalName", "externalName": "192.0.2.1"}));
    let both = ["10.96.6.6", "fd00:2::6"];
    fake.add_service("dual", json!({"clusterIP": both[0], "clusterIPs": both, "ports": [http]}));
    fake.add_slice("dual", json!([http]), json!([{"addresses": ["fd00:1::9"]}]));
    fake.add_import("web", "10.96.8.8");
    fake.add_import("db", "None");
    let added = json!({"metadata": {"name": "added"}, "spec": {"cidrs": ["10.7.0.0/24"]}});
    put(&fake.service_cidrs, added);
    fake
}

fn zone() -> Zone {
    let range = |text: &str| text.parse().expect("a range");
    let ranges = [range("10.244.0.0/16,fd00:1::/48"), range("10.96.0.0/12,fd00:2::/108")];
    Zone::new(
        Name::from_ascii("cluster.local.").expect("a name"),
        ranges,
        "10.96.0.10".parse().expect("an address"),
    )
}

/// Resolves `name type` to `answers + additional records`, or to the kind of negative result.
fn resolve(question: &str) -> String {
    let (name, kind) = question.split_once(' ').expect("a name and a type");
    let name = Name::from_ascii(name).expect("a name");
    let kind: RecordType = kind.parse().expect("a type");
    let show = |records: &[Record]| {
        let mut lines: Vec<String> =
            records.iter().map(|one| format!("{} {}", one.record_type(), one.data)).collect();
        lines.sort();
        lines.join(", ")
    };
    match zone().answer(&name, kind, &cluster(), &custom()) {
        Lookup::Records(records, extra) if extra.is_empty() => show(&records),
        Lookup::Records(records, extra) => format!("{} + {}", show(&records), show(&extra)),
        Lookup::Alias(records, target) => format!("{} then {target}", show(&records)),
        other => format!("{other:?}"),
    }
}

#[test]
fn a_host_is_added_and_found_at_the_same_cost_among_ten_times_the_endpoints() {
    let cost = |slices: u8| {
        let cluster = cluster();
        let add = |nth: u8| {
            let (address, host) = (format!("10.244.1.{nth}"), format!("h{nth}"));
            cluster.add_slice("db", json!([]), json!([{"addresses": [address], "hostname": host}]));
        };
        (1..slices).for_each(add);
        let before = visits::total();
        add(0);
        for (name, kind) in [
            ("h0.db.default.svc.cluster.local.", RecordType::A),
            ("10-244-0-6.db.default.svc.cluster.local.", RecordType::A),
            ("0.1.244.10.in-addr.arpa.", RecordType::PTR),
        ] {
            let name = Name::from_ascii(name).expect("a name");
            let answer = zone().answer(&name, kind, &cluster, &custom());
            assert!(matches!(answer, Lookup::Records(found, _) if found.len() == 1), "{name}");
        }
        visits::total() - before
    };
    assert_eq!(cost(200), cost(20));
}

#[test]
fn names_and_reverse_names_have_both_families() {
    let reverse = |address: &str| {
        format!("{} PTR", Name::from(address.parse::<std::net::Ipv6Addr>().expect("an address")))
    };
    for (question, answer) in [
        ("dual.default.svc.cluster.local. A", "A 10.96.6.6"),
        ("dual.default.svc.cluster.local. AAAA", "AAAA fd00:2::6"),
        (
            "_http._tcp.dual.default.svc.cluster.local. SRV",
            "SRV 0 100 80 dual.default.svc.cluster.local. + A 10.96.6.6, AAAA fd00:2::6",
        ),
        ("fd00-1--9.dual.default.svc.cluster.local. AAAA", "AAAA fd00:1::9"),
        ("fd00-1--9.default.pod.cluster.local. AAAA", "AAAA fd00:1::9"),
        ("fd00-1--9.default.pod.cluster.local. A", "NoData"),
        (&reverse("fd00:2::6"), "PTR dual.default.svc.cluster.local."),
        (&reverse("fd00:1::9"), "PTR fd00-1--9.dual.default.svc.cluster.local."),
        (&reverse("fd00:2::7"), "NoName"),
        (&reverse("2001:db8::1"), "Elsewhere"),
    ] {
        assert_eq!(resolve(question), answer, "{question}");
    }
}

#[test]
fn imports_have_names_in_the_cluster_set() {
    for (question, answer) in [
        ("web.default.svc.clusterset.local. A", "A 10.96.8.8"),
        ("web.default.svc.clusterset.local. AAAA", "NoData"),
        (
            "_http._tcp.web.default.svc.clusterset.local. SRV",
            "SRV 0 100 80 web.default.svc.clusterset.local. + A 10.96.8.8",
        ),
        ("db-0.us.web.default.svc.clusterset.local. A", "NoName"),
        ("db.default.svc.clusterset.local. A", "A 10.244.0.5, A 10.245.0.5"),
        ("db-0.us.db.default.svc.clusterset.local. A", "A 10.245.0.5"),
        ("db-0.db.default.svc.clusterset.local. A", "NoName"),
        ("us.db.default.svc.clusterset.local. A", "NoName"),
        (
            "db.default.svc.clusterset.local. SRV",
            "SRV 0 50 80 db-0.eu.db.default.svc.clusterset.local., \
             SRV 0 50 80 db-0.us.db.default.svc.clusterset.local. + A 10.244.0.5, A 10.245.0.5",
        ),
        ("portless.default.svc.clusterset.local. A", "NoName"),
        ("default.svc.clusterset.local. A", "NoData"),
        ("dns-version.clusterset.local. TXT", "TXT 1.0.0"),
    ] {
        assert_eq!(resolve(question), answer, "{question}");
    }
}

#[test]
fn names_of_the_cluster_set_are_forwarded_only_to_a_server_for_that_domain() {
    let name = Name::from_ascii("nobody.default.svc.clusterset.local.").expect("a name");
    for (domain, expected) in [(".", Lookup::NoName), ("clusterset.local", Lookup::Elsewhere)] {
        let mut custom = Custom::default();
        custom.add_forwarder(domain, "192.0.2.53", "cluster.local").expect("valid");
        assert_eq!(zone().answer(&name, RecordType::A, &cluster(), &custom), expected);
    }
}

#[test]
fn outside_a_federation_names_of_the_cluster_set_are_forwarded() {
    let name = Name::from_ascii("web.default.svc.clusterset.local.").expect("a name");
    let alone = Caches::new(
        Cache::default(),
        Cache::default(),
        Cache::default(),
        Cache::default(),
        Cache::default(),
    );
    assert_eq!(zone().answer(&name, RecordType::A, &alone, &Custom::default()), Lookup::Elsewhere);
}

/// Goal: the names of Kubernetes' specification, each with the types it has and no other.
#[test]
fn names_stand_for_what_the_specification_says() {
    for (question, answer) in [
        ("web.default.svc.cluster.local. A", "A 10.96.7.7"),
        ("WEB.Default.svc.CLUSTER.local. A", "A 10.96.7.7"),
        ("web.default.svc.cluster.local. AAAA", "NoData"),
        ("web.default.svc.cluster.local. MX", "NoData"),
        ("web.other.svc.cluster.local. A", "NoName"),
        ("nobody.default.svc.cluster.local. AAAA", "NoName"),
        (
            "_http._tcp.web.default.svc.cluster.local. SRV",
            "SRV 0 100 80 web.default.svc.cluster.local. + A 10.96.7.7",
        ),
        ("_dns._udp.web.default.svc.cluster.local. A", "A 10.96.7.7"),
        ("_http._udp.web.default.svc.cluster.local. SRV", "NoName"),
        ("10-244-0-9.web.default.svc.cluster.local. A", "A 10.244.0.9"),
        ("db.default.svc.cluster.local. A", "A 10.244.0.5, A 10.244.0.6"),
        ("db-0.db.default.svc.cluster.local. A", "A 10.244.0.5"),
        ("10-244-0-6.db.default.svc.cluster.local. A", "A 10.244.0.6"),
        ("db-2.db.default.svc.cluster.local. A", "NoName"),
        (
            "_http._tcp.db.default.svc.cluster.local. SRV",
            "SRV 0 50 5432 10-244-0-6.db.default.svc.cluster.local., \
             SRV 0 50 5432 db-0.db.default.svc.cluster.local. + A 10.244.0.5, A 10.244.0.6",
        ),
        ("portless.default.svc.cluster.local. A", "A 10.244.0.5"),
        ("portless.default.svc.cluster.local. SRV", "NoData"),
        ("empty.default.svc.cluster.local. A", "NoName"),
        ("10-244-0-7.default.pod.cluster.local. A", "A 10.244.0.7"),
        ("fd00--7.default.pod.cluster.local. AAAA", "AAAA fd00::7"),
        ("10-244-0-7.other.pod.cluster.local. A", "NoName"),
        ("web.default.pod.cluster.local. A", "NoName"),
        ("dns-version.cluster.local. TXT", "TXT 1.1.0"),
    ] {
        assert_eq!(resolve(question), answer, "{question}");
    }
}

/// Goal: a name above others exists, so that no resolver takes what is below it for absent.
#[test]
fn parents_exist_without_records() {
    for name in ["", "svc.", "pod.", "default.svc.", "default.pod.", "dns."] {
        assert_eq!(resolve(&format!("{name}cluster.local. A")), "NoData", "{name}");
    }
    assert_eq!(resolve("other.svc.cluster.local. A"), "NoName");
    assert_eq!(resolve("*.cluster.local. A"), "NoName");
    assert_eq!(resolve("a.b.c.d.e.svc.cluster.local. A"), "NoName");
    assert_eq!(resolve("cluster.local. NS"), "NS ns.dns.cluster.local. + A 10.96.0.10");
    assert!(resolve("cluster.local. SOA").starts_with("SOA ns.dns.cluster.local."));
    assert_eq!(resolve("ns.dns.cluster.local. A"), "A 10.96.0.10");
}

#[test]
fn external_names_are_aliases() {
    for (question, answer) in [
        ("away.default.svc.cluster.local. A", "CNAME example.com. then example.com."),
        ("away.default.svc.cluster.local. CNAME", "CNAME example.com."),
        ("away.default.svc.cluster.local. ANY", "CNAME example.com."),
        ("away.default.svc.cluster.local. SRV", "CNAME example.com. then example.com."),
        ("away.default.svc.cluster.local. TXT", "CNAME example.com. then example.com."),
        ("alias.default.svc.cluster.local. TXT", "CNAME web.default.svc.cluster.local."),
        ("x.away.default.svc.cluster.local. A", "NoName"),
        ("alias.default.svc.cluster.local. A", "A 10.96.7.7, CNAME web.default.svc.cluster.local."),
        ("address.default.svc.cluster.local. A", "NoName"),
    ] {
        assert_eq!(resolve(question), answer, "{question}");
    }
    assert!(resolve("loop.default.svc.cluster.local. A").starts_with("CNAME"), "and an end");

    let of_target = resolve("web.default.svc.cluster.local. SRV");
    assert_eq!(
        resolve("alias.default.svc.cluster.local. SRV"),
        format!("CNAME web.default.svc.cluster.local., {of_target}")
    );
}

/// Goal: addresses have the names that lead to them, and nothing about the cluster is asked elsewhere.
#[test]
fn addresses_have_names() {
    for (question, answer) in [
        ("7.7.96.10.in-addr.arpa. PTR", "PTR web.default.svc.cluster.local."),
        ("7.7.96.10.in-addr.arpa. A", "NoData"),
        ("6.0.244.10.in-addr.arpa. PTR", "PTR 10-244-0-6.db.default.svc.cluster.local."),
        (
            "5.0.244.10.in-addr.arpa. PTR",
            "PTR a.portless.default.svc.cluster.local., PTR db-0.db.default.svc.cluster.local.",
        ),
        ("8.8.244.10.in-addr.arpa. PTR", "NoName"),
        ("9.0.7.10.in-addr.arpa. PTR", "NoName"),
        ("1.2.0.192.in-addr.arpa. PTR", "Elsewhere"),
        ("example.com. A", "Elsewhere"),
        ("local. A", "Elsewhere"),
    ] {
        assert_eq!(resolve(question), answer, "{question}");
    }
}

/// Goal: own names and those of nodes are answered, and their neighbours are not.
#[test]
fn own_names_and_nodes_are_known() {
    for (question, answer) in [
        ("N1. A", "A 192.0.2.11"),
        ("n1. AAAA", "NoData"),
        ("n2. A", "Elsewhere"),
        ("nas.home. A", "A 203.0.113.5"),
        ("nas.home. MX", "NoData"),
        ("x.nas.home. A", "Elsewhere"),
        ("a.b.apps.home. A", "A 203.0.113.5"),
        ("one.apps.home. A", "A 203.0.113.6"),
        ("apps.home. A", "Elsewhere"),
        ("git.home. A", "A 10.96.7.7, CNAME web.default.svc.cluster.local."),
        ("n.home. A", "A 192.0.2.11, CNAME n1."),
        ("far.home. CNAME", "CNAME example.com."),
        ("5.113.0.203.in-addr.arpa. PTR", "PTR nas.home."),
    ] {
        assert_eq!(resolve(question), answer, "{question}");
    }
}

fn responder(objects: Caches, servers: Vec<std::net::SocketAddr>) -> Responder<Caches> {
    let (_, custom) = tokio::sync::watch::channel(Arc::default());
    let forwarder = Forwarder::new(move || servers.clone(), Arc::default());
    Responder { zone: zone(), objects, custom, forwarder }
}

fn question(name: &str, kind: RecordType) -> Message {
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).expect("a name"), kind));
    message
}

fn now(responder: &Responder<Caches>, message: &Message) -> Message {
    let bytes = message.to_vec().expect("a message");
    match responder.read(&bytes).expect("it is answered") {
        Reply::Ready(response) => Message::from_vec(&response.datagram()).expect("readable"),
        Reply::Forward(_) => panic!("others are asked"),
    }
}

/// Goal: what is not served is refused by the code that says why.
#[test]
fn odd_messages_have_their_codes() {
    let responder = responder(cluster(), Vec::new());
    let web = || question("web.default.svc.cluster.local.", RecordType::A);
    let mut cases = Vec::new();
    let mut case = |change: &dyn Fn(&mut Message), code| {
        let mut message = web();
        change(&mut message);
        cases.push((message, code));
    };
    case(&|_| {}, ResponseCode::NoError);
    case(&|message| message.metadata.op_code = OpCode::Update, ResponseCode::NotImp);
    case(&|message| message.queries.clear(), ResponseCode::FormErr);
    case(
        &|message| {
            message.queries[0].set_query_class(DNSClass::CH);
        },
        ResponseCode::Refused,
    );
    case(
        &|message| {
            message.queries[0].set_query_type(RecordType::AXFR);
        },
        ResponseCode::Refused,
    );
    case(&|message| message.edns = Some(Edns::new().set_version(1).clone()), ResponseCode::BADVERS);
    for (message, code) in cases {
        let answer = now(&responder, &message);
        // BADVERS and BADSIG are one number, which means the first where no signature is.
        assert_eq!(u16::from(answer.metadata.response_code), u16::from(code), "{message}");
        assert_eq!((answer.metadata.id, answer.metadata.message_type), (7, MessageType::Response));
    }
    assert!(responder.read(&[0; 11]).is_none(), "no header");
    let mut echo = web();
    echo.metadata.message_type = MessageType::Response;
    assert!(responder.read(&echo.to_vec().expect("a message")).is_none(), "no question");

    let none = now(&responder, &question("no.default.svc.cluster.local.", RecordType::A));
    assert_eq!(none.metadata.response_code, ResponseCode::NXDomain);
    assert!(none.metadata.authoritative);
    assert_eq!(none.authorities[0].record_type(), RecordType::SOA, "so that it is remembered");
}

/// Goal: an answer that does not fit says so, and is whole over a stream.
#[test]
fn long_answers_are_cut_to_what_the_client_takes() {
    let fake = Caches::without_services();
    fake.add_service("many", json!({"type": "ClusterIP", "clusterIP": "None"}));
    let endpoints: Vec<Value> =
        (1..=100).map(|last| json!({"addresses": [format!("10.244.0.{last}")]})).collect();
    fake.add_slice("many", json!(null), json!(endpoints));
    let responder = responder(fake, Vec::new());
    let mut message = question("many.default.svc.cluster.local.", RecordType::A);
    let plain = now(&responder, &message);
    assert!(plain.metadata.truncation && plain.answers.len() < 40, "{}", plain.answers.len());
    message.edns = Some(Edns::new().set_max_payload(4096).clone());
    let wide = now(&responder, &message);
    assert!(
        wide.metadata.truncation && wide.answers.len() > plain.answers.len() && wide.edns.is_some()
    );
    let bytes = message.to_vec().expect("a message");
    let Some(Reply::Ready(response)) = responder.read(&bytes) else { panic!("others are asked") };
    let whole = Message::from_vec(&response.framed()[2..]).expect("readable");
    assert_eq!((whole.answers.len(), whole.metadata.truncation), (100, false));
}

/// Goal: other names are forwarded to the node's resolvers, and an outage there gives SERVFAIL.
#[tokio::test]
async fn other_names_are_asked_of_the_nodes_resolvers() {
    let socket = tokio::net::UdpSocket::bind(("127.0.0.1", 0)).await.expect("a port");
    let upstream = socket.local_addr().expect("bound");
    let serve = async {
        let mut buffer = [0; 1500];
        loop {
            let (length, client) = socket.recv_from(&mut buffer).await.expect("a question");
            let mut message =
                Message::from_vec(&buffer[..length]).expect("readable").into_response();
            let name = message.queries[0].name().clone();
            assert!(!name.to_string().contains("cluster.local"), "{name} stays here");
            message.add_answer(Record::from_rdata(name, 60, RData::A(rdata::A::new(192, 0, 2, 1))));
            let bytes = message.to_vec().expect("a message");
            socket.send_to(&bytes, client).await.expect("sent");
        }
    };
    let queries = async {
        for (servers, code) in
            [(vec![upstream], ResponseCode::NoError), (vec![], ResponseCode::ServFail)]
        {
            let responder = responder(cluster(), servers);
            for (name, records) in [("example.com.", 1), ("away.default.svc.cluster.local.", 2)] {
                let bytes = question(name, RecordType::A).to_vec().expect("a message");
                let Some(Reply::Forward(pending)) = responder.read(&bytes) else {
                    panic!("{name}")
                };
                let answer = responder.finish(pending).await.datagram();
                let answer = Message::from_vec(&answer).expect("readable");
                assert_eq!(answer.metadata.response_code, code, "{name}");
                let failed = usize::from(code != ResponseCode::NoError);
                assert_eq!(answer.answers.len(), records - failed, "{name}");
            }
        }
    };
    tokio::select! {
        () = serve => {}
        () = queries => {}
    }
}
