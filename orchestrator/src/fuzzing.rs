//! Entry points for the `fuzz` crate: the decoders of bytes that clients send.

use serde_json::Value;

use registry::{ContinueToken, protobuf};
use streams::spdy::{Decoder, Frame};

/// An object in protobuf with its envelope, if its kind has a message.
pub fn encode_protobuf(object: &Value) -> Option<Vec<u8>> {
    protobuf::encode::object(object)
}

/// The object in a protobuf body.
pub fn decode_protobuf(body: &[u8]) -> Option<Value> {
    protobuf::decode(body).ok()
}

/// The continue token for a revision and a start key.
pub fn encode_continue(revision: i64, start: String) -> String {
    ContinueToken { revision, start }.encode()
}

/// The revision and the start key of a continue token.
pub fn decode_continue(text: &str) -> Option<(i64, String)> {
    ContinueToken::decode(text).ok().map(|token| (token.revision, token.start))
}

/// Decodes SPDY that arrives in these pieces: a line for each control frame, data byte and FIN, and
/// one for the error that ends it.
pub fn decode_spdy<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> Vec<String> {
    let mut decoder = Decoder::new();
    let mut lines = Vec::new();
    for piece in pieces {
        decoder.push(piece);
        while let Some(frame) = decoder.next_frame().transpose() {
            match frame {
                Ok(Frame::Data { id, bytes, fin }) => {
                    lines.extend(bytes.iter().map(|byte| format!("Data({id}, {byte})")));
                    lines.extend(fin.then(|| format!("Fin({id})")));
                }
                Ok(control) => lines.push(format!("{control:?}")),
                Err(error) => return [lines, vec![error.to_string()]].concat(),
            }
        }
    }
    lines
}
