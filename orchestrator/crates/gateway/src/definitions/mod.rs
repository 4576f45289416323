//! The CustomResourceDefinitions of the standard channel, which `make.py` has packed.

use std::io::{BufRead as _, BufReader};

use flate2::read::GzDecoder;
use futures_util::future::try_join_all;

use crate::objects::{GROUP, ObjectKind};
use api::kinds::CUSTOM_RESOURCE_DEFINITION;
use api::{Key, Object, Status};
use registry::Registry;

const STANDARD: &[u8] = include_bytes!("standard.jsonl.gz");
/// The annotations that name the bundle of a definition, with the values of ours.
const BUNDLE: [(&str, &str); 2] = [
    ("gateway.networking.k8s.io/bundle-version", "v1.6.3"),
    ("gateway.networking.k8s.io/channel", "standard"),
];

/// Creates the definitions that are missing. A cluster that has some of another bundle gets none:
/// its controllers take the kinds that they find to be of the version that they know.
#[tasks::boxed]
pub async fn install_definitions(registry: &Registry) -> Result<(), Status> {
    let mut missing = Vec::new();
    for kind in ObjectKind::ALL {
        let key = Key::cluster(format!("{}.{GROUP}", kind.plural()));
        match registry.find(&CUSTOM_RESOURCE_DEFINITION, &key).await? {
            Some(found) if !is_of_our_bundle(&found) => return Ok(()),
            Some(_) => {}
            None => missing.push(key),
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let wanted = bundled().filter(|definition| missing.contains(&definition.key()));
    let writes = Vec::from_iter(wanted.map(|wanted| registry::custom::install(registry, wanted)));
    try_join_all(writes).await.map(drop)
}

fn is_of_our_bundle(definition: &Object) -> bool {
    BUNDLE.iter().all(|(name, value)| definition.annotation(name) == Some(value))
}

pub(crate) fn bundled() -> impl Iterator<Item = Object> {
    BufReader::new(GzDecoder::new(STANDARD)).lines().map(|line| {
        let value = line.ok().and_then(|line| serde_json::from_str(&line).ok());
        value.and_then(Object::from_value).expect("a test reads the same bytes")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// They are stored without validation.
    #[test]
    fn each_kind_has_a_valid_definition() {
        let (kind, mut plurals) = (&*CUSTOM_RESOURCE_DEFINITION, Vec::new());
        for mut definition in bundled() {
            kind.scheme().set_defaults(&mut definition);
            let causes = api::validate::create(kind, &definition, Default::default());
            assert!(causes.is_empty(), "{}: {causes:?}", definition.name());
            assert!(is_of_our_bundle(&definition));
            plurals.extend(definition.text("/spec/names/plural").map(str::to_owned));
        }
        let mut known = ObjectKind::ALL.map(ObjectKind::plural);
        known.sort_unstable();
        assert_eq!(plurals, known);
    }
}
