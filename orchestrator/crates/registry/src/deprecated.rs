//! Former names of public items, kept so that programs which use them still compile.

use crate::codec::decode_or_skip;
use api::{Kind, Object};

/// The former name of [`decode_or_skip`].
#[deprecated(note = "renamed to `decode_or_skip`")]
pub fn sight(kind: &Kind, key: &[u8], value: &[u8], revision: i64) -> Option<Object> {
    decode_or_skip(kind, key, value, revision)
}
