//! Real connections through elements written by our own netlink messages.
//!
//! A thread becomes a node: it unshares a network namespace of its own, with a bridge and no default
//! route; each endpoint is a thread in another namespace, joined by a veth pair. Namespaces without a
//! name end with their last thread, so nothing is left behind whatever happens.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use api::{HasFamily as _, IpFamily, IpRanges};
use linux::nftables::{Batch, FAMILY_INET, Notified, Socket, dump};
use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};

use super::super::KernelError;
use super::super::guard::TableMonitor;
use super::super::plan::{
    Changes, Element, Endpoint, Frontend, Plan, Protocol, Service, ServicePort, Slice,
};
use super::super::ruleset::{self, Ranges, Writer};
use super::super::{conntrack, rules};

pub(super) const TABLE: &str = "orchestrator-test";
pub(crate) const POD_RANGES: &str = "10.244.0.0/16,fd00:244::/56";
pub(super) const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 96, 0, 10));
const SERVICE_RANGES: &str = "10.96.0.0/12,fd00:96::/108";
const WAIT: Duration = Duration::from_secs(5);

fn nth(ranges: &str, family: IpFamily, n: u64) -> IpAddr {
    let ranges: IpRanges = ranges.parse().expect("two ranges");
    ranges.get(family).and_then(|range| range.nth(n)).expect("an address")
}

/// The address of a pod, or for 1 that of the bridge.
pub(crate) fn pod_address(family: IpFamily, last: u8) -> IpAddr {
    nth(POD_RANGES, family, last.into())
}

pub(super) fn cluster_ip(family: IpFamily) -> IpAddr {
    nth(SERVICE_RANGES, family, 10)
}

pub(super) fn outside_address(family: IpFamily, last: u8) -> IpAddr {
    nth("192.0.2.0/24,2001:db8::/64", family, last.into())
}

/// Gives a link an address of each family, and brings it up without duplicate detection.
fn configure(link: &str, address: impl Fn(IpFamily) -> IpAddr) {
    sysctl(&format!("net.ipv6.conf.{link}.accept_dad=0"));
    ip(&format!("addr add {}/24 dev {link}", address(IpFamily::V4)));
    ip(&format!("addr add {}/64 dev {link} nodad", address(IpFamily::V6)));
    ip(&format!("link set {link} up"));
}

/// Runs the body in a network namespace of its own.
pub(crate) fn in_namespace(body: impl FnOnce() + Send + 'static) {
    let node = thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNET).expect("root may unshare");
        body();
    });
    if let Err(panic) = node.join() {
        std::panic::resume_unwind(panic);
    }
}

/// Runs the body once for each family, each time in a new namespace.
pub(super) fn in_each_family(body: fn(IpFamily)) {
    for family in IpFamily::ALL {
        in_namespace(move || body(family));
    }
}

pub(crate) fn ip(words: &str) {
    let output = Command::new("ip").args(words.split(' ')).output().expect("iproute2 is there");
    assert!(output.status.success(), "ip {words}: {}", String::from_utf8_lossy(&output.stderr));
}

fn sysctl(assignment: &str) {
    let output = Command::new("sysctl").args(["-qw", assignment]).output();
    assert!(output.is_ok_and(|output| output.status.success()), "sysctl sets {assignment}");
}

/// A pod: a thread in its own namespace that answers on TCP and UDP 8080 with its IPv4 address,
/// and on request connects somewhere.
pub(crate) struct Pod {
    address: IpAddr,
    last: u8,
    calls: mpsc::Sender<Box<dyn FnOnce() + Send>>,
}

