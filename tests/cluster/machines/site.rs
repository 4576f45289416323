//! Empty machines on one link. A test arranges their network, and then runs a plain `up` on each.
//!
//! Unlike the host of a local cluster, the link's router has no route to their pods. So it cannot
//! hide a route that a node lacks.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use tests::machines::{Kubectl, Machine, Machines};
use tests::process::eventually;
use tests::sockets::Namespace;
use tests::world::run;

/// The flags of a dual-stack cluster whose primary family is IPv4.
pub(crate) const DUAL_STACK: [&str; 2] = [
    "--cluster-cidr=10.244.0.0/16,fd00:10:244::/56",
    "--service-cidr=10.96.0.0/12,fd00:10:96::/112",
];
pub(crate) const IPV6_ALONE: [&str; 2] =
    ["--cluster-cidr=fd00:10:244::/56", "--service-cidr=fd00:10:96::/112"];

pub(crate) struct Site {
    pub(crate) host: Machines,
}

impl Site {
    /// `None` if the test is skipped, for want of root or of one of the `programs`.
    pub(crate) fn new(test: &str, programs: &[&str]) -> Option<Self> {
        if !tests::root(test) || !tests::installed(test, programs) {
            return None;
        }

        // Only the network and the images of this cluster are needed.
        let mut host = Machines::up("site", 1, 0, &[]);
        host.process.kill();
        host.masters[0].power_off();

        let script = format!(
            "bridge=$(ip -brief link show type bridge | cut -d' ' -f1)
             echo 0 >/proc/sys/net/ipv6/conf/$bridge/disable_ipv6
             ip address add {}/64 dev $bridge nodad",
            ipv6_on_link(1)
        );
        run(host.world.command("sh").args(["-ec", &script]));
        Some(Self { host })
    }

    /// The link's router, which stands for a client outside the cluster.
    pub(crate) fn outside(&self) -> Namespace {
        Namespace(self.host.world.path())
    }

    /// Adds a machine that has an address and a default route of each family.
    pub(crate) fn add_dual_stack(&self, name: &str) -> Machine {
        let machine = self.host.add(name);
        machine.sh(&format!(
            "echo 0 >/proc/sys/net/ipv6/conf/eth0/disable_ipv6
             ip address add {}/64 dev eth0 nodad
             ip -6 route add default via {}",
            ipv6_of(&machine),
            ipv6_on_link(1)
        ));
        machine
    }

    /// Adds a machine whose only IPv4 address is that of its loopback device.
    pub(crate) fn add_ipv6_alone(&self, name: &str) -> Machine {
        let machine = self.add_dual_stack(name);
        machine.sh("ip -4 address flush dev eth0");
        machine
    }

    /// Starts the first master, and returns a client that reaches it at `address`.
    pub(crate) fn found(&self, master: &Machine, address: IpAddr, flags: &[&str]) -> Kubectl {
        master.start(flags);

        let home = master.data_dir().with_file_name("");
        let client = Kubectl::new(Arc::clone(&self.host.world), &home).at(&api_url(address));
        client.eventually_json("serviceaccount default", "pods can be created", |_| true);
        client
    }
}

/// Joins `machine` at an address of `master`, by a new token with these flags.
pub(crate) fn join(machine: &Machine, master: &Machine, address: IpAddr, token_flags: &[&str]) {
    let token = run(master.orchestrator_command(&["token", "create"]).args(token_flags));
    machine.start(&["--join", &api_url(address), "--token", token.trim()]);
}

pub(crate) fn api_url(address: IpAddr) -> String {
    format!("https://{}", SocketAddr::new(address, 6443))
}

/// The link's IPv6 address that corresponds to the IPv4 address with this last byte.
pub(crate) fn ipv6_on_link(last: u8) -> IpAddr {
    Ipv6Addr::new(0xfd00, 0x240, 0, 0, 0, 0, 0, last.into()).into()
}

/// The address that [`Site::add_dual_stack`] gives the machine.
pub(crate) fn ipv6_of(machine: &Machine) -> IpAddr {
    ipv6_on_link(machine.address().octets()[3])
}

/// Waits until the pod `client` resolves the name of a Service and gets an answer from its port 80.
pub(crate) fn calls_by_name(cluster: &Kubectl, client: &str, service: &str) {
    eventually(&format!("{client} calls the Service {service}"), || {
        let answer = cluster.try_kubectl(&format!("exec {client} -- testbox get {service}:80"));
        answer.status.success().then_some(())
    });
}
