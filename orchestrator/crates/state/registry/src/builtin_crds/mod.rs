//! The CustomResourceDefinitions that are part of the program, as `make.py` has packed them.
//!
//! A master creates those that are missing, and never changes one. So a cluster may have another
//! release of them, or none. An unused one [gives way](takeover) to a client's copy.

mod takeover;

use std::io::{BufRead as _, BufReader};

use flate2::read::GzDecoder;
use futures_util::future::try_join_all;

use api::kinds::strategy::KindStrategy;
use api::kinds::{CUSTOM_RESOURCE_DEFINITION, Resource};
use api::{Key, Kind, Kinds, Object, Status, impl_defaults};

pub use self::takeover::Bundled;
use crate::Registry;

/// The definitions of one API group, from one release of it.
#[derive(Debug)]
pub struct Bundle {
    /// The API group.
    pub group: &'static str,
    /// The plural names, separated by spaces, in the order of `packed`. With them, a master that
    /// finds all definitions in the store need not unpack any.
    plurals: &'static str,
    /// The annotations that name a definition's release, with their values in this bundle.
    release: &'static [(&'static str, &'static str)],
    /// The kind, plural and name of the class that the built-in controller creates.
    class: [&'static str; 3],
    /// The definitions as gzipped JSON, one on each line.
    packed: &'static [u8],
}

/// The standard channel of the Gateway API.
pub static GATEWAY_API: Bundle = Bundle {
    group: "gateway.networking.k8s.io",
    plurals: "backendtlspolicies gatewayclasses gateways grpcroutes httproutes listenersets \
              referencegrants tcproutes tlsroutes udproutes",
    release: &[
        ("gateway.networking.k8s.io/bundle-version", "v1.6.3"),
        ("gateway.networking.k8s.io/channel", "standard"),
    ],
    class: ["GatewayClass", "gatewayclasses", "orchestrator"],
    packed: include_bytes!("gateway-api.jsonl.gz"),
};

/// VolumeSnapshot, VolumeSnapshotContent and VolumeSnapshotClass.
pub static VOLUME_SNAPSHOTS: Bundle = Bundle {
    group: "snapshot.storage.k8s.io",
    plurals: "volumesnapshotclasses volumesnapshotcontents volumesnapshots",
    release: &[],
    class: ["VolumeSnapshotClass", "volumesnapshotclasses", "local-path"],
    packed: include_bytes!("volume-snapshots.jsonl.gz"),
};

static ALL: [&Bundle; 2] = [&GATEWAY_API, &VOLUME_SNAPSHOTS];

impl Bundle {
    /// Creates the definitions that are missing. If the cluster has any from another release, none is
    /// created: controllers expect all kinds of the group to be from the release that they know.
    #[tasks::boxed]
    pub async fn install(&'static self, registry: &Registry) -> Result<(), Status> {
        let mut missing = Vec::new();
        for key in self.members().map(Bundled::key) {
            match registry.find(&CUSTOM_RESOURCE_DEFINITION, &key).await? {
                Some(found) if !self.is_release_of(&found) => return Ok(()),
                Some(_) => {}
                None => missing.push(key),
            }
        }
        if missing.is_empty() {
            return Ok(());
        }

        let wanted = self.definitions().filter(|definition| missing.contains(&definition.key()));
        let writes = wanted.map(|wanted| crate::custom::install(registry, wanted));
        try_join_all(Vec::from_iter(writes)).await.map(drop)
    }

    /// Deletes the definitions that no client has written and that hold no objects.
    #[tasks::boxed]
    pub async fn remove_unused(&'static self, registry: &Registry) -> Result<(), Status> {
        for member in self.members() {
            member.remove_stand_in(registry).await?;
        }
        Ok(())
    }

    /// Whether every kind has a definition, of whatever release.
    pub fn is_served(&self, kinds: &Kinds) -> bool {
        self.plurals.split(' ').all(|plural| self.served(plural, kinds).is_some())
    }

    /// The definitions, unpacked.
    pub fn definitions(&self) -> impl Iterator<Item = Object> + use<> {
        BufReader::new(GzDecoder::new(self.packed)).lines().map(|line| {
            let value = line.ok().and_then(|line| serde_json::from_str(&line).ok());
            value.and_then(Object::from_value).expect("a test reads the same bytes")
        })
    }

    /// The kind to write with, in its storage version; `None` while it has no definition.
    pub fn served(&self, plural: &str, kinds: &Kinds) -> Option<Kind> {
        let found = kinds.iter().find(|kind| kind.group == self.group && kind.plural == plural);
        found.map(|kind| kind.stored().clone())
    }

    /// The kind to watch with. It knows only where the objects are stored, so that a watch outlasts
    /// changes of their definition.
    pub fn watched(&self, kind: &'static str, plural: &'static str, namespaced: bool) -> Kind {
        Kind::new(Watched { group: self.group, kind, plural, namespaced })
    }

    fn members(&'static self) -> impl Iterator<Item = Bundled> {
        self.plurals.split(' ').map(move |plural| Bundled { bundle: self, plural })
    }

    fn default_class(&self) -> (Kind, Key) {
        let [kind, plural, name] = self.class;
        (self.watched(kind, plural, false), Key::cluster(name))
    }

    /// Whether a stored definition is from the same release as this bundle.
    fn is_release_of(&self, definition: &Object) -> bool {
        self.release.iter().all(|(name, value)| definition.annotation(name) == Some(value))
    }
}

/// The strategy of [`Bundle::watched`]: names and a storage prefix, and no rules.
struct Watched {
    group: &'static str,
    kind: &'static str,
    plural: &'static str,
    namespaced: bool,
}

impl KindStrategy for Watched {
    fn resource(&self) -> Resource {
        let Self { group, kind, plural, namespaced } = *self;
        let storage = format!("{group}/{plural}");
        Resource { namespaced, storage, ..Resource::new(group, kind, plural) }
    }
}

impl_defaults!(
    Watched: Scheme, CreateStrategy, UpdateStrategy, DeleteStrategy, Validation, Allocation,
    TableConvertor
);

#[cfg(test)]
mod tests {
    use super::*;

    /// They are stored without validation.
    #[test]
    fn each_resource_has_a_valid_definition() {
        for bundle in ALL {
            let (kind, mut plurals) = (&*CUSTOM_RESOURCE_DEFINITION, Vec::new());
            for mut definition in bundle.definitions() {
                kind.scheme().set_defaults(&mut definition);
                let causes = api::validate::create(kind, &definition, Default::default());
                assert!(causes.is_empty(), "{}: {causes:?}", definition.name());
                assert!(bundle.is_release_of(&definition));
                assert_eq!(definition.text("/spec/group"), Some(bundle.group));
                plurals.extend(definition.text("/spec/names/plural").map(str::to_owned));
            }
            assert_eq!(plurals.join(" "), bundle.plurals);
        }
    }
}
