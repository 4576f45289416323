//! Keys with leases: refreshed for a while, then revoked or left to end.

use std::time::Duration;

use rand::RngExt as _;

use crate::jepsen::client::Client;
use crate::jepsen::history::{Outcome, Request};

const PREFIX: &str = "lease/";
/// How often a lease is refreshed.
const REFRESH: Duration = Duration::from_millis(600);

pub(super) async fn run(mut client: Client) {
    while client.turn().await {
        let ttl = client.random.random_range(2..5);
        let Outcome::Lease { id, .. } = client.call(Request::Grant { ttl }).await else { continue };
        // With the simulation's tiny limits, the end of a lease with many keys is a large delete.
        let keys = if client.random.random_bool(0.3) { 4..20 } else { 1..4 };
        for _ in 0..client.random.random_range(keys) {
            let name = client.unique();
            client.put(&format!("{PREFIX}{name}"), name, id).await;
        }
        for _ in 0..client.random.random_range(0..6) {
            if !client.pause(REFRESH).await {
                return;
            }
            client.call(Request::KeepAlive { lease: id }).await;
        }
        if client.random.random_bool(0.2) {
            client.call(Request::Revoke { lease: id }).await;
        }
    }
}
