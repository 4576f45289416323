//! Which nodes have room for the volumes of a request, and in which order they are tried. Pure.

use std::collections::BTreeMap;

use api::volume_requests::Status;
use base::size::binary;

/// What a node's disk can take.
#[derive(Debug, Clone, Default)]
pub(crate) struct Offer {
    pub(crate) node: String,
    /// Its free bytes above the eviction threshold, with its trash. `None` if it has not told.
    pub(crate) free: Option<u64>,
    /// The bytes that the attempts of other requests will still write there.
    pub(crate) incoming: u64,
    /// The bytes of this request's last attempt that are already there.
    pub(crate) held: u64,
}

impl Offer {
    fn room(&self) -> u64 {
        let free = self.free.unwrap_or(u64::MAX);
        free.saturating_add(self.held).saturating_sub(self.incoming)
    }

    pub(crate) fn fits(&self, needed: u64) -> bool {
        self.room() >= needed
    }
}

/// The nodes with room for `needed` bytes, in groups of equal preference, the best first. `home` is
/// the volumes' present node, and `status` that of the last attempt.
pub(crate) fn rank(offers: &[Offer], needed: u64, home: &str, status: &Status) -> Vec<Vec<String>> {
    let mut groups = BTreeMap::<_, Vec<String>>::new();
    for offer in offers.iter().filter(|offer| offer.fits(needed)) {
        let was_full = status.full_nodes.contains(&offer.node);
        let drawbacks =
            [was_full, offer.node != status.node, offer.node != home, offer.free.is_none()];
        groups.entry(drawbacks).or_default().push(offer.node.clone());
    }
    groups.into_values().collect()
}

/// Says how much room is needed, if any node lacks it. It names the one that lacks the least.
pub(crate) fn shortage(offers: &[Offer], needed: u64) -> Option<String> {
    let best = offers.iter().filter(|offer| !offer.fits(needed)).max_by_key(|it| it.room())?;
    Some(format!(
        "it needs {} of disk space, and node {} has only {} to spare",
        binary(needed),
        best.node,
        binary(best.room())
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(node: &str, free: Option<u64>, incoming: u64, held: u64) -> Offer {
        Offer { node: node.into(), free, incoming, held }
    }

    #[test]
    fn nodes_with_room_are_ranked_and_the_others_are_explained() {
        let offers = [
            offer("small", Some(99), 0, 0),
            offer("promised", Some(150), 60, 0),
            offer("older", None, 0, 0),
            offer("filled", Some(500), 0, 0),
            offer("exact", Some(100), 0, 0),
            offer("large", Some(900), 800, 0),
            offer("home", Some(100), 0, 0),
            offer("begun", Some(30), 0, 70),
        ];
        let full_nodes = vec!["filled".into()];
        let status = Status { node: "begun".into(), full_nodes, ..Status::default() };

        let ranked = rank(&offers, 100, "home", &status);
        let ranked: Vec<_> = ranked.iter().map(|group| group.join(" ")).collect();
        assert_eq!(ranked, ["begun", "home", "exact large", "older", "filled"]);
        assert!(shortage(&offers, 100).is_some_and(|why| why.contains("node small has only")));
        assert_eq!(shortage(&offers, 90), None);
    }
}
