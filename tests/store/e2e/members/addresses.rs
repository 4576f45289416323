//! Members whose URL, address or name changes.

use std::net::TcpListener;

use nix::sched::{CloneFlags, unshare};
use tests::authority::Authority;

use super::*;

impl Members {
    /// Changes a member's peer URL. Of its flags only the listener follows.
    fn relocate(&mut self, nth: usize, url: &str, extra: &str) {
        let (id, other) = (self.id(nth), (nth + 1) % 3);
        self.stop(nth);
        self.ctl(other, &format!("member update {id} --peer-urls={url}"));
        self.start(nth, &format!("--listen-peer-urls={url} {extra}")).wait_for(READY, 0);
    }

    /// Waits until a member's own calls to another succeed.
    fn wait_connected(&self, from: usize, to: usize) {
        let id = self.id(to);
        eventually("a probe has succeeded", || {
            let page = http::get(&self.clients[from], "/metrics").1;
            let mut counts = page.lines().filter(|line| line.contains("trip_time_seconds_count"));
            counts.any(|line| line.contains(&id) && !line.ends_with(" 0")).then_some(())
        });
    }
}

#[test]
fn a_member_moves_to_https_and_back() {
    let files = "--peer-cert-file=peer.pem --peer-key-file=peer.key --peer-trusted-ca-file=ca.pem";
    for tls in [files, "--peer-auto-tls"] {
        let Some(mut cluster) = Members::new() else { return };
        let dir = cluster.dir.path();
        Authority::new(&dir.join("ca.pem")).sign(&dir.join("peer"), |_| {});
        cluster.start_three(tls);
        let plain = cluster.peers[0].clone();
        for url in [plain.replace("http", "https"), plain] {
            cluster.relocate(0, &url, tls);
            cluster.wait_connected(1, 0);
        }
    }
}

/// Goal: flags that still name the old URL do no harm, to a member that missed the change or to a
/// repair.
#[test]
fn a_member_gets_a_new_url_and_name_while_another_is_down() {
    let Some(mut cluster) = Members::new() else { return };
    let (old, new) = (cluster.peers[0].clone(), cluster.peers[3].clone());
    cluster.start(0, &format!("--listen-peer-urls={old},{new}"));
    cluster.start(1, "");
    cluster.start(2, "");
    cluster.wait_ready();
    cluster.stop(2);
    cluster.ctl(0, &format!("member update {} --peer-urls={new}", cluster.id(0)));
    cluster.running = Default::default();

    let moved = format!("--name=renamed --listen-peer-urls={new}");
    cluster.start(0, &moved);
    cluster.start(2, "");
    cluster.wait_ready();
    assert!(cluster.ctl(2, "member list").contains(&format!("renamed, {new}")));

    cluster.start(1, "").wait_for(READY, 0);
    cluster.stop(0);
    cluster.offline("repair --from-peers --data-dir m0");
    cluster.is_refused(0, &moved, &format!("the cluster knows renamed at {new}"));
    cluster.start(0, &format!("{moved} --initial-advertise-peer-urls={new}")).wait_for(READY, 0);
    assert_eq!(cluster.ctl(0, "member list").lines().count(), 3);
}

/// Method: a thread with a network and an `/etc/hosts` of its own. The name of `m2` leads to `m1`,
/// and then to a socket that never responds and to `m2`.
#[test]
fn a_name_is_followed_to_its_new_address() {
    if !tests::root("a_name_is_followed_to_its_new_address") {
        return;
    }
    let Some(mut cluster) = Members::new() else { return };
    let isolated = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).expect("root may");
        let hosts = cluster.dir.path().join("hosts");
        std::fs::write(&hosts, "127.0.0.3 m2.test\n").expect("room");
        run(&mut cluster.command("ip".into(), "link set lo up"));
        run(&mut cluster.command("mount".into(), "--make-rprivate /"));
        run(&mut cluster.command("mount".into(), "--bind hosts /etc/hosts"));
        let _silent = TcpListener::bind("127.0.0.1:2380").expect("a network of its own");

        let names = ["127.0.0.2", "127.0.0.3", "m2.test", "unused"];
        cluster.peers = names.map(|host| format!("http://{host}:2380"));
        cluster.start(1, "");
        cluster.start(0, "").wait_for("to field mismatch", 0);
        std::fs::write(&hosts, "127.0.0.1 m2.test\n127.0.0.4 m2.test\n").expect("room");
        cluster.start(2, "--listen-peer-urls=http://127.0.0.4:2380").wait_for(READY, 0);
        cluster.wait_connected(0, 2);
        cluster.wait_connected(1, 2);
    });
    isolated.join().expect("the test passes");
}
