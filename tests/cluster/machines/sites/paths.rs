//! The paths that must work in a lab as it is now: Kubernetes' network model within each island, and
//! the API and the Ingress in the island that has the masters.
//!
//! With two families, a pod calls every other in both. The remaining paths take them in turn.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tests::pod::PAYLOAD;
use tests::sockets::Namespace;

use super::in_parallel;
use super::lab::{HTTP_PORT, Island, Lab, Pod, Pods};
use super::plan::Place;
use super::probe::{Credentials, Request, send_datagram};

/// How many failures of one kind a message lists.
const EXAMPLES_MAX: usize = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Pod,
    /// From or to a pod with `hostNetwork`.
    HostNetwork,
    Service,
    Dns,
    Api,
    Ingress,
    /// From a master to a node's kubelet.
    Logs,
}

pub(super) struct Path {
    pub(super) kind: Kind,
    /// Names the two ends.
    label: String,
    client: Namespace,
    target: SocketAddr,
    request: Request,
}

pub(super) struct Failure<'a> {
    pub(super) path: &'a Path,
    error: String,
}

/// Tries the paths at the same time.
pub(super) fn failures<'a>(
    paths: impl IntoIterator<Item = &'a Path>,
    timeout: Duration,
) -> Vec<Failure<'a>> {
    let outcomes = in_parallel(paths, |path| {
        let Path { kind, client, target, request, .. } = path;
        let error = request.send(client, *target, timeout).err()?;
        if *kind == Kind::Pod {
            // A broken path must drop the payload. Whether the pod can even send it is no matter.
            let _ = send_datagram(client, target.ip(), PAYLOAD.as_bytes());
        }
        Some(Failure { path, error: error.to_string() })
    });
    outcomes.into_iter().flatten().collect()
}

/// A line with the number of failures of each kind, and then some of each.
pub(super) fn describe(failures: &[Failure<'_>]) -> String {
    let mut by_kind = BTreeMap::<Kind, Vec<&Failure<'_>>>::new();
    for failure in failures {
        by_kind.entry(failure.path.kind).or_default().push(failure);
    }

    let counts: Vec<_> =
        by_kind.iter().map(|(kind, all)| format!("{} {kind:?}", all.len())).collect();
    let mut text = counts.join(", ");
    for Failure { path, error } in by_kind.values().flat_map(|all| all.iter().take(EXAMPLES_MAX)) {
        text += &format!("\n{:?}: {} at {}: {error}", path.kind, path.label, path.target);
    }
    text
}

pub(super) fn required(lab: &Lab, credentials: &Credentials) -> Vec<Path> {
    let mut list = List { lab, credentials, paths: Vec::new() };
    for island in lab.islands() {
        for (position, &from) in island.hosts.iter().enumerate() {
            for &to in &island.hosts {
                list.add_between(from, to);
            }

            let next = island.hosts[(position + 1) % island.hosts.len()];
            list.add_dns(from, next);
            if island.has_masters {
                list.add_api_and_ingress(from, next);
            }
            if lab.hosts[from].place == Place::Rented {
                list.add_through_master(from, &island);
            }
        }
    }
    list.paths
}

/// The element for a turn, of a list with one for each family.
pub(super) fn in_turn(addresses: &[IpAddr], turn: usize) -> IpAddr {
    addresses[turn % addresses.len()]
}

struct List<'a> {
    lab: &'a Lab,
    credentials: &'a Credentials,
    paths: Vec<Path>,
}

