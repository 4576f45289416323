//! The change from the `ip` table of release 0.2.0 to the `inet` table.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use api::IpFamily::V4;
use api::ip::octets;
use linux::nftables::{Address, Batch, ChainType, FAMILY_INET, FAMILY_IPV4, Hook, dump, priority};

use super::traffic::{Node, Pod, TABLE, VIP, fetch, in_namespace, pod_address};
use crate::rules::{KEY, rule};

/// Leads the cluster IP to port 9090 of a pod, by an `ip` table alone.
fn write_old_table() {
    crate::teardown(TABLE).expect("the table is removed");
    let to_pod = rule()
        .address(Address::Destination, VIP)
        .load_constant(&octets(pod_address(V4, 5)), KEY)
        .load_constant(&9090_u16.to_be_bytes(), KEY + 1);

    let mut batch = Batch::new(FAMILY_IPV4, TABLE);
    batch.reset_table();
    batch.add_base_chain("output", ChainType::Nat, Hook::Output, priority::DESTINATION_NAT);
    batch.add_rule("output", to_pod.dnat(V4, KEY));
    batch.commit().expect("the kernel takes the table");
}

#[test]
fn a_connection_outlives_the_ip_table() {
    if !::tests::root("a_connection_outlives_the_ip_table") {
        return;
    }
    in_namespace(|| {
        let mut node = Node::start();
        let pod = Pod::start(5);
        node.set(80, &[&pod]);
        write_old_table();
        let listener = pod.run(|| TcpListener::bind("0.0.0.0:9090")).expect("a port");
        let mut client = TcpStream::connect((VIP, 80)).expect("the old table translates");
        let (mut server, _) = listener.accept().expect("a connection");

        node.writer.replace(&node.plan.everything()).commit().expect("the table is replaced");
        let tables = dump::tables().expect("a list");
        assert_eq!(Vec::from_iter(tables.iter().map(|table| table.family)), [FAMILY_INET]);
        assert_eq!(fetch((VIP, 80).into()).as_deref(), Ok("10.244.0.5"));

        client.write_all(b"?").expect("sent");
        server.set_read_timeout(Some(Duration::from_secs(5))).expect("a time-out");
        server.read_exact(&mut [0]).expect("the connection is still translated");

        write_old_table();
        crate::teardown(TABLE).expect("the old table is removed too");
        assert!(dump::tables().expect("a list").is_empty());
    });
}
