//! The internet, the routers, and the addresses of the machines. All are namespaces with no way out.
//!
//! ```text
//! the internet ─┬─ m1 … m3          198.51.100.11 …   2001:db8::11 …     if they are public
//! 198.51.100.1  ├─ cloud ── m1 … m3    10.0.0.11 …    2001:db8:c::11 …   if they are translated
//!               ├─ router ── a1, a2  192.168.1.10 …   2001:db8:1:N::10 …
//!               └─ carrier ── router ── b1                               if there are two NATs
//! ```
//!
//! Each router has the bridge `lan`, and its link to the next is `uplink`. A home lets no connection in.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use tests::machines::Machine;
use tests::sockets::Namespace;
use tests::world::{World, run};

use super::plan::{Families, Home, Hosting, Place, Topology};

/// Makes a namespace a router. On every link the router's IPv6 address is `fe80::1`.
const ROUTER: &str = "sysctl -eqw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 \
        net.ipv6.conf.all.accept_dad=0 net.ipv6.conf.default.accept_dad=0 \
        net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0
    ip link add lan address 02:00:00:00:00:01 up type bridge
    ip address add fe80::1/64 dev lan";
/// What DHCP adds to the last byte of an address. The machines of a home never collide.
const LEASE_STEP: u8 = 30;

pub(super) struct Network {
    pub(super) internet: World,
    /// The router that translates the masters' addresses.
    cloud: Option<World>,
    lines: Vec<Line>,
    families: Families,
    /// By the index of the machine.
    sockets: Vec<Socket>,
}

/// A home's connection to the internet.
struct Line {
    home: Home,
    /// 1 or 2.
    number: u8,
    router: World,
    carrier: Option<World>,
    public_address: Ipv4Addr,
    /// The fourth group of its global prefix.
    subnet: u16,
    is_down: bool,
}

/// Where a machine is plugged in.
#[derive(Clone, Copy)]
struct Socket {
    place: Place,
    /// The last byte of its IPv4 address.
    ipv4: u8,
    /// The last group of its IPv6 addresses.
    ipv6: u16,
}

impl Network {
    pub(super) fn new(topology: &Topology) -> Self {
        let internet = new_router(
            "ip address add 198.51.100.1/24 dev lan; ip address add 2001:db8::1/64 dev lan
             ip route add blackhole default; ip -6 route add blackhole default",
        );
        let is_translated = topology.hosting != Hosting::Public;
        let cloud = is_translated.then(|| new_cloud(&internet, topology.master_count));
        let lines = (1..).zip(topology.homes).map(|(n, home)| Line::new(&internet, n, home));
        let lines = lines.collect();

        let mut sockets: Vec<Socket> = Vec::new();
        for place in topology.places() {
            let ipv4 = match (sockets.last(), place) {
                (Some(last), _) if last.place == place => last.ipv4 + 1,
                (_, Place::Rented) => 11,
                (_, Place::Home(home)) => topology.homes[home].first_address,
            };
            sockets.push(Socket { place, ipv4, ipv6: same_digits(ipv4) });
        }
        Self { internet, cloud, lines, families: topology.families, sockets }
    }

    /// The addresses on a machine's own link, that of the cluster's primary family first.
    pub(super) fn own_addresses(&self, index: usize) -> Vec<IpAddr> {
        self.in_order(self.own_ipv4(index), self.global_ipv6(index))
    }

    /// The addresses at which the internet reaches a master.
    pub(super) fn public_addresses(&self, index: usize) -> Vec<IpAddr> {
        self.in_order(self.public_ipv4(index), self.global_ipv6(index))
    }

    pub(super) fn public_ipv4(&self, master: usize) -> Ipv4Addr {
        Ipv4Addr::new(198, 51, 100, self.sockets[master].ipv4)
    }

    fn in_order(&self, ipv4: Ipv4Addr, ipv6: Ipv6Addr) -> Vec<IpAddr> {
        match self.families {
            Families::Ipv4 => vec![ipv4.into()],
            Families::Ipv6 => vec![ipv6.into()],
            Families::Ipv4First => vec![ipv4.into(), ipv6.into()],
            Families::Ipv6First => vec![ipv6.into(), ipv4.into()],
        }
    }

