//! Keeps the documents and their fragments, and renders again only the kinds that have changed.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use serde_json::{Map, json};
use sha2::{Digest as _, Sha256};

use super::pieces::Piece;
use super::render::{self, Fragment};
use super::{Compressed, Format, root};
use crate::aggregator::Remotes;
use crate::discovery::{self, Document};
use api::schema::Published;
use api::{Kind, Kinds};

/// The OpenAPI documents of one server.
#[derive(Default)]
pub(crate) struct OpenApi {
    kinds: Option<Arc<Kinds>>,
    /// By what follows `/openapi/v3/` in their path.
    groups: BTreeMap<String, Group>,
    v2: BTreeMap<Format, Assembly>,
}

/// One version of an API group.
#[derive(Default)]
struct Group {
    /// By plural name.
    kinds: BTreeMap<String, CachedKind>,
    v3: Assembly,
}

struct CachedKind {
    kind: Kind,
    digest: [u8; 32],
    fragments: BTreeMap<Format, Fragment>,
}

/// The last build of a document.
#[derive(Default)]
struct Assembly {
    document: Compressed,
    /// The built-in definitions that its kinds refer to, and their text.
    references: BTreeSet<String>,
    built_in: Piece,
}

impl OpenApi {
    /// Forgets the kinds that have changed or gone, and notes the new ones.
    pub(crate) fn follow(&mut self, kinds: &Arc<Kinds>) {
        if self.kinds.as_ref().is_some_and(|known| Arc::ptr_eq(known, kinds)) {
            return;
        }

        let mut former = std::mem::take(&mut self.groups);
        for (name, version) in discovery::groups(kinds) {
            let path = root(&name, &version);
            let mut group = former.remove(&path).unwrap_or_default();
            let mut known = std::mem::take(&mut group.kinds);
            for kind in discovery::in_group(kinds, &name, &version) {
                // A changed definition gives a kind that is equal by name, at another address.
                let same = known.remove(&kind.plural).filter(|it| std::ptr::eq(&*it.kind, &**kind));
                let cached = same.unwrap_or_else(|| CachedKind {
                    kind: kind.clone(),
                    digest: render::digest(kind),
                    fragments: BTreeMap::new(),
                });
                group.kinds.insert(kind.plural.clone(), cached);
            }
            self.groups.insert(path, group);
        }
        self.kinds = Some(Arc::clone(kinds));
    }

    /// The list of the v3 documents.
    pub(crate) fn index(&self, remotes: &Remotes) -> Document {
        let mut paths = Map::new();
        for (path, group) in &self.groups {
            let hash = hash(Format::V3, group.kinds.values());
            let url = format!("/openapi/v3/{path}?hash={hash}");
            paths.insert(path.clone(), json!({"serverRelativeURL": url}));
        }

        for ((group, version), remote) in remotes {
            let path = root(group, version);
            paths.remove(&path);
            if remote.served.as_ref().is_some_and(|served| served.openapi) {
                // Without a hash, which could be out of date until the next probe.
                let link = json!({"serverRelativeURL": format!("/openapi/v3/{path}")});
                paths.insert(path, link);
            }
        }
        Document::new(&json!({"paths": paths}))
    }

    /// The v3 document at a path of the index.
    pub(crate) fn v3(&mut self, path: &str) -> Option<Compressed> {
        let group = self.groups.get_mut(path)?;
        Some(group.v3.update(Format::V3, group.kinds.values_mut().collect()))
    }

    /// The document of the whole API.
    pub(crate) fn v2(&mut self, format: Format) -> Compressed {
        let kinds = self.groups.values_mut().flat_map(|group| group.kinds.values_mut());
        self.v2.entry(format).or_default().update(format, kinds.collect())
    }
}

impl Assembly {
    fn update(&mut self, format: Format, kinds: Vec<&mut CachedKind>) -> Compressed {
        let hash = hash(format, kinds.iter().map(|kind| &**kind));
        if self.document.hash == hash {
            return self.document.clone();
        }

        let published = LazyCell::new(Published::read);
        let mut paths = Vec::new();
        let mut definitions = BTreeMap::new();
        let mut references = BTreeSet::new();
        for CachedKind { kind, fragments, .. } in kinds {
            let render = || Fragment::new(kind, format, &published);
            let fragment: &Fragment = fragments.entry(format).or_insert_with(render);
            paths.push(&fragment.paths);
            definitions.extend(&fragment.definitions);
            references.extend(fragment.references.iter().cloned());
        }
        if self.references != references {
            self.built_in = render::built_in(references.clone(), format, &published);
            self.references = references;
        }

        let definitions = Vec::from_iter(definitions.into_values().chain([&self.built_in]));
        let whole = render::document(format, &paths, &definitions);
        self.document = Compressed { hash, gzip: whole.to_gzip(), text_bytes: whole.text_bytes() };
        self.document.clone()
    }
}

/// Hashes all that a document is made from, so that the index needs no document.
fn hash<'a>(format: Format, kinds: impl Iterator<Item = &'a CachedKind>) -> String {
    static RELEASE: LazyLock<Sha256> = LazyLock::new(|| {
        Sha256::new().chain_update(env!("CARGO_PKG_VERSION")).chain_update(Published::PACKED)
    });
    let start = RELEASE.clone().chain_update([format as u8]);
    hex::encode_upper(kinds.fold(start, |hash, kind| hash.chain_update(kind.digest)).finalize())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    const GROUP: &str = "apis/example.com/v1";

    fn define(kinds: &mut Kinds, kind: &str, description: &str) {
        let schema = json!({"openAPIV3Schema": {"type": "object", "description": description}});
        let definition = api::Object::from_value(json!({"spec": {
            "group": "example.com", "names": {"plural": kind.to_lowercase(), "kind": kind},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        }}));
        kinds.insert(api::kinds::custom::kinds_of(&definition.unwrap()).remove(0));
    }

    #[test]
    fn only_a_changed_definition_is_rendered_again() {
        let mut kinds = Kinds::default();
        let mut openapi = OpenApi::default();
        define(&mut kinds, "Cat", "first");
        define(&mut kinds, "Dog", "first");
        openapi.follow(&Arc::new(kinds.clone()));
        let before = openapi.v3(GROUP).unwrap();

        define(&mut kinds, "Dog", "second");
        openapi.follow(&Arc::new(kinds));
        let kept = openapi.groups[GROUP].kinds.values().map(|kind| kind.fragments.len());
        assert_eq!(Vec::from_iter(kept), [1, 0]);

        let after = openapi.v3(GROUP).unwrap();
        assert_ne!(before.hash, after.hash);
        let text = Vec::from_iter(after.plain().flat_map(Result::unwrap));
        let schemas = &serde_json::from_slice::<Value>(&text).unwrap()["components"]["schemas"];
        assert_eq!(schemas["com.example.v1.Cat"]["description"], "first");
        assert_eq!(schemas["com.example.v1.Dog"]["description"], "second");
        assert!(schemas["io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"].is_object());
    }
}
