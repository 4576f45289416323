//! The provider for a machine outside any cloud. A load balancer is the Service's ports at the
//! node's own address, where the Service proxy takes the packets. Routes are kernel routes.
//!
//! Each port is reserved with a socket that is never read. So a Service cannot take a port from a
//! program or another cluster, nor lose its port to them.

use std::collections::BTreeMap;
use std::future::ready;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Call, Instance, Provider};
use api::{Cidr, Key};
use client::view::{Node, Service};
use pod_network::Route;

const NAME: &str = "orchestrator";

/// By protocol and number: the Service, and its socket.
type Ports = BTreeMap<(String, i64), (Key, Option<OwnedFd>)>;

/// The [`Provider`] that uses this machine's own address and routing table.
pub struct Local {
    node: String,
    address: IpAddr,
    /// The route metric that identifies this cluster's routes.
    metric: u32,
    ports: Mutex<Ports>,
}

impl Local {
    /// The provider of this machine, which is `node` at `address`.
    pub fn new(node: &str, address: IpAddr, metric: u32) -> Self {
        Self { node: node.to_owned(), address, metric, ports: Mutex::default() }
    }

    fn ports(&self) -> MutexGuard<'_, Ports> {
        self.ports.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn release(&self, service: &Key) {
        self.ports().retain(|_, (owner, _)| owner != service);
    }

    fn reserve(&self, service: &Service, nodes: &[Arc<Node>]) -> io::Result<()> {
        let unavailable = |why: String| Err(io::Error::new(ErrorKind::AddrNotAvailable, why));
        if nodes.iter().all(|node| node.meta.name != self.node) {
            return unavailable(format!("node {} is excluded from load balancers", self.node));
        }
        let requested = &service.spec.load_balancer_ip;
        if !requested.is_empty() && requested.parse() != Ok(self.address) {
            return unavailable(format!("loadBalancerIP can only be {}", self.address));
        }
        let (key, mut ports) = (service.meta.key(), self.ports());
        let wanted = service.spec.ports.iter().map(|port| (port.protocol.clone(), port.port));
        let wanted: Vec<_> = wanted.collect();
        ports.retain(|port, (owner, _)| *owner != key || wanted.contains(port));
        for port in wanted {
            let socket = match ports.get(&port) {
                Some((owner, _)) if *owner == key => continue,
                Some((owner, _)) => Err(format!("Service {owner} has it")),
                None => self.bind(&port.0, port.1).map_err(|error| error.to_string()),
            };
            let socket = socket.map_err(|why| {
                let why = format!("{} port {} of {}: {why}", port.0, port.1, self.address);
                io::Error::new(ErrorKind::AddrInUse, why)
            })?;
            ports.insert(port, (key.clone(), socket));
        }
        Ok(())
    }

    fn bind(&self, protocol: &str, port: i64) -> io::Result<Option<OwnedFd>> {
        let address = (self.address, u16::try_from(port).map_err(io::Error::other)?);
        Ok(match protocol {
            "TCP" => Some(TcpListener::bind(address)?.into()),
            "UDP" => Some(UdpSocket::bind(address)?.into()),
            // An SCTP socket would load that module into the kernel.
            _ => None,
        })
    }

    /// Whether this provider added the route. The cluster's other routes reject, or use loopback.
    fn is_node_route(&self, route: &Route) -> bool {
        route.metric == self.metric && route.link.as_ref().is_some_and(|link| link != "lo")
    }
}

impl Provider for Local {
    fn instance<'a>(&'a self, node: &'a Node) -> Call<'a, Option<Instance>> {
        let instance = (node.meta.name == self.node).then(|| Instance {
            provider_id: format!("{NAME}://{}", self.node),
            labels: vec![("node.kubernetes.io/instance-type", NAME.to_owned())],
        });
        Box::pin(ready(Ok(instance)))
    }

    fn ensure_load_balancer<'a>(
        &'a self,
        service: &'a Service,
        nodes: &'a [Arc<Node>],
    ) -> Call<'a, Vec<IpAddr>> {
        Box::pin(async {
            self.reserve(service, nodes).inspect_err(|_| self.release(&service.meta.key()))?;
            Ok(vec![self.address])
        })
    }

    fn delete_load_balancer<'a>(&'a self, service: &'a Key) -> Call<'a, ()> {
        self.release(service);
        Box::pin(ready(Ok(())))
    }

    fn routes(&self) -> Call<'_, Vec<Cidr>> {
        Box::pin(async {
            let all = pod_network::list_routes().await.map_err(io::Error::other)?;
            Ok(all
                .iter()
                .filter(|route| self.is_node_route(route))
                .map(|route| route.range)
                .collect())
        })
    }

    fn ensure_route<'a>(&'a self, node: &'a str, pods: Cidr, via: Ipv4Addr) -> Call<'a, bool> {
        Box::pin(async move {
            if node == self.node || via == self.address {
                return Ok(false);
            }
            pod_network::route_via(pods, via, self.metric).await.map_err(io::Error::other)?;
            Ok(true)
        })
    }

    fn delete_route(&self, pods: Cidr) -> Call<'_, ()> {
        Box::pin(async move {
            let removed = pod_network::remove_routes(|route| {
                self.is_node_route(route) && route.range == pods
            });
            removed.await.map_err(io::Error::other)
        })
    }
}
