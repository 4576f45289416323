//! The cluster IPs and node ports of a kind's objects.

use crate::claim::{AllocationRequest, Claim};
use crate::object::Object;
use crate::status::Cause;

/// The values that an object holds exclusively in the cluster. The registry allocates and releases
/// them in the transaction that writes the object: see [`crate::claim`].
pub trait Allocation {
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
