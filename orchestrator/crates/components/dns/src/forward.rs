//! Forwards queries for names outside the cluster, with a bounded cache for each server.
//!
//! Servers are asked in order, as resolv.conf(5) says: the first may know names that the others do
//! not. The next is asked when one fails or is silent. A server that was silent is still asked
//! first, but for a while it is given little time.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_resolver::Resolver;
use hickory_resolver::config::{NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts};
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, Record, RecordType};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::cache::{Cache, Question};
use super::dialer::Dialer;
use super::instruments::Instruments;

/// The most forwarded queries in flight; further queries get SERVFAIL.
const IN_FLIGHT: usize = 1000;
/// The timeout of one attempt; clients give up after five seconds.
const TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPTS: usize = 1;
/// The timeout for a server that was silent, and for how long it applies.
const SHORT_TIMEOUT: Duration = Duration::from_millis(200);
const SUSPECT_FOR: Duration = Duration::from_secs(30);
/// With more servers than this in use, their caches are dropped and begun anew.
const SERVERS_MAX: usize = 64;
/// How often the node's resolver configuration is reread: a laptop changes networks.
const RECHECK: Duration = Duration::from_secs(1);

/// The response of an upstream resolver.
#[derive(Debug, Clone, Default)]
pub(super) struct UpstreamResponse {
    pub(super) code: ResponseCode,
    pub(super) answers: Vec<Record>,
    /// The SOA record of a negative response, which lets the client cache it.
    pub(super) authority: Option<Record>,
}

impl UpstreamResponse {
    fn failed() -> Self {
        Self { code: ResponseCode::ServFail, ..Self::default() }
    }
}

/// Forwards queries to the node's resolvers, or to the servers of their domain.
pub(super) struct Forwarder {
    /// Returns the current addresses of the node's resolvers.
    read_resolvers: Box<dyn Fn() -> Vec<SocketAddr> + Send + Sync>,
    /// What that last returned, and when.
    resolvers: Mutex<Option<(Vec<SocketAddr>, Instant)>>,
    servers: Arc<Servers>,
    in_flight: Arc<Semaphore>,
    pub(super) instruments: Arc<Instruments>,
}

/// The upstream servers that are in use.
#[derive(Default)]
pub(super) struct Servers(Mutex<BTreeMap<SocketAddr, Arc<Server>>>);

impl Servers {
    /// How many responses in their caches are `wanted`.
    pub(super) fn count_cached(&self, wanted: impl Fn(&UpstreamResponse) -> bool) -> usize {
        let (servers, now) = (self.0.lock().clone(), Instant::now());
        let count = |server: &Arc<Server>| {
            server.cache.lock().responses(now).filter(|response| wanted(response)).count()
        };
        servers.values().map(count).sum()
    }
}

/// One upstream server.
struct Server {
    resolver: Resolver<Dialer>,
    cache: Mutex<Cache>,
    /// When it last let the full timeout pass, unless it has answered since.
    silent: Mutex<Option<Instant>>,
}

impl Forwarder {
    /// `resolvers` is called periodically. It must not return this server, or queries would loop.
    pub(super) fn new(
        resolvers: impl Fn() -> Vec<SocketAddr> + Send + Sync + 'static,
        instruments: Arc<Instruments>,
    ) -> Self {
        Self {
            read_resolvers: Box::new(resolvers),
            resolvers: Mutex::default(),
            servers: Arc::clone(&instruments.servers),
            in_flight: Arc::new(Semaphore::new(IN_FLIGHT)),
            instruments,
        }
    }