impl Pod {
    pub(crate) fn start(last: u8) -> Self {
        let address = pod_address(IpFamily::V4, last);
        let (ready, started) = mpsc::channel();
        let (attached, attach) = mpsc::channel();
        let (calls, requests) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
        thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET).expect("root may unshare");
            ready.send(nix::unistd::gettid()).expect("the node waits");
            let () = attach.recv().expect("the node attaches the veth");
            ip("link set lo up");
            configure(&format!("eth{last}"), |family| pod_address(family, last));
            for family in IpFamily::ALL {
                ip(&format!("route add default via {}", pod_address(family, 1)));
            }
            serve(address);
            ready.send(nix::unistd::gettid()).expect("the node waits");
            requests.into_iter().for_each(|call| call());
        });
        let thread_id = started.recv_timeout(WAIT).expect("the pod starts");
        ip(&format!("link add veth{last} type veth peer name eth{last} netns {thread_id}"));
        ip(&format!("link set veth{last} master orch0 up"));
        ip(&format!("link set veth{last} type bridge_slave hairpin on"));
        attached.send(()).expect("the pod waits");
        started.recv_timeout(WAIT).expect("the pod is up");
        Self { address, last, calls }
    }

    pub(crate) fn fetch(&self, to: SocketAddr) -> Result<String, ErrorKind> {
        self.run(move || fetch(to))
    }

    pub(crate) fn times_out(&self, to: SocketAddr) -> bool {
        let connected =
            self.run(move || TcpStream::connect_timeout(&to, Duration::from_millis(50)));
        connected.is_err_and(|error| error.kind() == ErrorKind::TimedOut)
    }

    /// Runs the body in the pod's namespace.
    pub(super) fn run<T: Send + 'static>(&self, body: impl FnOnce() -> T + Send + 'static) -> T {
        let (answer, answered) = mpsc::channel();
        self.calls.send(Box::new(move || _ = answer.send(body()))).expect("the pod lives");
        answered.recv_timeout(WAIT).expect("the pod answers")
    }
}

fn serve(address: IpAddr) {
    let listener = TcpListener::bind("[::]:8080").expect("a port of its own");
    let datagrams = UdpSocket::bind("[::]:8080").expect("a port of its own");
    thread::spawn(move || {
        for stream in listener.incoming() {
            let _ = stream.and_then(|mut stream| stream.write_all(address.to_string().as_bytes()));
        }
    });
    thread::spawn(move || {
        let mut buffer = [0; 16];
        while let Ok((_, from)) = datagrams.recv_from(&mut buffer) {
            let _ = datagrams.send_to(address.to_string().as_bytes(), from);
        }
    });
}

pub(super) fn fetch(to: SocketAddr) -> Result<String, ErrorKind> {
    let mut stream = TcpStream::connect_timeout(&to, WAIT).map_err(|error| error.kind())?;
    let mut text = String::new();
    stream.read_to_string(&mut text).map_err(|error| error.kind())?;
    Ok(text)
}

