//! One node, one machine: keeps a clone's components from the API.
//!
//! The holders of a node's key meet in an annotation of its Lease, so they find each other through
//! any master, of any release, and behind NAT. [`plan`] has the rules. The machine that was the node
//! last goes on at once; another one first gives that machine time to answer. An older copy of
//! the disk ([`DiskGuard`]) neither claims nor answers, so it cannot displace the newest.

mod plan;

use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use self::plan::{Action, Claimant, Machine, Record};
use crate::components::changes;
use crate::components::stages::Stages;
use crate::disk_guard::DiskGuard;
use api::kinds::LEASE;
use api::lifecycle::Subresource;
use api::user::Actor;
use api::{Ips, Key, Object, Status};
use base::backoff::{Backoff, jitter};
use component_client::Client;
use controller_runtime::view::Lease;
use controller_runtime::{Backend, Cache, Context};
use flags::config::Config;
use host::watch::moved_from;
use join::{Duplicate, Role};

const ANNOTATION: &str = "orchestrator.local/holder";
/// The time that a holder has to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The same after the masters were out of reach: the holder may not have found them again yet.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two looks at the Lease. After failures it doubles up to the second.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// This process's claim to be the node. It outlasts a restart of the components.
pub(super) struct Claim {
    lease: Key,
    claimant: Claimant,
    /// The claimant's id, for the disk's guard.
    id: watch::Sender<String>,
    node_ip: watch::Receiver<Ips>,
    disk: DiskGuard,
    is_held: watch::Sender<bool>,
}

