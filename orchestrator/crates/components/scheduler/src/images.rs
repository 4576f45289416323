//! Image locality: favours the nodes that have a pod's images. *Pure.*
//!
//! An image counts by its size, times the share of the nodes that have it. So the only node with
//! an image does not attract all of its pods.

use std::collections::BTreeMap;

use super::fingerprint::{Fingerprint, FingerprintMap, fingerprint};
use controller_runtime::view::{Node, Pod};
use object_model::image_name::resolution;

/// Fewer bytes than this score nothing.
const BYTES_MIN: i64 = 23 << 20;
/// So many bytes for each container get the full score.
const BYTES_MAX: i64 = 1000 << 20;

/// The images of all nodes.
#[derive(Debug, Clone, Default)]
pub(super) struct Images {
    /// The size of each image, by its full name, by slot.
    of_node: Vec<FingerprintMap<i64>>,
    /// How many nodes have each.
    spread: BTreeMap<Fingerprint, i64>,
}

impl Images {
    /// Replaces the images of a slot; `None` if its node is gone.
    pub(super) fn set(&mut self, slot: usize, node: Option<&Node>) {
        let mut sizes = FingerprintMap::default();
        for image in node.iter().flat_map(|node| &node.status.images) {
            let size = image.size_bytes.clamp(0, 1 << 40);
            sizes.extend(image.names.iter().map(|name| (fingerprint(full_name(name)), size)));
        }
        sizes.keys().for_each(|name| super::snapshot::add(&mut self.spread, name, 1));
        self.of_node.resize(self.of_node.len().max(slot + 1), FingerprintMap::default());
        let before = std::mem::replace(&mut self.of_node[slot], sizes);
        before.keys().for_each(|name| super::snapshot::add(&mut self.spread, name, -1));
    }

    /// The score of a slot for a pod, from 0 to 100, in a cluster of so many nodes.
    pub(super) fn scorer(&self, pod: &Pod, nodes: usize) -> impl Fn(usize) -> i64 {
        let nodes = i64::try_from(nodes).unwrap_or(i64::MAX).max(1);
        let most = pod.spec.images.iter().map(|_| BYTES_MAX).sum::<i64>().max(BYTES_MAX);
        // A node lists a pushed image by its full name.
        let pushed = resolution::entries(pod.meta.annotation(resolution::ANNOTATION));
        let names = pod.spec.images.iter().map(String::as_str).chain(pushed.map(|(_, full)| full));
        let known =
            names.filter_map(|name| self.spread.get_key_value(&fingerprint(full_name(name))));
        let known: Vec<_> = known.collect();
        move |slot| {
            let bytes = known.iter().filter_map(|(name, spread)| {
                Some(self.of_node.get(slot)?.get(*name)? * **spread / nodes)
            });
            100 * (bytes.sum::<i64>().clamp(BYTES_MIN, most) - BYTES_MIN) / (most - BYTES_MIN)
        }
    }
}

/// A name as a node lists it: with its registry, and with a digest or else a tag.
fn full_name(name: &str) -> String {
    let (name, digest) = name.split_once('@').unwrap_or((name, ""));
    let tagged = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    let (name, tag) = tagged.unwrap_or((name, "latest"));
    let is_host = |first: &str| first.contains(['.', ':']) || first == "localhost";
    let hosted = name.split_once('/').filter(|(first, _)| is_host(first));
    let (registry, path) = hosted.unwrap_or(("docker.io", name));
    let library = if registry == "docker.io" && !path.contains('/') { "library/" } else { "" };
    match digest {
        "" => format!("{registry}/{library}{path}:{tag}"),
        _ => format!("{registry}/{library}{path}@{digest}"),
    }
}