fn fetch_udp(to: SocketAddr) -> Result<String, ErrorKind> {
    let socket = UdpSocket::bind((to.ip().family().unspecified(), 0)).expect("a port");
    socket.set_read_timeout(Some(WAIT)).expect("a time-out");
    socket.connect(to).map_err(|error| error.kind())?;
    socket.send(b"?").map_err(|error| error.kind())?;
    let mut buffer = [0; 64];
    let length = socket.recv(&mut buffer).map_err(|error| error.kind())?;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

/// A node with a bridge, a table and nothing else.
pub(crate) struct Node {
    pub(super) socket: Socket,
    pub(super) writer: Writer,
    pub(super) plan: Plan,
}

impl Node {
    pub(crate) fn start() -> Self {
        ip("link set lo up");
        ip("link add orch0 address 02:00:00:00:00:01 type bridge");
        configure("orch0", |family| pod_address(family, 1));
        sysctl("net.ipv6.conf.all.forwarding=1");
        sysctl("net.ipv4.ip_forward=1");
        sysctl("net.ipv4.conf.orch0.route_localnet=1");
        let ranges = Ranges {
            cluster: POD_RANGES.parse().expect("a range"),
            service: SERVICE_RANGES.parse().expect("a range"),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime
            .expect("a runtime")
            .block_on(crate::install_service_route(ranges.service, 1 << 31))
            .expect("routes");
        let mut node = Self {
            socket: Socket::open().expect("a socket"),
            writer: Writer::new(TABLE, ranges),
            plan: Plan::default(),
        };
        let table = node.writer.replace(&[]).finish();
        node.socket.commit(&table).expect("the kernel takes the table");
        node
    }

    pub(super) fn set(&mut self, port: u16, pods: &[&Pod]) {
        let addresses = IpFamily::ALL.map(cluster_ip).into();
        self.set_service(port, pods, Service { addresses, ..Service::default() });
    }

    pub(super) fn set_service(&mut self, port: u16, pods: &[&Pod], service: Service) {
        let ports = |port, node_port| {
            [("t", Protocol::Tcp), ("u", Protocol::Udp)]
                .map(|(name, protocol)| ServicePort {
                    name: name.into(),
                    protocol,
                    port,
                    node_port,
                    node_addresses: IpFamily::ALL.map(IpFamily::unspecified).into(),
                    balanced: IpFamily::ALL.map(|family| outside_address(family, 9)).into(),
                })
                .to_vec()
        };
        let service = Service { ports: ports(port, Some(30_000 + port)), ..service };
        let endpoints = pods.iter().flat_map(|pod| {
            IpFamily::ALL.map(|family| Endpoint::local(pod_address(family, pod.last)))
        });
        let slice = Slice { ports: ports(8080, None), endpoints: endpoints.collect() };
        let changes = self.plan.set(&port.to_string(), Some(&service), &[slice]);
        self.commit(&changes);
    }

    fn commit(&mut self, changes: &Changes) {
        self.socket.commit(&self.writer.change(changes)).expect("the kernel takes the change");
    }
}

fn responders(mut fetch: impl FnMut() -> Result<String, ErrorKind>) -> BTreeSet<String> {
    (0..40).map(|_| fetch().expect("an answer")).collect()
}

/// Goal: what the plan wants is what packets meet: from the node and from pods, over TCP and UDP, to one
/// and to many endpoints, to oneself, and to nobody.
#[test]
fn packets_follow_the_elements() {
    if !::tests::root("packets_follow_the_elements") {
        return;
    }
    in_each_family(|family| {
        let vip = cluster_ip(family);
        let mut node = Node::start();
        let pods = [Pod::start(5), Pod::start(6), Pod::start(7)];
        let names: BTreeSet<String> = pods.iter().map(|pod| pod.address.to_string()).collect();
        let web = SocketAddr::from((vip, 80));

        assert_eq!(
            fetch(web),
            Err(ErrorKind::ConnectionRefused),
            "no element: rejected on the node"
        );
        assert_eq!(pods[0].fetch(web), Err(ErrorKind::ConnectionRefused), "and for pods");
        // The kernel tells a local UDP sender at once, by the error of a packet that was dropped.
        assert_eq!(fetch_udp(web), Err(ErrorKind::PermissionDenied), "and for UDP");

        node.set(80, &pods.each_ref());
        assert_eq!(responders(|| fetch(web)), names, "from the node to all three");
        assert_eq!(responders(|| fetch_udp(web)), names, "over UDP too");
        assert_eq!(
            responders(|| pods[0].fetch(web)),
            names,
            "from a pod to all three, itself included"
        );

        let node_port = SocketAddr::from((pod_address(family, 1), 30_080));
        assert_eq!(responders(|| fetch(node_port)), names, "through the node's own address");
        assert_eq!(responders(|| fetch_udp(node_port)), names, "over UDP too");
        assert_eq!(responders(|| pods[0].fetch(node_port)), names, "from a pod, itself included");
        let loopback = SocketAddr::from((family.loopback(), 30_080));
        if family == IpFamily::V4 {
            assert_eq!(responders(|| fetch(loopback)), names, "for the node's own programs");
            assert_eq!(responders(|| fetch_udp(loopback)), names, "over UDP too");
        } else {
            assert_eq!(fetch(loopback), Err(ErrorKind::ConnectionRefused), "no pod could answer");
        }

        node.set(80, &[&pods[1]]);
        assert_eq!(
            responders(|| fetch(web)),
            BTreeSet::from([names.iter().nth(1).expect("three").clone()])
        );

        // A replaced endpoint, and a second port of the same address.
        node.set(80, &[&pods[2]]);
        node.set(81, &[&pods[0]]);
        assert_eq!(fetch(web).as_deref(), Ok("10.244.0.7"));
        assert_eq!(
            pods[0].fetch(SocketAddr::from((vip, 81))).as_deref(),
            Ok("10.244.0.5"),
            "hairpin"
        );

        node.set(80, &[]);
        assert_eq!(fetch(web), Err(ErrorKind::ConnectionRefused), "the last endpoint left");
        let dropped = [vip, family.unspecified()].map(|address| {
            let port = if address == vip { 80 } else { 30_080 };
            Element::Dropped(Frontend::new(address, Protocol::Tcp, port))
        });
        node.commit(&Changes { add: dropped.to_vec(), ..Changes::default() });
        for at in [web, node_port] {
            let silent = TcpStream::connect_timeout(&at, Duration::from_millis(50));
            let error = silent.map(drop).map_err(|error| error.kind());
            assert_eq!(error, Err(ErrorKind::TimedOut), "dropped, not refused");
        }
        node.commit(&Changes { remove: dropped.to_vec(), ..Changes::default() });
        assert_eq!(fetch(web), Err(ErrorKind::ConnectionRefused), "refused again");
        let nobody = SocketAddr::from((nth(SERVICE_RANGES, family, 70_000), 80));
        assert_eq!(pods[0].fetch(nobody), Err(ErrorKind::ConnectionRefused), "no such Service");
    });
}

/// Goal: an external address leads to the pods, and a client of a Service with affinity stays with its
/// pod for as long as there is one.
#[test]
fn clients_keep_their_pod_and_come_by_external_addresses() {
    if !::tests::root("clients_keep_their_pod_and_come_by_external_addresses") {
        return;
    }
    in_each_family(|family| {
        let vip = cluster_ip(family);
        let mut node = Node::start();
        let pods = [Pod::start(5), Pod::start(6), Pod::start(7)];
        let outside = outside_address(family, 7);
        ip(&format!("route add {outside} dev lo"));
        let service = Service {
            addresses: vec![vip],
            external: vec![outside],
            affinity: Some(60),
            ..Service::default()
        };
        node.set_service(80, &pods.each_ref(), service.clone());
        for at in [vip, outside] {
            let at = SocketAddr::from((at, 80));
            let had = responders(|| fetch(at));
            assert_eq!(had.len(), 1, "always the same one: {had:?}");
            let left: Vec<&Pod> =
                pods.iter().filter(|pod| !had.contains(&pod.address.to_string())).collect();
            node.set_service(80, &left, service.clone());
            let has = responders(|| fetch(at));
            assert!(has.len() == 1 && has != had, "another one, for good: {has:?}");
            node.set_service(80, &pods.each_ref(), service.clone());
            assert_eq!(responders(|| fetch(at)), has, "also when the first is back");
        }
        node.set_service(80, &[], service);
        let outside = fetch(SocketAddr::from((outside, 80)));
        assert_eq!(outside, Err(ErrorKind::ConnectionRefused), "nobody is there");
    });
}

/// Goal: a UDP client that keeps its socket follows its Service to another pod.
#[test]
fn udp_flows_leave_a_pod_that_is_gone() {
    if !::tests::root("udp_flows_leave_a_pod_that_is_gone") {
        return;
    }
    in_each_family(|family| {
        let vip = cluster_ip(family);
        let mut node = Node::start();
        let pods = [Pod::start(5), Pod::start(6)];
        let socket = UdpSocket::bind((family.unspecified(), 0)).expect("a port");
        socket.set_read_timeout(Some(WAIT)).expect("a time-out");
        socket.connect((vip, 80)).expect("a route");
        let mut buffer = [0; 64];
        for pod in &pods {
            node.set(80, &[pod]);
            let plan = &node.plan;
            let is_pod = |address| pods.iter().any(|pod| pod_address(family, pod.last) == address);
            let local = conntrack::local_addresses().expect("links are listed");
            conntrack::clean(family.into(), |flow| {
                plan.is_stale(flow, |ip| local.contains(&ip), is_pod)
            })
            .expect("the kernel lists its flows");
            socket.send(b"?").expect("sent");
            let length = socket.recv(&mut buffer).expect("an answer");
            assert_eq!(String::from_utf8_lossy(&buffer[..length]), pod.address.to_string());
        }
    });
}

/// Goal: a proxy that starts again replaces its table without a trace of the old one, and `down` leaves
/// none at all.
#[test]
fn a_table_is_replaced_and_removed_as_a_whole() {
    if !::tests::root("a_table_is_replaced_and_removed_as_a_whole") {
        return;
    }
    in_namespace(|| {
        let mut node = Node::start();
        let pod = Pod::start(5);
        node.set(80, &[&pod]);
        node.set(81, &[&pod]);
        let mut again =
            Node { socket: Socket::open().expect("a socket"), plan: Plan::default(), ..node };
        let empty = again.writer.replace(&[]).finish();
        again.socket.commit(&empty).expect("the kernel takes the table");
        assert_eq!(fetch(SocketAddr::from((VIP, 80))), Err(ErrorKind::ConnectionRefused));
        again.set(80, &[&pod]);
        assert_eq!(fetch(SocketAddr::from((VIP, 80))).as_deref(), Ok("10.244.0.5"));

        again.socket.commit(&ruleset::remove(TABLE)).expect("the kernel removes the table");
        let mut gone = Batch::new(FAMILY_INET, TABLE);
        gone.delete_chain("input");
        gone.delete_chain("output");
        let error = again.socket.commit(&gone.finish()).expect_err("there is no table");
        assert!(matches!(error, KernelError::Refused { nth: 1, errno: Errno::ENOENT }), "{error}");
        again.socket.commit(&ruleset::remove(TABLE)).expect("removing nothing is fine");
    });
}

#[test]
fn unused_chains_do_not_pile_up() {
    if !::tests::root("unused_chains_do_not_pile_up") {
        return;
    }
    in_namespace(|| {
        let mut node = Node::start();
        let mut chains_after = |name: &str, port: u16, endpoints: u8| {
            let ports = vec![ServicePort { port, ..ServicePort::default() }];
            let service =
                Service { addresses: vec![VIP], ports: ports.clone(), ..Service::default() };
            let endpoints = (0..endpoints).map(|nth| Endpoint::local([10, 244, 1, nth].into()));
            let slice = Slice { ports, endpoints: endpoints.collect() };
            let changes = node.plan.set(name, Some(&service), &[slice]);
            node.commit(&changes);
            let mut chains = 0;
            dump::chains(&mut |_| chains += 1).expect("a list");
            chains
        };
        let most = chains_after("steady", 80, 3) + 1 + ruleset::UNUSED_CHAINS_MAX;
        let sizes = (1..15).chain((0..14).rev());
        assert_eq!(sizes.map(|size| chains_after("scaled", 81, size)).max(), Some(most));
    });
}

/// Goal: pods reach the world outside by the node's address, since nobody there knows theirs.
#[test]
fn pods_leave_by_the_address_of_the_node() {
    if !::tests::root("pods_leave_by_the_address_of_the_node") {
        return;
    }
    in_namespace(|| {
        let _node = Node::start();
        let pod = Pod::start(5);
        let (ready, started) = mpsc::channel();
        let (attached, attach) = mpsc::channel();
        thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET).expect("root may unshare");
            ready.send(nix::unistd::gettid()).expect("the node waits");
            let () = attach.recv().expect("the node attaches the veth");
            // No route back to the pods: an answer only finds the node itself.
            configure("eth0", |family| outside_address(family, 2));
            serve(outside_address(IpFamily::V4, 2));
            ready.send(nix::unistd::gettid()).expect("the node waits");
            let _ = attach.recv();
        });
        let thread_id = started.recv_timeout(WAIT).expect("it starts");
        ip(&format!("link add uplink type veth peer name eth0 netns {thread_id}"));
        configure("uplink", |family| outside_address(family, 1));
        attached.send(()).expect("it waits");
        started.recv_timeout(WAIT).expect("it is up");
        for family in IpFamily::ALL {
            let outside = SocketAddr::from((outside_address(family, 2), 8080));
            assert_eq!(pod.fetch(outside).as_deref(), Ok("192.0.2.2"), "{family}");
        }
    });
}

