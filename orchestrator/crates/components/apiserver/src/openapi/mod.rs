//! OpenAPI documents: one per group and version in v3, one for the whole API in v2.
//!
//! kubectl validates what it sends against them, finds merge keys in them, explains fields from
//! them, and reads in the PATCH operation whether the server knows `fieldValidation`. Each is made
//! from the table of kinds and the schema data when it is first asked for, and kept as gzip: every
//! real client accepts that, and the large ones would otherwise be megabytes.
//!
//! A document is joined from compressed fragments, one for each kind. So a build holds the JSON tree
//! of one custom resource at a time, and a changed definition costs only its own fragment.
//!
//! The index gives each document's address with a hash of its inputs. A document asked for by
//! that hash never changes, so clients are told to keep it for ever.

mod paths;
mod custom;
mod v2;
mod gnostic;
mod pieces;
mod render;
mod cache;

use std::io::{self, Read as _};

use bytes::{Buf as _, Bytes};
use flate2::bufread::GzDecoder;

pub(crate) use self::cache::OpenApi;

/// Where references to definitions lead.
const REFERENCE: &str = "#/components/schemas/";
/// The bytes of a document that are unpacked at once.
const CHUNK_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Format {
    V3,
    V2,
    V2Protobuf,
}

/// One document. Clones are cheap.
#[derive(Clone, Default)]
pub(crate) struct Compressed {
    /// The hash of its inputs, used in the index's links and as the `ETag`.
    pub(crate) hash: String,
    pub(crate) gzip: Bytes,
    pub(crate) text_bytes: u32,
}

impl Compressed {
    /// The text in chunks, for the rare client that cannot unpack it.
    pub(crate) fn plain(&self) -> impl Iterator<Item = io::Result<Bytes>> + use<> {
        let mut decoder = GzDecoder::new(self.gzip.clone().reader());
        std::iter::from_fn(move || {
            let mut chunk = Vec::new();
            let read = decoder.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk);
            read.map(|bytes| (bytes > 0).then(|| chunk.into())).transpose()
        })
    }
}

/// `api/v1` or `apis/GROUP/VERSION`.
fn root(group: &str, version: &str) -> String {
    if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") }
}

fn reference(name: &str) -> String {
    format!("{REFERENCE}{name}")
}
