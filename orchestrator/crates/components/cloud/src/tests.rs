//! Which load balancers follow the change of a node, and at what cost.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::service::ServiceController;
use super::{Local, Provider as _};
use api::Key;
use controller_runtime::exposure::{ADDRESSES_MAX, FINALIZER, batch_period};
use controller_runtime::view::{Node, Service};
use controller_runtime::{Cache, WorkQueue, visits};

struct World {
    services: Cache<Service>,
    nodes: Cache<Node>,
    provider: Arc<Local>,
    controller: ServiceController,
    work: WorkQueue<Key>,
}

impl World {
    /// Each Service has its number as its port, and all nodes hold all ports.
    async fn new(node_count: u32, service_count: u32) -> Self {
        let (services, nodes, provider) = (Cache::default(), Cache::default(), Arc::new(local()));
        let (controller, work) = ServiceController::new(
            services.clone(),
            nodes.clone(),
            Cache::default(),
            provider.clone(),
        );
        (0..node_count).for_each(|nth| nodes.put(node(nth, 0, true, service_count, None)));
        for port in 0..service_count {
            let service = json!({
                "metadata": {"namespace": "ns", "name": port.to_string(), "finalizers": [FINALIZER]},
                "spec": {"type": "LoadBalancer", "ports": [{"protocol": "TCP", "port": port}]},
            });
            services.put(serde_json::from_value(service).expect("a Service"));
        }
        let this = Self { services, nodes, provider, controller, work };
        this.settle().await;
        this
    }

    /// Publishes the addresses of the queued Services, and returns the number of visits.
    async fn settle(&self) -> usize {
        tokio::time::sleep(batch_period(&self.nodes) + Duration::from_millis(1)).await;
        let before = visits::total();
        while let Some(key) = self.work.pop() {
            let mut service = Service::clone(&self.services.get(&key).expect("it stays"));
            let new = status(&self.provider, &service, &self.controller.nodes(&service)).await;
            if new != service.status.load_balancer {
                service.status.load_balancer = new;
                self.services.put(service);
            }
        }
        visits::total() - before
    }
}

fn local() -> Local {
    Local::new("master", [192, 0, 2, 1].into(), 1)
}

async fn status(provider: &Local, service: &Service, nodes: &[Arc<Node>]) -> Value {
    let addresses = provider.ensure_load_balancer(service, nodes).await.expect("addresses");
    json!({"ingress": Value::from_iter(addresses.iter().map(|ip| json!({"ip": ip})))})
}

fn node(nth: u32, network: u8, is_ready: bool, ports: u32, refused: Option<u32>) -> Node {
    let held = (0..ports).filter(|port| Some(*port) != refused).map(|port| format!("TCP/{port}"));
    let refused = Value::from_iter(refused.map(|port| (format!("TCP/{port}"), "in use")));
    let reserved = json!({"loadBalancers": Vec::from_iter(held), "refused": refused});
    let annotations = json!({"orchestrator.local/reserved-ports": reserved.to_string()});
    let address = format!("10.{network}.{}.{}", nth / 256, nth % 256);
    serde_json::from_value(json!({
        "metadata": {"name": format!("{nth:04}"), "annotations": annotations},
        "status": {
            "addresses": [{"type": "InternalIP", "address": address}],
            "conditions": [{"type": "Ready", "status": if is_ready { "True" } else { "False" }}],
        },
    }))
    .expect("a Node")
}

#[tokio::test]
async fn the_change_of_a_node_visits_as_much_at_ten_times_the_size() {
    let mut costs = Vec::new();
    for (nodes, services) in [(120, 3), (1200, 30)] {
        let world = World::new(nodes, services).await;
        world.nodes.put(node(nodes, 0, true, services, None));
        world.nodes.put(node(110, 0, false, services, None));
        world.nodes.delete(&Key::cluster("0111"));
        assert_eq!(world.settle().await, 0, "no status has these nodes");
        world.nodes.put(node(5, 0, true, services, Some(1)));
        costs.push(world.settle().await);
    }
    assert!(costs[0] > ADDRESSES_MAX && costs[0] == costs[1], "{costs:?}");
}

#[tokio::test]
async fn the_addresses_are_those_that_all_nodes_give() {
    let (world, mut rng) = (World::new(125, 3).await, StdRng::seed_from_u64(1));
    for step in 0..150 {
        let (nth, network) = (rng.random_range(0..130), rng.random_range(0..2));
        let refused = rng.random_bool(0.3).then(|| rng.random_range(0..3));
        let node = node(nth, network, rng.random_bool(0.9), 3, refused);
        match rng.random_bool(0.1) {
            true => world.nodes.delete(&node.meta.key()),
            false => world.nodes.put(node),
        }
        world.settle().await;
        for service in world.services.list() {
            let scanned = status(&local(), &service, &world.nodes.list()).await;
            assert_eq!(service.status.load_balancer, scanned, "step {step}");
        }
    }
}