/// Goal: the monitor reports the deletion of our table, and no other change.
#[test]
fn a_removal_by_somebody_else_is_noticed() {
    if !::tests::root("a_removal_by_somebody_else_is_noticed") {
        return;
    }
    in_namespace(|| {
        let mut node = Node::start();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let mut monitor = TableMonitor::open(TABLE).expect("a socket");
            let noticed = async |monitor: &mut TableMonitor, own: &Socket, wait| {
                let removed = tokio::time::timeout(wait, monitor.removed(Some(own))).await;
                removed.ok().map(|notified| notified.expect("the socket is read"))
            };
            let service = Element::Hairpin(VIP);
            node.commit(&Changes { add: vec![service], ..Changes::default() });
            node.socket.commit(&node.writer.replace(&[service]).finish()).expect("it is replaced");

            // A table of two families can overflow the socket. The proxy then asks for the table.
            let moment = Duration::from_millis(50);
            let mut notified = noticed(&mut monitor, &node.socket, moment).await;
            if notified == Some(Notified::Lost) {
                notified = noticed(&mut monitor, &node.socket, moment).await;
            }
            assert_eq!(notified, None, "neither an element nor our own replacement is a removal");
            node.socket.commit(&node.writer.query_table()).expect("the table is there");

            let mut other = Socket::open().expect("a socket");
            other.commit(&ruleset::remove(TABLE)).expect("removed");
            assert!(noticed(&mut monitor, &node.socket, WAIT).await.is_some());
            let error =
                node.socket.commit(&node.writer.query_table()).expect_err("the table is gone");
            assert!(matches!(error, KernelError::Refused { errno: Errno::ENOENT, .. }), "{error}");
            let table = node.writer.replace(&[service]).finish();
            node.socket.commit(&table).expect("it is back");
            node.socket.commit(&node.writer.query_table()).expect("the table is there");
        });
    });
}

