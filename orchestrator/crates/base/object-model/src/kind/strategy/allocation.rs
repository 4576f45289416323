//! The cluster IPs and node ports of a kind's objects.

use std::net::IpAddr;

use crate::claim::{AllocationRequest, Claim};
use crate::ip::{IpFamily, PerFamily};
use crate::object::Object;
use crate::status::Cause;
use crate::validate::error::Causes;

/// The values that an object holds exclusively in the cluster. The registry allocates and releases
/// them in the transaction that writes the object: see [`crate::claim`].
pub trait Allocation {
    /// Completes the IP families of an object before it is validated, and returns the errors for
    /// those that the cluster lacks. `before` is the stored object of an update.
    #[doc(hidden)]
    fn assign_families(
        &self,
        _before: Option<&Object>,
        _after: &mut Object,
        _cluster: PerFamily<IpFamily>,
    ) -> Causes {
        Causes::default()
    }

    /// The object's addresses in the Service ranges, of both families.
    #[doc(hidden)]
    fn cluster_ips(&self, _object: &Object) -> Vec<IpAddr> {
        Vec::new()
    }

    /// The cluster IPs and node ports that the object holds.
    fn allocated(&self, _object: &Object) -> Vec<Claim> {
        Vec::new()
    }

    /// The fields for which the server must allocate a value.
    fn to_allocate(&self, _object: &Object) -> Vec<AllocationRequest> {
        Vec::new()
    }

    /// Sets the fields that are derived from the allocated values.
    fn finish_allocation(&self, _object: &mut Object) {}

    /// The field error for a value that another object holds.
    fn already_allocated(&self, _object: &Object, claim: &Claim) -> Cause {
        unreachable!("{claim:?} is of a kind that claims nothing")
    }
}
