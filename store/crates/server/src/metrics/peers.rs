//! The network between members, by peer. A member without peers shows none of it, as in etcd.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use store_engine::histogram::Histogram;

use super::page::{Kind, Page, SECONDS_PER_NANO};
use crate::rpc::{Member, PeerStats, SnapshotStats};

pub(super) fn render(page: &mut Page, member: &Member) {
    let others = member.others();
    let peers: Vec<_> =
        others.iter().map(|peer| (format!("{:x}", peer.id), member.peers.stats(peer))).collect();
    let receives =
        peers.iter().any(|(_, stats)| stats.snapshots_received.in_flight.load(Relaxed) > 0);
    let name = "etcd_server_snapshot_apply_in_progress_total";
    page.gauge(name, "1 while a snapshot is received and installed.", u8::from(receives));
    if peers.is_empty() {
        return;
    }
    let me = format!("{:x}", member.ids.member.0);
    let mut by = ByPeer { page, peers, local: Some(&me), label: "Remote" };
    by.numbers("active_peers", Kind::Gauge, "1 if the peer is reachable.", |stats| {
        stats.active.load(Relaxed).into()
    });
    by.numbers(
        "disconnected_peers_total",
        Kind::Counter,
        "Times the connection to the peer was lost.",
        |stats| stats.disconnects.load(Relaxed),
    );

    (by.local, by.label) = (None, "To");
    by.numbers("peer_sent_bytes_total", Kind::Counter, "Bytes sent to the peer.", |stats| {
        stats.sent_bytes.load(Relaxed)
    });
    by.numbers("peer_sent_failures_total", Kind::Counter, "Failed calls to the peer.", |stats| {
        stats.sent_failures.load(Relaxed)
    });
    by.times(
        "peer_round_trip_time_seconds",
        "Round-trip time of each probe of the peer.",
        |stats| &stats.round_trips,
    );
    by.snapshots("send", |stats| &stats.snapshots_sent);

    by.label = "From";
    by.numbers(
        "peer_received_bytes_total",
        Kind::Counter,
        "Bytes received from the peer.",
        |stats| stats.received_bytes.load(Relaxed),
    );
    by.snapshots("receive", |stats| &stats.snapshots_received);
}

/// Writes families of `etcd_network_*` with a sample for each peer.
struct ByPeer<'a> {
    page: &'a mut Page,
    peers: Vec<(String, Arc<PeerStats>)>,
    local: Option<&'a str>,
    label: &'static str,
}

impl ByPeer<'_> {
    fn numbers(&mut self, name: &str, kind: Kind, help: &str, of: impl Fn(&PeerStats) -> u64) {
        let name = format!("etcd_network_{name}");
        self.page.family(&name, kind, help);
        for (id, stats) in &self.peers {
            let mut labels = Vec::from_iter(self.local.map(|me| ("Local", me)));
            labels.push((self.label, id));
            self.page.sample(&name, &labels, of(stats));
        }
    }

    fn times(&mut self, name: &str, help: &str, of: impl Fn(&PeerStats) -> &Histogram) {
        let name = format!("etcd_network_{name}");
        self.page.family(&name, Kind::Histogram, help);
        for (id, stats) in &self.peers {
            self.page.distribution(&name, &[(self.label, id)], of(stats), SECONDS_PER_NANO);
        }
    }

    fn snapshots(&mut self, verb: &str, of: fn(&PeerStats) -> &SnapshotStats) {
        let name = |what| format!("snapshot_{verb}_{what}");
        self.numbers(&name("success"), Kind::Counter, "Snapshots installed.", |stats| {
            of(stats).durations.count()
        });
        self.numbers(
            &name("failures"),
            Kind::Counter,
            "Snapshot transfers that failed.",
            |stats| of(stats).failures.load(Relaxed),
        );
        self.numbers(&name("inflights_total"), Kind::Gauge, "Snapshots under way.", |stats| {
            of(stats).in_flight.load(Relaxed)
        });
        self.times(&name("total_duration_seconds"), "Time of each snapshot transfer.", |stats| {
            &of(stats).durations
        });
    }
}
