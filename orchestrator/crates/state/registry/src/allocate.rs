//! Allocation of cluster-wide unique values: Service addresses and node ports.
//!
//! Each value in use (a claim) is a key of its own. The transaction that writes the object acquires
//! the key only if it is free, and releases it when the object no longer has the value. So two
//! objects can never hold one address, however many writers and servers there are, and no repair
//! loop is needed.

use std::collections::BTreeSet;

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
    /// The object's claims before and after the write.
    before: BTreeSet<Claim>,
    after: BTreeSet<Claim>,
}

/// The keys of an object's claims.
pub(super) fn held(kind: &Kind, object: &Object) -> Vec<String> {
    kind.allocation().allocated(object).iter().map(key::claim).collect()
}

impl Plan {
    pub(super) fn new(kind: &Kind, before: Option<&Object>, after: &Object) -> Self {
        let held = before.map(|before| kind.allocation().allocated(before));
        Self {
            choices: kind.allocation().to_allocate(after),
            before: held.into_iter().flatten().collect(),
            after: BTreeSet::new(),
        }
    }

    /// Keys that must be free.
    pub(super) fn acquired(&self) -> impl Iterator<Item = String> {
        self.after.difference(&self.before).map(key::claim)
    }

    /// Keys that become free.
    pub(super) fn released(&self) -> impl Iterator<Item = String> {
        self.before.difference(&self.after).map(key::claim)
    }
}

impl Registry {
    /// Allocates the values that the client left open, and checks those that it named. If a value
    /// is taken before the write commits, this runs again.
    pub(super) async fn allocate(
        &self,
        kind: &Kind,
        plan: &mut Plan,
        object: &mut Object,
    ) -> Result<(), Status> {
        for choice in &plan.choices {
            object.remove(&choice.field);
        }
        for choice in &plan.choices {
            match &choice.pool {
                Pool::ServiceAddresses => {
                    let address = self.free_address().await?;
                    object.set(&choice.field, address.to_string());
                }
                Pool::NodePorts(protocol) => {
                    let port =
                        self.free_port(protocol, &kind.allocation().allocated(object)).await?;
                    object.set(&choice.field, port);
                }
            }
        }
        kind.allocation().finish_allocation(object);
        plan.after = kind.allocation().allocated(object).into_iter().collect();
        for claim in plan.after.difference(&plan.before) {
            let owner = self.store().get(key::claim(claim)).await;
            if owner.map_err(|error| codec::store_error(&error))?.is_some() {
                let cause = kind.allocation().already_allocated(object, claim);
                return Err(Status::invalid(kind, object.name(), vec![cause]));
            }
        }
        Ok(())
    }

    async fn free_address(&self) -> Result<std::net::Ipv4Addr, Status> {
        let range = self.config().service_cidr;
        // Neither the address of the network nor its broadcast address.
        let first = 1;
        let last = range.size().saturating_sub(2);
        let path = |n: u64| Some(key::claim(&Claim::ServiceAddress(range.nth(n)?)));
        // The first addresses go last: they are for Services that name theirs, such as cluster DNS.
        let named = if range.size() > 16 { (range.size() / 16).clamp(16, 256) } else { 0 };
        let mut chosen = self.free(first + named, last, key::service_ips(), path).await?;
        if chosen.is_none() {
            chosen = self.free(first, named, key::service_ips(), path).await?;
        }
        chosen
            .and_then(|n| range.nth(n))
            .ok_or_else(|| Status::internal("failed to allocate a serviceIP: range is full"))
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
        let chosen = self.free(first.into(), last.into(), key::node_ports(), path).await?;
        chosen
            .and_then(|n| u16::try_from(n).ok())
            .ok_or_else(|| Status::internal("failed to allocate a nodePort: range is full"))
    }

    /// A number whose key is free: random tries first, then a scan.
    async fn free(
        &self,
        first: u64,
        last: u64,
        prefix: &str,
        path: impl Fn(u64) -> Option<String>,
    ) -> Result<Option<u64>, Status> {
        if first > last {
            return Ok(None);
        }
        for count in RANDOM_TRIES {
            let tries = (0..count).map(|_| rand::random_range(first..=last));
            let (tries, paths): (Vec<_>, Vec<_>) =
                tries.filter_map(|n| Some((n, path(n)?))).unzip();
            let txn = paths.into_iter().fold(Txn::new(), |txn, path| txn.read(&Range::key(path)));
            let found = self.store().txn(txn).await.map_err(|error| codec::store_error(&error))?;
            if let Some(nth) = found.reads.iter().position(Vec::is_empty) {
                return Ok(Some(tries[nth]));
            }
        }
        let range = Range { keys_only: true, ..Range::prefix(prefix.to_owned()) };
        let all = self.store().range(&range).await.map_err(|error| codec::store_error(&error))?;
        let taken: BTreeSet<&[u8]> = all.entries.iter().map(|entry| &entry.key[..]).collect();
        Ok((first..=last).find(|n| path(*n).is_some_and(|path| !taken.contains(path.as_bytes()))))
    }
}