impl List<'_> {
    fn add_between(&mut self, from: usize, to: usize) {
        let Pods { web, host } = self.lab.hosts[from].pods();
        let server = self.lab.hosts[to].pods();
        let turn = from + to;

        if from != to {
            for address in &server.web.addresses {
                self.add_http(Kind::Pod, web, &server.web, *address);
            }
            self.add_http(
                Kind::HostNetwork,
                host,
                &server.host,
                in_turn(&server.host.addresses, turn),
            );
        }
        self.add_http(
            Kind::HostNetwork,
            web,
            &server.host,
            in_turn(&server.host.addresses, turn + 1),
        );
        self.add_http(Kind::HostNetwork, host, &server.web, in_turn(&server.web.addresses, turn));

        let services = &self.lab.services;
        self.add_http(Kind::Service, web, &server.web, in_turn(&services[&server.web.app], turn));
        self.add_http(Kind::Service, web, &server.host, in_turn(&services[&server.host.app], turn));
        self.add_http(
            Kind::Service,
            host,
            &server.web,
            in_turn(&services[&server.web.app], turn + 1),
        );
    }

    fn add_http(&mut self, kind: Kind, client: &Pod, server: &Pod, address: IpAddr) {
        self.paths.push(Path {
            kind,
            label: format!("{} to {}", client.app, server.app),
            client: client.network.clone(),
            target: SocketAddr::new(address, HTTP_PORT),
            request: http_request(server, true),
        });
    }

    fn add_dns(&mut self, from: usize, to: usize) {
        let client = &self.lab.hosts[from].pods().web;
        let service = &self.lab.hosts[to].pods().web.app;
        self.paths.push(Path {
            kind: Kind::Dns,
            label: format!("{} resolves {service}", client.app),
            client: client.network.clone(),
            target: SocketAddr::new(self.lab.services["kube-dns"][0], 53),
            request: Request::Dns {
                name: format!("{service}.default.svc.cluster.local"),
                address: in_turn(&self.lab.services[service], from),
            },
        });
    }

    fn add_api_and_ingress(&mut self, from: usize, to: usize) {
        let lab = self.lab;
        let host = &lab.hosts[from];
        let client = &host.pods().web;
        let master_count = lab.hosts.iter().filter(|host| host.place == Place::Rented).count();
        self.paths.push(Path {
            kind: Kind::Api,
            label: format!("{} to the API", client.app),
            client: client.network.clone(),
            target: SocketAddr::new(lab.services["kubernetes"][0], 443),
            request: self.api_request("/version".to_owned(), master_count * 3 - 2),
        });

        // A request to a node's own address stays at its site until the node forwards it.
        let own = lab.network.own_addresses(from);
        let server = lab.hosts[to].pods();
        let label = format!("{} through {}", client.app, host.name());
        self.add_ingress(&label, client.network.clone(), in_turn(&own, to), &server.web, true);
        if host.place != Place::Rented {
            let label = format!("a laptop through {}", host.name());
            let laptop = lab.network.neighbour(from);
            self.add_ingress(&label, laptop, in_turn(&own, to + 1), &host.pods().host, true);
        }
    }

    /// A visitor on the internet calls each pod at home, and the master reads the logs there.
    fn add_through_master(&mut self, master: usize, island: &Island) {
        let lab = self.lab;
        let name = lab.hosts[master].name();
        let public = lab.network.public_addresses(master);
        let visitor = Namespace(lab.network.internet.path());
        let label = format!("a visitor through {name}");

        for &index in island.hosts.iter().filter(|index| lab.hosts[**index].place != Place::Rented)
        {
            let Pods { web, host } = lab.hosts[index].pods();
            self.add_ingress(&label, visitor.clone(), in_turn(&public, index), web, false);
            self.add_ingress(&label, visitor.clone(), in_turn(&public, index + 1), host, false);

            let log = format!("/api/v1/namespaces/default/pods/{}/log", web.name);
            self.paths.push(Path {
                kind: Kind::Logs,
                label: format!("{name} reads the log of {}", web.app),
                client: lab.hosts[master].machine.network(),
                target: (Ipv4Addr::LOCALHOST, 6443).into(),
                request: self.api_request(log, 1),
            });
        }
    }

    fn add_ingress(
        &mut self,
        label: &str,
        client: Namespace,
        address: IpAddr,
        server: &Pod,
        has_payload: bool,
    ) {
        self.paths.push(Path {
            kind: Kind::Ingress,
            label: format!("{label} to {}", server.app),
            client,
            target: SocketAddr::new(address, 80),
            request: http_request(server, has_payload),
        });
    }

    fn api_request(&self, path: String, repeats: usize) -> Request {
        Request::Api { path, repeats, credentials: self.credentials.clone() }
    }
}

fn http_request(server: &Pod, has_payload: bool) -> Request {
    let host = format!("{}.test", server.app);
    Request::Http { host, host_name: server.host_name.clone(), has_payload }
}