    fn own_ipv4(&self, index: usize) -> Ipv4Addr {
        let Socket { place, ipv4, .. } = self.sockets[index];
        match place {
            Place::Home(home) => Ipv4Addr::new(192, 168, self.lines[home].home.range, ipv4),
            Place::Rented if self.cloud.is_some() => Ipv4Addr::new(10, 0, 0, ipv4),
            Place::Rented => self.public_ipv4(index),
        }
    }

    fn global_ipv6(&self, index: usize) -> Ipv6Addr {
        let Socket { place, ipv6, .. } = self.sockets[index];
        match place {
            Place::Home(home) => self.lines[home].global(ipv6),
            Place::Rented if self.cloud.is_some() => {
                Ipv6Addr::new(0x2001, 0xdb8, 0xc, 0, 0, 0, 0, ipv6)
            }
            Place::Rented => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, ipv6),
        }
    }

    /// The router of a machine's link.
    fn router(&self, index: usize) -> &World {
        match self.sockets[index].place {
            Place::Rented => self.cloud.as_ref().unwrap_or(&self.internet),
            Place::Home(home) => &self.lines[home].router,
        }
    }

    /// A client on a machine's link that is not of the cluster.
    pub(super) fn neighbour(&self, index: usize) -> Namespace {
        Namespace(self.router(index).path())
    }

    /// The address that the internet sees of a home.
    pub(super) fn nat_address(&self, home: usize) -> Ipv4Addr {
        self.lines[home].public_address
    }

    /// Switches a machine on, and gives it this network in place of the one that it comes with.
    pub(super) fn plug(&self, index: usize, machine: &Machine) {
        machine.sh("ip address flush dev eth0; ip link set eth0 down");
        add_uplink(self.router(index), &format!("machine{index}"), &machine.network().0);

        let mut script = vec![
            "sysctl -qw net.ipv6.conf.uplink.accept_dad=0 net.ipv4.conf.uplink.promote_secondaries=1
             ip link set uplink up"
                .to_owned(),
        ];
        if self.families.has_ipv4() {
            script.push(self.add_ipv4(index));
        }
        if self.families.has_ipv6() {
            script.extend(self.add_ipv6(index));
        }
        machine.sh(&script.join("\n"));
    }

    fn add_ipv4(&self, index: usize) -> String {
        let address = self.own_ipv4(index);
        let [a, b, c, _] = address.octets();
        format!(
            "ip address add {address}/24 dev uplink; ip route replace default via {a}.{b}.{c}.1"
        )
    }

    fn add_ipv6(&self, index: usize) -> Vec<String> {
        let Socket { place, ipv6, .. } = self.sockets[index];
        let mut addresses = vec![self.global_ipv6(index)];
        if let Place::Home(home) = place {
            let line = &self.lines[home];
            if line.is_prefix_withdrawn() {
                addresses.clear();
            }
            addresses.extend(line.home.has_local_prefix.then(|| line.local(ipv6)));
        }

        let commands = addresses.iter().map(|it| format!("ip address add {it}/64 dev uplink"));
        commands.chain(["ip -6 route add default via fe80::1 dev uplink".to_owned()]).collect()
    }

    /// Pulls a machine's cable, so that its peers hear nothing of its end.
    pub(super) fn unplug(&self, index: usize) {
        shell(self.router(index), &format!("ip link delete machine{index}"));
    }

    pub(super) fn change_lease(&mut self, index: usize, machine: &Machine) {
        let former = self.own_ipv4(index);
        self.sockets[index].ipv4 += LEASE_STEP;
        machine.sh(&format!("{}; ip address delete {former}/24 dev uplink", self.add_ipv4(index)));
    }

    /// The NAT forgets its flows along with its address.
    pub(super) fn change_nat_address(&mut self, home: usize) {
        let line = &mut self.lines[home];
        let former = line.public_address;
        line.public_address = Ipv4Addr::from_bits(former.to_bits() + 1);
        let script = format!(
            "ip address delete {former}/24 dev uplink; ip address add {}/24 dev uplink
             ip route replace default via 198.51.100.1",
            line.public_address
        );
        shell(line.carrier.as_ref().unwrap_or(&line.router), &script);
    }

    /// The machines keep their addresses of the former prefix, as deprecated ones that lead nowhere.
    pub(super) fn change_prefix(&mut self, home: usize, machines: &[&Machine]) {
        self.advertise(home, machines, false);
        let line = &mut self.lines[home];
        line.route_prefix(&self.internet, "delete");
        line.subnet += 1;
        line.route_prefix(&self.internet, "add");
        self.advertise(home, machines, !self.lines[home].is_prefix_withdrawn());
    }

    /// Changes all that the provider has given to a home.
    pub(super) fn renumber(&mut self, home: usize, machines: &[&Machine]) {
        self.change_nat_address(home);
        if self.families.has_ipv6() {
            self.change_prefix(home, machines);
        }
    }

    /// Takes a home's line down, or brings it back.
    pub(super) fn set_line(&mut self, home: usize, machines: &[&Machine], is_down: bool) {
        let line = &mut self.lines[home];
        line.is_down = is_down;
        let master = if is_down { "nomaster" } else { "master lan" };
        shell(&self.internet, &format!("ip link set line{} {master}", line.number));

        if self.families.has_ipv6() && line.home.has_local_prefix {
            self.advertise(home, machines, !is_down);
        }
    }

    /// Does to a home's machines what an advertisement of its global prefix would.
    fn advertise(&self, home: usize, machines: &[&Machine], is_preferred: bool) {
        let lifetime = if is_preferred { "forever" } else { "0" };
        for (index, socket) in self.sockets.iter().enumerate() {
            if socket.place == Place::Home(home) {
                let address = self.global_ipv6(index);
                let command = format!("ip address replace {address}/64 dev uplink");
                machines[index].sh(&format!("{command} preferred_lft {lifetime}"));
            }
        }
    }

    pub(super) fn set_udp_filter(&self, home: usize, is_on: bool) {
        let add = "nft 'table inet udp_filter { chain passing {
            type filter hook forward priority 0; meta l4proto udp drop; }; }'";
        let script = if is_on { add } else { "nft delete table inet udp_filter" };
        shell(&self.lines[home].router, script);
    }
}