impl Claim {
    /// The claim for a run of the components. It goes on with that in `slot`, if there is one.
    pub(super) fn at<'a>(
        slot: &'a mut Option<Self>,
        config: &Config,
        node_ip: watch::Receiver<Ips>,
    ) -> &'a mut Self {
        let (claimant, is_held) = match slot.take() {
            Some(last) => (last.claimant, last.is_held),
            None => {
                let address = node_ip.borrow().primary();
                (new_claimant(disk(&config.data_dir), address), watch::Sender::new(false))
            }
        };
        let claim = slot.insert(Self {
            lease: Key::namespaced(api::NODE_LEASE_NAMESPACE, &config.node_name),
            id: watch::Sender::new(claimant.id.clone()),
            claimant,
            disk: DiskGuard::new(config, node_ip.clone()),
            node_ip,
            is_held,
        });
        claim.follow_address();
        claim
    }

    /// Begins anew if the node has moved: a clone may have got the memory too. Returns whether it has.
    fn follow_address(&mut self) -> bool {
        let address = self.node_ip.borrow().primary();
        if address == self.claimant.machine.address {
            return false;
        }
        self.is_held.send_replace(false);
        self.claimant = new_claimant(self.claimant.machine.disk.clone(), address);
        self.id.send_replace(self.claimant.id.clone());
        true
    }

    /// The client for the components: it works only while this process is the node.
    pub(super) fn guard(&self, client: &Client) -> Client {
        client.gated(self.is_held.subscribe())
    }

    /// Advances the disk's generation while this process is the node. `context` is the components'.
    pub(super) fn start_disk_guard(&self, stages: &Stages, context: &Context) {
        let id = self.id.subscribe();
        let is_holder = move |lease: &Object| {
            lease
                .annotation(ANNOTATION)
                .and_then(parse)
                .is_some_and(|record| record.id == *id.borrow())
        };
        self.disk.clone().start(stages, context.backend(), Box::new(is_holder));
    }

    /// Makes the claim through `client`, and answers those of others. Returns if it is refused.
    pub(super) async fn keep(&mut self, client: &Client, context: &Context) -> Duplicate {
        let backend = Backend::api(client.clone());
        let leases: Cache<Lease> = context.caches.named(&self.lease);
        let changed = changes(&leases);
        let mut backoff = Backoff::new(PAUSE, PAUSE_MAX);
        let mut patience = ANSWER_TIMEOUT;
        let mut asked: Option<Instant> = None;
        loop {
            if self.follow_address() {
                asked = None;
            }
            let has_waited = asked.is_some_and(|asked| asked.elapsed() >= patience);
            let Ok(lease) = backend.find(&LEASE, &self.lease).await else {
                patience = RECONNECT_TIMEOUT;
                asked = None;
                backoff.wait().await;
                continue;
            };
            let outcome = self.answer(&backend, lease, has_waited).await;
            // Also after a failure: a webhook that rejects the write may be waiting for this node.
            asked.get_or_insert_with(Instant::now);
            match outcome {
                Ok(Some(refusal)) => return refusal,
                Ok(None) => backoff.reset(),
                Err(error) => {
                    logging::warn!(%error, "cannot claim the node's lease");
                    backoff.wait().await;
                    continue;
                }
            }
            sleep(jitter(PAUSE)).await;
            while leases.get(&self.lease).is_none_or(|lease| self.is_in(&lease)) && self.is_held() {
                tokio::select! {
                    () = changed.notified() => {}
                    () = moved_from(self.claimant.machine.address, &mut self.node_ip) => break,
                }
            }
        }
    }

    /// Writes this process's record, or returns why it is refused.
    async fn answer(
        &mut self,
        backend: &Backend,
        lease: Option<Object>,
        has_waited: bool,
    ) -> Result<Option<Duplicate>, Status> {
        // No kubelet runs without one for long. This machine's will make it.
        let Some(lease) = lease else {
            self.is_held.send_replace(true);
            return Ok(None);
        };
        let mut holder = None;
        let mut newer_disk = None;
        let edit = |lease: &mut Object| {
            newer_disk = self.disk.newer_in(lease)?;
            if newer_disk.is_some() {
                self.is_held.send_replace(false);
                return Ok(());
            }

            let stored = lease.annotation(ANNOTATION).and_then(parse);
            let revision = lease.resource_version().unwrap_or_default();
            match self.claimant.step(stored, revision, has_waited) {
                Action::Write(own) => lease.set_annotation(ANNOTATION, &json!(own).to_string()),
                Action::GiveUp(address) => holder = Some(address),
            }
            self.is_held.send_replace(holder.is_none() && self.claimant.since.is_some());
            Ok(())
        };
        // The API knows the user by its certificate.
        let actor = Actor::default();
        let written = backend.modify_seen(&actor, &LEASE, lease, Subresource::Main, edit).await;

        match (newer_disk, holder) {
            (Some(newer), _) => Ok(Some(self.disk.refuse(backend, &newer).await)),
            (None, Some(holder)) => Ok(Some(Duplicate::of(Role::Node, &self.lease.name, holder))),
            (None, None) => written.map(|_| None),
        }
    }

    fn is_held(&self) -> bool {
        *self.is_held.borrow()
    }

    fn is_in(&self, lease: &Lease) -> bool {
        let record = lease.meta.annotations.get(ANNOTATION).and_then(|text| parse(text));
        record.is_some_and(|record| record.id == self.claimant.id)
    }
}

fn new_claimant(disk: String, address: IpAddr) -> Claimant {
    let machine = Machine { disk, address, mac: mac(address) };
    Claimant { id: uuid::Uuid::new_v4().to_string(), machine, since: None }
}

fn parse(annotation: &str) -> Option<Record> {
    serde_json::from_str(annotation).ok()
}

/// A cloned VM has another UUID, and a copied directory another inode.
fn disk(data_dir: &Path) -> String {
    let firmware = std::fs::read_to_string("/sys/class/dmi/id/product_uuid").unwrap_or_default();
    let folder = std::fs::metadata(data_dir).ok();
    let inode = folder.as_ref().map_or(0, |folder| folder.ino());
    let born = folder.and_then(|folder| folder.created().ok()?.duration_since(UNIX_EPOCH).ok());
    format!("{}/{inode}/{}", firmware.trim(), born.unwrap_or_default().as_millis())
}

fn mac(address: IpAddr) -> Option<String> {
    let link = host::addresses::own_addresses().find(|own| own.ip == address)?.link;
    let of_link = nix::ifaddrs::getifaddrs().ok()?.filter(|entry| entry.interface_name == link);
    let mut macs = of_link.filter_map(|entry| entry.address?.as_link_addr().copied());
    macs.find(|mac| mac.addr() != Some([0; 6])).map(|mac| mac.to_string())
}
