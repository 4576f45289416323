//! The DNS server's metrics, under the names that CoreDNS has in a cluster of kubeadm.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hickory_resolver::proto::op::{Message, ResponseCode};
use hickory_resolver::proto::rr::RecordType;

use super::forward::{Servers, UpstreamResponse};
use metrics::{Collect, CounterVec, HistogramVec, Page, exponential_buckets};

const SERVER: &str = "dns://:53";
const ZONE: &str = ".";
const IPV4: &str = "1";
const IPV6: &str = "2";
const SUCCESS: &str = "success";
const DENIAL: &str = "denial";
const SIZES: [f64; 14] = [
    0.0, 100.0, 200.0, 300.0, 400.0, 511.0, 1023.0, 2047.0, 4095.0, 8291.0, 16e3, 32e3, 48e3, 64e3,
];
/// The types of questions that have series of their own.
const TYPES: [&str; 18] = [
    "A", "AAAA", "ANY", "AXFR", "CNAME", "DNSKEY", "DS", "HTTPS", "IXFR", "MX", "NS", "NSEC",
    "NSEC3", "PTR", "RRSIG", "SOA", "SRV", "TXT",
];

/// A query that is being answered.
#[derive(Debug, Clone, Copy)]
pub(super) struct Received {
    /// `udp` or `tcp`.
    protocol: &'static str,
    family: &'static str,
    bytes: usize,
    at: Instant,
}

impl Received {
    pub(super) fn now(protocol: &'static str, client: IpAddr, bytes: usize) -> Self {
        let family = if client.is_ipv4() { IPV4 } else { IPV6 };
        Self { protocol, family, bytes, at: Instant::now() }
    }
}

pub(super) struct Instruments {
    requests: CounterVec<5>,
    dnssec_requests: CounterVec<2>,
    responses: CounterVec<3>,
    seconds: HistogramVec<2>,
    request_bytes: HistogramVec<3>,
    response_bytes: HistogramVec<3>,
    cache_hits: CounterVec<3>,
    cache_misses: CounterVec<2>,
    upstream_seconds: HistogramVec<2>,
    /// The forwarder's servers, whose caches are counted at each scrape.
    pub(super) servers: Arc<Servers>,
}

impl Default for Instruments {
    fn default() -> Self {
        let seconds = || exponential_buckets(0.00025, 2.0, 16);
        let this = Self {
            requests: CounterVec::new(["server", "zone", "family", "proto", "type"]),
            dnssec_requests: CounterVec::new(["server", "zone"]),
            responses: CounterVec::new(["server", "zone", "rcode"]),
            seconds: HistogramVec::new(["server", "zone"], seconds()),
            request_bytes: HistogramVec::new(["server", "zone", "proto"], SIZES),
            response_bytes: HistogramVec::new(["server", "zone", "proto"], SIZES),
            cache_hits: CounterVec::new(["server", "zones", "type"]),
            cache_misses: CounterVec::new(["server", "zones"]),
            upstream_seconds: HistogramVec::new(["proxy_name", "rcode"], seconds()),
            servers: Arc::default(),
        };
        this.dnssec_requests.with([SERVER, ZONE]);
        this.cache_misses.with([SERVER, ZONE]);
        for kind in [SUCCESS, DENIAL] {
            this.cache_hits.with([SERVER, ZONE, kind]);
        }
        this
    }
}

impl Instruments {
    /// A query is answered by `response`, which repeats its question, in so many bytes.
    pub(super) fn answered(&self, query: Received, response: &Message, bytes: usize) {
        let kind = response.queries.first().map_or("other", |query| type_name(query.query_type()));
        self.requests.with([SERVER, ZONE, query.family, query.protocol, kind]).inc();
        if response.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok) {
            self.dnssec_requests.with([SERVER, ZONE]).inc();
        }
        self.responses.with([SERVER, ZONE, code_name(response.metadata.response_code)]).inc();
        self.seconds.with([SERVER, ZONE]).observe(query.at.elapsed().as_secs_f64());
        self.request_bytes.with([SERVER, ZONE, query.protocol]).observe(query.bytes as f64);
        self.response_bytes.with([SERVER, ZONE, query.protocol]).observe(bytes as f64);
    }

    /// A cache had this response.
    pub(super) fn cached(&self, response: &UpstreamResponse) {
        self.cache_hits.with([SERVER, ZONE, cache_type(response)]).inc();
    }

    /// No cache had this response, and an upstream server took so long for it.
    pub(super) fn forwarded(&self, response: &UpstreamResponse, took: Duration) {
        self.cache_misses.with([SERVER, ZONE]).inc();
        let labels = ["forward", code_name(response.code)];
        self.upstream_seconds.with(labels).observe(took.as_secs_f64());
    }
}

impl Collect for Instruments {
    fn collect(&self, page: &mut Page) {
        let version = [("version", concat!("orchestrator-", env!("CARGO_PKG_VERSION")))];
        page.sample("coredns_build_info", &version, 1.0);
        page.include("coredns_dns_requests_total", self.requests.clone());
        page.include("coredns_dns_do_requests_total", self.dnssec_requests.clone());
        page.include("coredns_dns_responses_total", self.responses.clone());
        page.include("coredns_dns_request_duration_seconds", self.seconds.clone());
        page.include("coredns_dns_request_size_bytes", self.request_bytes.clone());
        page.include("coredns_dns_response_size_bytes", self.response_bytes.clone());
        page.include("coredns_cache_hits_total", self.cache_hits.clone());
        page.include("coredns_cache_misses_total", self.cache_misses.clone());
        page.include("coredns_proxy_request_duration_seconds", self.upstream_seconds.clone());
        for kind in [SUCCESS, DENIAL] {
            let count = self.servers.count_cached(|response| cache_type(response) == kind);
            let labels = [("server", SERVER), ("zones", ZONE), ("type", kind)];
            page.sample("coredns_cache_entries", &labels, count as f64);
        }
    }
}

fn cache_type(response: &UpstreamResponse) -> &'static str {
    if response.answers.is_empty() { DENIAL } else { SUCCESS }
}

fn type_name(kind: RecordType) -> &'static str {
    Some(kind.into()).filter(|name| TYPES.contains(name)).unwrap_or("other")
}

fn code_name(code: ResponseCode) -> &'static str {
    match code {
        ResponseCode::NoError => "NOERROR",
        ResponseCode::FormErr => "FORMERR",
        ResponseCode::ServFail => "SERVFAIL",
        ResponseCode::NXDomain => "NXDOMAIN",
        ResponseCode::NotImp => "NOTIMP",
        ResponseCode::Refused => "REFUSED",
        ResponseCode::BADVERS => "BADVERS",
        _ => "other",
    }
}