    /// A permit for one more forwarded query; `None` if too many are in flight.
    pub(super) fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.in_flight).try_acquire_owned().ok()
    }

    /// Resolves a name at `servers`, by default the node's resolvers.
    pub(super) async fn lookup(
        &self,
        name: &Name,
        kind: RecordType,
        servers: Option<&[SocketAddr]>,
    ) -> UpstreamResponse {
        let servers = servers.map_or_else(|| self.resolvers(), <[_]>::to_vec);
        let mut name = name.clone();
        let mut response = UpstreamResponse::failed();
        name.set_fqdn(true);
        let question = (name, kind);
        for (nth, address) in servers.iter().enumerate() {
            let Some(server) = self.server(*address) else { continue };
            response = self.ask(&server, &question, nth + 1 == servers.len()).await;
            if matches!(response.code, ResponseCode::NoError | ResponseCode::NXDomain) {
                break;
            }
        }
        response
    }

    /// Asks a server's cache, and then the server.
    async fn ask(&self, server: &Server, question: &Question, is_last: bool) -> UpstreamResponse {
        let began = Instant::now();
        if let Some(response) = server.cache.lock().get(question, began) {
            self.instruments.cached(&response);
            return response;
        }
        let mut response = server.lookup(&question.0, question.1, is_last).await;
        self.instruments.forwarded(&response, began.elapsed());
        server.cache.lock().put(question.clone(), &mut response, Instant::now());
        response
    }

    /// The node's resolvers as they are now.
    fn resolvers(&self) -> Vec<SocketAddr> {
        let mut last = self.resolvers.lock();
        if let Some((resolvers, _)) = last.as_ref().filter(|(_, at)| at.elapsed() < RECHECK) {
            return resolvers.clone();
        }
        let now = (self.read_resolvers)();
        if last.as_ref().is_none_or(|(before, _)| *before != now) {
            // On another network, cached answers may be wrong.
            self.servers.0.lock().clear();
            if now.is_empty() {
                logging::warn!("this node has no resolvers: only names of the cluster are known");
            }
        }
        *last = Some((now.clone(), Instant::now()));
        now
    }

    fn server(&self, address: SocketAddr) -> Option<Arc<Server>> {
        let mut servers = self.servers.0.lock();
        if let Some(server) = servers.get(&address) {
            return Some(Arc::clone(server));
        }
        if servers.len() >= SERVERS_MAX {
            servers.clear();
        }
        let resolver = build(address)?;
        let server =
            Arc::new(Server { resolver, cache: Mutex::default(), silent: Mutex::default() });
        servers.insert(address, Arc::clone(&server));
        Some(server)
    }
}

impl Server {
    /// The last server of a list gets all the time that the client has.
    async fn lookup(&self, name: &Name, kind: RecordType, is_last: bool) -> UpstreamResponse {
        let is_suspect = self.silent.lock().is_some_and(|at| at.elapsed() < SUSPECT_FOR);
        let patience = match (is_last, is_suspect) {
            (true, _) => 2 * TIMEOUT,
            (false, true) => SHORT_TIMEOUT,
            (false, false) => TIMEOUT,
        };
        let outcome =
            tokio::time::timeout(patience, self.resolver.lookup(name.clone(), kind)).await;
        let response = match outcome.unwrap_or(Err(NetError::Timeout)) {
            Ok(found) => UpstreamResponse {
                answers: found.answers().to_vec(),
                ..UpstreamResponse::default()
            },
            Err(NetError::Dns(DnsError::NoRecordsFound(none))) => UpstreamResponse {
                code: none.response_code,
                answers: Vec::new(),
                authority: none.soa.map(|mut soa| {
                    soa.ttl = none.negative_ttl.unwrap_or(0);
                    soa.into_record_of_rdata()
                }),
            },
            Err(NetError::Dns(DnsError::ResponseCode(code))) => {
                UpstreamResponse { code, ..UpstreamResponse::default() }
            }
            Err(error) => {
                logging::debug!(%error, "a name server does not answer");
                if !is_suspect {
                    *self.silent.lock() = Some(Instant::now());
                }
                return UpstreamResponse::failed();
            }
        };
        *self.silent.lock() = None;
        response
    }
}

/// A resolver for one server, which repeats by TCP what was truncated.
fn build(address: SocketAddr) -> Option<Resolver<Dialer>> {
    let mut server = NameServerConfig::udp_and_tcp(address.ip());
    server.connections.iter_mut().for_each(|connection| connection.port = address.port());
    let config = ResolverConfig::from_name_servers(vec![server]);
    let mut options = ResolverOpts::default();
    options.timeout = TIMEOUT;
    options.attempts = ATTEMPTS;
    // Its cache tells neither its hits nor its size, so we have our own.
    options.cache_size = 0;
    options.max_active_requests = IN_FLIGHT;
    options.preserve_intermediates = true;
    // The node's `/etc/hosts` does not apply to pods.
    options.use_hosts_file = ResolveHosts::Never;
    let built =
        Resolver::builder_with_config(config, Dialer::new(address)).with_options(options).build();
    built.inspect_err(|error| logging::warn!(%address, %error, "cannot ask a name server")).ok()
}
