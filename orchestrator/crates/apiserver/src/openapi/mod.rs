//! OpenAPI documents: one per group and version in v3, one for the whole API in v2.
//!
//! kubectl validates what it sends against them, finds merge keys in them, explains fields from
//! them, and reads in the PATCH operation whether the server knows `fieldValidation`. Each is made
//! from the table of kinds and the schema data when it is first asked for, and kept as gzip: every
//! real client accepts that, and the large ones would otherwise be megabytes.
//!
//! The index gives each document's address with a hash of its content. A document asked for by
//! that hash never changes, so clients are told to keep it for ever.

mod custom;
mod gnostic;
mod paths;
mod v2;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use self::paths::Paths;
use super::aggregator::Remotes;
use super::discovery::{self, Document};
use api::Kinds;
use api::schema::Published;

/// Where references to definitions lead.
const REFERENCE: &str = "#/components/schemas/";

/// One document, packed when it is first asked for. Clones are cheap.
#[derive(Clone)]
pub(crate) struct Compressed {
    /// The content hash, used in the index's links and as the `ETag`.
    pub(crate) hash: String,
    gzip: Arc<Packed>,
}

type Packed = LazyLock<Bytes, Box<dyn FnOnce() -> Bytes + Send>>;

impl Compressed {
    /// A document whose text is there.
    fn new(text: Vec<u8>) -> Self {
        let hash = hex::encode_upper(Sha256::digest(&text));
        Self { hash, gzip: Arc::new(LazyLock::new(Box::new(move || pack(&text)))) }
    }

    /// The document of a group version. All documents share the packed descriptions, so the hash is
    /// computed without unpacking them.
    fn of_group(kinds: &Arc<Kinds>, group: String, version: String) -> Self {
        let plain = text(&document(kinds, &group, &version, &Published::default()));
        let hash = Sha256::new().chain_update(plain).chain_update(Published::PACKED).finalize();
        let kinds = Arc::clone(kinds);
        let make = move || pack(&text(&document(&kinds, &group, &version, &Published::read())));
        Self { hash: hex::encode_upper(hash), gzip: Arc::new(LazyLock::new(Box::new(make))) }
    }

    /// The OpenAPI v2 document, as JSON.
    pub(crate) fn v2(kinds: &Kinds) -> Self {
        Self::new(text(&v2::document(kinds, &Published::read())))
    }

    /// The same in protobuf.
    pub(crate) fn v2_protobuf(kinds: &Kinds) -> Self {
        Self::new(gnostic::document(&v2::document(kinds, &Published::read())))
    }

    pub(crate) fn gzip(&self) -> Bytes {
        (**self.gzip).clone()
    }

    /// The text itself, for the rare client that cannot unpack it.
    pub(crate) fn plain(&self) -> Bytes {
        let mut text = Vec::new();
        GzDecoder::new(&***self.gzip).read_to_end(&mut text).expect("we packed it ourselves");
        text.into()
    }
}

fn text(value: &Value) -> Vec<u8> {
    serde_json::to_vec(value).expect("a JSON value serialises")
}

fn pack(text: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(text).expect("writing to memory cannot fail");
    encoder.finish().expect("writing to memory cannot fail").into()
}

/// The index and every document, by what follows `/openapi/v3/` in its path.
pub(crate) struct OpenApi {
    pub(crate) index: Document,
    documents: BTreeMap<String, Compressed>,
}

impl OpenApi {
    pub(crate) fn document(&self, path: &str) -> Option<&Compressed> {
        self.documents.get(path)
    }

    pub(crate) fn build(kinds: &Arc<Kinds>, remotes: &Remotes) -> Self {
        let of_group = |(group, version): (String, String)| {
            (root(&group, &version), Compressed::of_group(kinds, group, version))
        };
        let documents: BTreeMap<String, Compressed> =
            discovery::groups(kinds).into_iter().map(of_group).collect();
        let mut paths: Map<String, Value> = documents
            .iter()
            .map(|(path, document)| {
                let url = format!("/openapi/v3/{path}?hash={}", document.hash);
                (path.clone(), json!({"serverRelativeURL": url}))
            })
            .collect();
        for ((group, version), remote) in remotes {
            let path = root(group, version);
            paths.remove(&path);
            if remote.served.as_ref().is_some_and(|served| served.openapi) {
                // Without a hash, which could be out of date until the next probe.
                let link = json!({"serverRelativeURL": format!("/openapi/v3/{path}")});
                paths.insert(path, link);
            }
        }
        Self { index: Document::new(&json!({"paths": paths})), documents }
    }
}

/// `api/v1` or `apis/GROUP/VERSION`.
fn root(group: &str, version: &str) -> String {
    if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") }
}

fn document(kinds: &Kinds, group: &str, version: &str, published: &Published) -> Value {
    let mut paths = Paths::default();
    discovery::in_group(kinds, group, version).for_each(|kind| paths.add(kind));
    json!({
        "openapi": "3.0.0",
        "info": {"title": "Kubernetes", "version": super::VERSION},
        "paths": paths.items,
        "components": {"schemas": schemas(kinds, paths.definitions, published)},
    })
}

/// The `pending` definitions and all that they refer to, in the v3 dialect.
fn schemas(
    kinds: &Kinds,
    mut pending: BTreeSet<String>,
    published: &Published,
) -> Map<String, Value> {
    let mut done = Map::new();
    while let Some(name) = pending.pop_first() {
        let definition =
            published.get(&name).or_else(|| custom::definition(kinds, &name, published));
        let Some(mut definition) = definition else { continue };
        convert(&mut definition, &mut pending);
        done.insert(name, definition);
        pending.retain(|name| !done.contains_key(name));
    }
    done
}

/// Rewrites references to v3's location of schemas, and collects their targets in `names`. A
/// reference with siblings becomes `allOf`: v3 ignores the siblings of a `$ref`.
fn convert(value: &mut Value, names: &mut BTreeSet<String>) {
    match value {
        Value::Array(list) => list.iter_mut().for_each(|item| convert(item, names)),
        Value::Object(map) => {
            map.values_mut().for_each(|item| convert(item, names));
            let target = map.get("$ref").and_then(Value::as_str);
            let name = target.and_then(|text| text.rsplit('/').next()).map(str::to_owned);
            if let Some(name) = name {
                let link = json!({"$ref": reference(&name)});
                names.insert(name);
                if map.len() == 1 {
                    *value = link;
                } else {
                    map.remove("$ref");
                    map.insert("allOf".to_owned(), json!([link]));
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn reference(name: &str) -> String {
    format!("{REFERENCE}{name}")
}
