//! Which master has the cluster's current keys. One that is off or was removed may have old ones,
//! and an added machine may hold another cluster.

use crate::machine::Machine;
use pki::machine::Fingerprint;

/// The key of a machine's CA.
pub(crate) fn pin(machine: &Machine) -> Option<Fingerprint> {
    join::authority(&machine.data_dir()).ok().flatten()
}

/// Of the masters whose CA is or was `first`, the one that has rotated last, if any has.
pub(crate) fn latest<'a>(machines: &'a [Machine], first: &Fingerprint) -> Option<&'a Machine> {
    let rotated = machines.iter().filter_map(|machine| {
        let dir = machine.data_dir().join("pki");
        let written = dir.join("generation").metadata().ok()?.modified().ok()?;
        let is_ours = pki::rotation::is_former_pin(&dir, first) || pin(machine)? == *first;
        is_ours.then(|| ((pki::rotation::generation(&dir), written), machine))
    });
    rotated.max_by_key(|(order, _)| *order).map(|(_, machine)| machine)
}
