//! Members reach each other where that is not easy.

use std::io::{ErrorKind, Write as _};
use std::net::TcpStream;

use tests::process::eventually;

use super::{Members, READY};

#[test]
fn a_member_is_reached_at_its_second_url() {
    let Some(mut cluster) = Members::new() else { return };
    cluster.peers = [0, 1, 2, 3].map(|nth| format!("unix://open:{nth}"));
    let all = [0, 1, 2].map(|nth| format!("m{nth}=unix://closed:{nth},m{nth}=unix://open:{nth}"));
    for nth in 0..3 {
        let own = format!("--initial-advertise-peer-urls=unix://closed:{nth},unix://open:{nth}");
        cluster.start(nth, &format!("{own} --initial-cluster={}", all.join(",")));
    }
    // Each has written its name to the log by then.
    cluster.wait_ready();
}

/// Method: in a cluster of two, only a link that the second member opens can carry the repair.
#[test]
fn a_wrong_peer_url_can_be_undone_even_after_a_restart() {
    for (scheme, flags) in [("http:", ""), ("https:", "--peer-auto-tls")] {
        let Some(mut cluster) = Members::new() else { return };
        cluster.peers = cluster.peers.clone().map(|url| url.replace("http:", scheme));
        cluster.listed = 2;
        for url in [3, 1] {
            cluster.start(0, flags);
            cluster.start(1, flags);
            cluster.wait_ready();
            let (id, url) = (cluster.id(1), cluster.peers[url].clone());
            let update = format!("member update {id} --peer-urls={url}");
            eventually("the member that cannot be called has handed over", || {
                cluster.etcdctl(0, &update).output().ok()?.status.success().then_some(())
            });
            cluster.ctl(0, &format!("put url {url}"));
            assert_eq!(cluster.get(1, "url"), url);
            cluster.running = Default::default();
        }
    }
}

#[test]
fn clients_cannot_take_the_connections_of_peers() {
    let Some(mut cluster) = Members::new() else { return };
    let mut limited = cluster.command("prlimit".into(), "--nofile=200");
    limited.arg(&cluster.program).args(cluster.flags(0, "").split_whitespace());
    cluster.spawn(0, &mut limited);
    cluster.start(1, "");
    cluster.wait_ready();
    let connect = |_| {
        let mut client = TcpStream::connect(&cluster.clients[0]).expect("the backlog has room");
        client.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("sent");
        client.set_nonblocking(true).expect("a socket");
        client
    };
    let clients: Vec<_> = (0..120).map(connect).collect();

    // The third member has a quorum only with the first.
    cluster.stop(1);
    cluster.start(2, "").wait_for(READY, 0);
    let last = clients.last().expect("some").peek(&mut [0]).map_err(|error| error.kind());
    assert_eq!(last, Err(ErrorKind::WouldBlock), "clients have used up their connections");
}