impl Line {
    fn new(internet: &World, number: u8, home: Home) -> Self {
        let public_address = Ipv4Addr::new(198, 51, 100, 50 * number);
        let behind = |upstream: &World, address: Ipv4Addr, lan: &str| {
            let router = new_router(&format!("{lan}\n{}", home_firewall(home)));
            connect_router(upstream, &router, &format!("line{number}"), address, number);
            router
        };

        let lan = format!(
            "ip address add 192.168.{}.1/24 dev lan; ip address add fd00:{number}::1/64 dev lan",
            home.range
        );
        let carrier_lan = format!(
            "ip address add 100.64.0.1/24 dev lan
             ip route add 2001:db8:{number}::/48 via fe80::{number}:1 dev lan"
        );
        let carrier = home.has_two_nats.then(|| behind(internet, public_address, &carrier_lan));
        let router = match &carrier {
            Some(carrier) => behind(carrier, Ipv4Addr::new(100, 64, 0, 2), &lan),
            None => behind(internet, public_address, &lan),
        };

        let line =
            Self { home, number, router, carrier, public_address, subnet: 1, is_down: false };
        line.route_prefix(internet, "add");
        line
    }

    /// Adds or deletes the routes to the home's global prefix.
    fn route_prefix(&self, internet: &World, verb: &str) {
        let (prefix, number) = (self.global(0), self.number);
        shell(internet, &format!("ip route {verb} {prefix}/64 via fe80::{number}:1 dev lan"));
        shell(&self.router, &format!("ip address {verb} {}/64 dev lan", self.global(1)));
    }