/// Goal: a dry run changes nothing, and a part that the kernel lacks is told with its remedy.
#[test]
fn a_dry_run_shows_what_the_kernel_lacks() {
    if !::tests::root("a_dry_run_shows_what_the_kernel_lacks") {
        return;
    }
    in_namespace(|| {
        crate::preflight().expect("this kernel has all");
        let mut socket = Socket::open().expect("a socket");
        assert!(dump::tables().expect("a list").is_empty());

        let mut batch = Batch::new(FAMILY_INET, TABLE);
        batch.reset_table();
        batch.add_chain("c");
        batch.add_rule("c", rules::rule().expression("absent", |none| none));
        let error = socket.commit(&batch.dry_run()).expect_err("there is no such module");
        let told = crate::Error::Open(error).to_string();
        assert!(told.contains("modprobe -a nf_tables"), "{told}");
    });
}

/// Goal: ten thousand Services are one transaction, and one more is a small one.
#[test]
fn ten_thousand_services_are_one_transaction() {
    if !::tests::root("ten_thousand_services_are_one_transaction") {
        return;
    }
    in_namespace(|| {
        let mut node = Node::start();
        let mut all = Changes::default();
        for nth in 0..10_000u128 {
            let address = IpFamily::V4.address(api::ip::to_number(VIP) + 256 + nth);
            let ports = |port| vec![ServicePort { port, ..ServicePort::default() }];
            let service =
                Service { addresses: vec![address], ports: ports(80), ..Service::default() };
            let endpoint = |last| Endpoint::local(pod_address(IpFamily::V4, last));
            let slice = Slice { ports: ports(8080), endpoints: vec![endpoint(5), endpoint(6)] };
            all.append(node.plan.set(&nth.to_string(), Some(&service), &[slice]));
        }
        node.commit(&all);
        let pod = Pod::start(5);
        node.set(80, &[&pod]);
        assert_eq!(fetch(SocketAddr::from((VIP, 80))).as_deref(), Ok("10.244.0.5"));
    });
}
