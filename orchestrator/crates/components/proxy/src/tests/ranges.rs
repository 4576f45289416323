//! Source ranges and added Service ranges against real packets, in both families.

use std::io::ErrorKind;
use std::net::SocketAddr;

use api::{IpFamily, IpRange};

use super::traffic::{Node, Pod, fetch, in_each_family, outside_address, pod_address};
use crate::plan::Service;
use crate::routes;

#[test]
fn source_ranges_admit_only_their_clients() {
    if !::tests::root("source_ranges_admit_only_their_clients") {
        return;
    }
    in_each_family(|family| {
        let mut node = Node::start();
        let [admitted, excluded, server] = [5, 6, 7].map(Pod::start);
        let range = IpRange::around(pod_address(family, 5), family.bits() - 1).expect("a range");
        let service = Service { sources: Some([range].into()), ..Service::default() };
        node.set_service(80, &[&server], service);

        let balancer = |family: IpFamily| SocketAddr::from((outside_address(family, 9), 80));
        assert_eq!(admitted.fetch(balancer(family)).as_deref(), Ok("10.244.0.7"));
        assert!(excluded.times_out(balancer(family)));
        assert!(admitted.times_out(balancer(family.other())), "no range has that family");
    });
}

#[test]
fn an_added_range_is_routed_until_it_is_removed() {
    if !::tests::root("an_added_range_is_routed_until_it_is_removed") {
        return;
    }
    in_each_family(|family| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime");
        let mut node = Node::start();
        let pod = Pod::start(5);
        let [used, unused] = [1, 2].map(|last| SocketAddr::new(outside_address(family, last), 80));
        node.set_service(80, &[&pod], Service { addresses: vec![used.ip()], ..Service::default() });

        let range = IpRange::around(used.ip(), family.bits() - 2).expect("a range");
        runtime.block_on(routes::update(&[range], &[], 7)).expect("the route is added");
        node.socket.commit(&node.writer.set_added_ranges([range].into())).expect("it is written");
        assert_eq!(fetch(used).as_deref(), Ok("10.244.0.5"));
        assert_eq!(fetch(unused), Err(ErrorKind::ConnectionRefused));
        assert_eq!(pod.fetch(unused), Err(ErrorKind::ConnectionRefused));

        runtime.block_on(routes::update(&[], &[range, range], 7)).expect("twice is no error");
        assert_eq!(fetch(unused), Err(ErrorKind::NetworkUnreachable));
    });
}
