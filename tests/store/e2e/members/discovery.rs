//! Members that are not told of each other.

use std::net::{Ipv4Addr, UdpSocket};

use hickory_resolver::proto::op::Message;
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType, rdata::SRV};
use nix::sched::{CloneFlags, unshare};
use tests::server::{Program, Server};

use super::*;

fn assert_one_cluster(cluster: &Members) {
    cluster.ctl(0, "put key found");
    assert_eq!(cluster.get(2, "key"), "found");
    assert_eq!(cluster.ctl(1, "member list").matches(" started").count(), 3);
}

#[test]
fn members_meet_at_a_discovery_service() {
    let Some(mut cluster) = Members::new() else { return };
    cluster.listed = 0;
    let service =
        Server::start(Program::Ours, &cluster.dir.path().join("service"), &["--bcrypt-cost=4"]);
    let endpoint = &service.endpoint;
    for line in ["put /_etcd/registry/t/_config/size 3", "user add root:pw", "auth enable"] {
        run(&mut cluster
            .command(tools::required("etcdctl-3.7"), &format!("--endpoints={endpoint} {line}")));
    }
    let flags =
        format!("--discovery-endpoints={endpoint} --discovery-user=root --discovery-password=pw");
    cluster.is_refused(0, &flags, "both --discovery-token and --discovery-endpoints");
    cluster.is_refused(0, &format!("{flags} --discovery-token=u"), "size key not found");
    let flags = format!("{flags} --discovery-token=t");
    cluster.start_three(&flags);
    cluster.is_refused(3, &flags, "cluster is full");
    drop(service);
    cluster.stop(2);
    cluster.start(2, &flags).wait_for(READY, 0);
    assert_one_cluster(&cluster);
}

/// Knows three members at ports 2380 to 2382 of loopback. Ends at a datagram that is no question.
fn name_server(socket: &UdpSocket) -> Option<()> {
    let mut buffer = [0; 1500];
    loop {
        let (length, from) = socket.recv_from(&mut buffer).ok()?;
        let asked = Message::from_vec(&buffer[..length]).ok()?;
        let (name, kind) = (asked.queries[0].name(), asked.queries[0].query_type());
        let member = |port| {
            let host = Name::from_ascii(format!("h{port}.store.test.")).expect("a name");
            RData::SRV(SRV::new(0, 0, port, host))
        };
        let found = match (kind, name.to_ascii().as_str()) {
            (RecordType::SRV, "_etcd-server-blue._tcp.store.test.") => {
                (2380..2383).map(member).collect()
            }
            (RecordType::A, _) => vec![RData::A(Ipv4Addr::LOCALHOST.into())],
            _ => Vec::new(),
        };
        let mut answer = Message::response(asked.metadata.id, asked.metadata.op_code);
        answer.metadata.authoritative = true;
        answer.answers =
            found.into_iter().map(|it| Record::from_rdata(name.clone(), 5, it)).collect();
        answer.queries = asked.queries;
        socket.send_to(&answer.to_vec().ok()?, from).ok()?;
    }
}

/// Method: a thread with a network and a `resolv.conf` of its own, which its children inherit.
#[test]
fn members_are_found_in_srv_records() {
    if !tests::root("members_are_found_in_srv_records") {
        return;
    }
    let Some(mut cluster) = Members::new() else { return };
    let isolated = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).expect("root may");
        std::fs::write(cluster.dir.path().join("resolv.conf"), "nameserver 127.0.0.1\n")
            .expect("room");
        run(&mut cluster.command("ip".into(), "link set lo up"));
        run(&mut cluster.command("mount".into(), "--make-rprivate /"));
        run(&mut cluster.command("mount".into(), "--bind resolv.conf /etc/resolv.conf"));
        let socket = UdpSocket::bind("127.0.0.1:53").expect("a network of its own");
        let twin = socket.try_clone().expect("a descriptor");
        let server = std::thread::spawn(move || name_server(&socket));

        cluster.listed = 0;
        cluster.peers = [0, 1, 2, 3].map(|nth| format!("http://127.0.0.1:238{nth}"));
        let flags = "--discovery-srv=store.test --discovery-srv-name=blue";
        cluster.is_refused(3, flags, "cannot find local etcd member \"m3\" in SRV records");
        cluster.start_three(flags);
        assert_one_cluster(&cluster);
        assert!(cluster.ctl(0, "member list").contains("m1, http://h2381.store.test:2381"));
        twin.send_to(&[], "127.0.0.1:53").expect("it listens");
        server.join().expect("it ends");
    });
    isolated.join().expect("the test passes");
}
