//! Allocation of cluster-wide unique values: Service addresses and node ports.
//!
//! Each value in use (a claim) is a key of its own. The transaction that writes the object acquires
//! the key only if it is free, and releases it when the object no longer has the value. So two
//! objects can never hold one address, however many writers and servers there are, and no repair
//! loop is needed.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::{Registry, codec, key};
use api::claim::{AllocationRequest, Claim, Pool};
use api::{Kind, Object, Status};
use store_client::{Range, Txn};

/// How many random values each read tries before all allocated values are listed. Even in a range
/// that is 98 % full, that list is read for one allocation in a thousand.
const RANDOM_TRIES: [usize; 6] = [1, 7, 32, 100, 100, 100];

/// The claims that a write must acquire and release.
#[derive(Debug)]
pub(super) struct Plan {
    /// The fields whose values the server chooses.
    choices: Vec<AllocationRequest>,
    /// The new cluster IPs that the client has named.
    named_addresses: Vec<IpAddr>,
    /// The keys of the object's claims before and after the write.
    before: BTreeSet<String>,
    after: BTreeSet<String>,
}

/// The keys of an object's claims.
pub(super) fn held(kind: &Kind, object: &Object) -> BTreeSet<String> {
    let claims = kind.allocation().allocated(object);
    let addresses = kind.allocation().cluster_ips(object);
    claims.iter().map(key::claim).chain(addresses.into_iter().map(key::service_ip)).collect()
}

impl Plan {
    pub(super) fn new(kind: &Kind, before: Option<&Object>, after: &Object) -> Self {
        let before = before.map(|before| held(kind, before)).unwrap_or_default();
        let mut named_addresses = kind.allocation().cluster_ips(after);
        named_addresses.retain(|address| !before.contains(&key::service_ip(*address)));

        let choices = kind.allocation().to_allocate(after);
        Self { choices, named_addresses, before, after: BTreeSet::new() }
    }

    /// Keys that must be free.
    pub(super) fn acquired(&self) -> impl Iterator<Item = String> {
        self.after.difference(&self.before).cloned()
    }

    /// Keys that become free.
    pub(super) fn released(&self) -> impl Iterator<Item = String> {
        self.before.difference(&self.after).cloned()
    }
}

impl Registry {
    /// Gives an object its IP families, or refuses those that the cluster lacks.
    pub(super) fn assign_families(
        &self,
        kind: &Kind,
        before: Option<&Object>,
        after: &mut Object,
    ) -> Result<(), Status> {
        let cluster = self.service_cidr().families();
        kind.allocation().assign_families(before, after, cluster).into_result(kind, after.name())
    }

    /// Allocates the values that the client left open, and checks those that it named. If a value
    /// is taken before the write commits, this runs again.
    pub(super) async fn allocate(
        &self,
        kind: &Kind,
        plan: &mut Plan,
        object: &mut Object,
    ) -> Result<(), Status> {
        for address in &plan.named_addresses {
            self.check_named_address(object, *address).await?;
        }

        for choice in &plan.choices {
            object.remove(&choice.field);
        }
        for choice in &plan.choices {
            match &choice.pool {
                Pool::ServiceAddresses => self.allocate_address(object, choice).await?,
                Pool::NodePorts(protocol) => {
                    let port =
                        self.free_port(protocol, &kind.allocation().allocated(object)).await?;
                    object.set(&choice.field, port);
                }
            }
        }
        kind.allocation().finish_allocation(object);
        plan.after = held(kind, object);
        if plan.after.is_subset(&plan.before) {
            return Ok(());
        }

        // Cluster IPs were checked above. One that is taken since then only causes a retry.
        let checked = kind.allocation().cluster_ips(object);
        for claim in kind.allocation().allocated(object) {
            let path = key::claim(&claim);
            let is_checked =
                matches!(claim, Claim::ServiceAddress(ip) if checked.contains(&ip.into()));
            if !is_checked && !plan.before.contains(&path) && self.is_taken(path).await? {
                let cause = kind.allocation().already_allocated(object, &claim);
                return Err(Status::invalid(kind, object.name(), vec![cause]));
            }
        }
        Ok(())
    }

    /// Whether an object holds the claim that has this key.
    pub(super) async fn is_taken(&self, path: String) -> Result<bool, Status> {
        let owner = self.store().get(path).await.map_err(|error| codec::store_error(&error))?;
        Ok(owner.is_some())
    }

    /// A free node port. One number may serve TCP and UDP, but only if the user names it for both,
    /// so numbers that the object holds for another protocol are skipped.
    async fn free_port(&self, protocol: &str, held: &[Claim]) -> Result<u16, Status> {
        let (first, last) = self.config().node_ports;
        let is_held = |port| {
            held.iter().any(|claim| matches!(claim, Claim::NodePort(_, own) if *own == port))
        };
        let path = |n: u64| {
            let port = u16::try_from(n).ok().filter(|port| !is_held(*port))?;
            Some(key::claim(&Claim::NodePort(protocol.to_owned(), port)))
        };

        let mut ports = u64::from(first)..=u64::from(last);
        let mut chosen = self.free_at_random(ports.clone(), path).await?;
        if chosen.is_none() {
            let taken = self.taken_keys(key::node_ports()).await?;
            chosen = ports.find(|n| path(*n).is_some_and(|path| !taken.contains(path.as_bytes())));
        }
        chosen
            .and_then(|n| u16::try_from(n).ok())
            .ok_or_else(|| Status::internal("failed to allocate a nodePort: range is full"))
    }

    /// A number whose key is free, if [`RANDOM_TRIES`] find one.
    pub(super) async fn free_at_random(
        &self,
        numbers: RangeInclusive<u64>,
        path: impl Fn(u64) -> Option<String>,
    ) -> Result<Option<u64>, Status> {
        if numbers.is_empty() {
            return Ok(None);
        }
        for count in RANDOM_TRIES {
            let tries = (0..count).map(|_| rand::random_range(numbers.clone()));
            let (tries, paths): (Vec<_>, Vec<_>) =
                tries.filter_map(|n| Some((n, path(n)?))).unzip();
            let txn = paths.into_iter().fold(Txn::new(), |txn, path| txn.read(&Range::key(path)));
            let found = self.store().txn(txn).await.map_err(|error| codec::store_error(&error))?;
            if let Some(nth) = found.reads.iter().position(Vec::is_empty) {
                return Ok(Some(tries[nth]));
            }
        }
        Ok(None)
    }

    /// The keys of all claims below a prefix.
    pub(super) async fn taken_keys(&self, prefix: &str) -> Result<BTreeSet<Bytes>, Status> {
        let range = Range { keys_only: true, ..Range::prefix(prefix.to_owned()) };
        let all = self.store().range(&range).await.map_err(|error| codec::store_error(&error))?;
        Ok(all.entries.into_iter().map(|entry| entry.key).collect())
    }
}