    /// As RFC 7084 demands in L-13. Only a home with a local prefix could do without the other.
    fn is_prefix_withdrawn(&self) -> bool {
        self.is_down && self.home.has_local_prefix
    }

    fn global(&self, last: u16) -> Ipv6Addr {
        Ipv6Addr::new(0x2001, 0xdb8, self.number.into(), self.subnet, 0, 0, 0, last)
    }

    fn local(&self, last: u16) -> Ipv6Addr {
        Ipv6Addr::new(0xfd00, self.number.into(), 0, 0, 0, 0, 0, last)
    }
}

/// Masquerades IPv4, and drops what comes in unasked and the local addresses that would go out.
fn home_firewall(home: Home) -> String {
    let ports = if home.has_random_ports { "fully-random" } else { "" };
    format!(
        "nft 'table inet router {{
            chain leaving {{
                type nat hook postrouting priority 100
                meta nfproto ipv4 oifname uplink masquerade {ports}
            }}
            chain passing {{
                type filter hook forward priority 0
                iifname uplink ct state new drop
                oifname uplink ip6 saddr fd00::/8 drop
            }}
            chain arriving {{
                type filter hook input priority 0
                iifname uplink ct state new meta l4proto {{ tcp, udp }} drop
            }}
        }}'"
    )
}

/// Translates each master's public address one to one, but not for the other masters.
fn new_cloud(internet: &World, master_count: usize) -> World {
    let cloud = new_router(
        "ip address add 10.0.0.1/24 dev lan; ip address add 2001:db8:c::1/64 dev lan
         nft 'table ip cloud {
             chain arriving { type nat hook prerouting priority -100; }
             chain leaving { type nat hook postrouting priority 100; }
         }'",
    );
    connect_router(internet, &cloud, "cloud", Ipv4Addr::new(198, 51, 100, 10), 9);
    shell(internet, "ip route add 2001:db8:c::/64 via fe80::9:1 dev lan");

    for last in 11..11 + master_count {
        let (public, private) = (format!("198.51.100.{last}"), format!("10.0.0.{last}"));
        let script = format!(
            "ip address add {public}/24 dev uplink
             nft add rule ip cloud arriving iifname uplink ip daddr {public} dnat to {private}
             nft add rule ip cloud leaving oifname uplink ip saddr {private} snat to {public}"
        );
        shell(&cloud, &script);
    }
    cloud
}

fn new_router(script: &str) -> World {
    let router = World::new("sites");
    shell(&router, &format!("{ROUTER}\n{script}"));
    router
}

/// Gives a router its uplink, with this IPv4 address and `fe80::NUMBER:1`.
fn connect_router(upstream: &World, router: &World, port: &str, address: Ipv4Addr, number: u8) {
    add_uplink(upstream, port, &router.path());
    let [a, b, c, _] = address.octets();
    let script = format!(
        "ip link set uplink up
         ip address add {address}/24 dev uplink; ip route add default via {a}.{b}.{c}.1
         ip address add fe80::{number}:1/64 dev uplink
         ip -6 route add default via fe80::1 dev uplink"
    );
    shell(router, &script);
}

/// The port's name fixes the hardware address of the uplink, so a reboot keeps that.
fn add_uplink(router: &World, port: &str, namespace: &Path) {
    let name = port.as_bytes();
    let address = format!("02:00:00:01:{:02x}:{:02x}", name[0], name[name.len() - 1]);
    let script = format!(
        "ip link add {port} type veth peer name uplink address {address} netns {}
         ip link set {port} master lan up",
        namespace.display()
    );
    shell(router, &script);
}

/// The group of an IPv6 address that is written like this byte of an IPv4 address.
fn same_digits(byte: u8) -> u16 {
    u16::from_str_radix(&byte.to_string(), 16).expect("decimal digits are hexadecimal ones")
}

fn shell(world: &World, script: &str) {
    run(world.command("sh").args(["-ec", script]));
}
