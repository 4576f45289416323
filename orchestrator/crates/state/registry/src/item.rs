//! An object on its way to a reader: as a tree, or as the text that the store has.
//!
//! Most readers only pass an object on. For them it stays text, which is
//! [transcoded](super::protobuf::transcode) when a client asks for it, to that client's format.
//! Only an object that needs a conversion, or that another server wrote, is parsed first.

use std::sync::{Arc, LazyLock, OnceLock};

use super::cache::{Compressor, Memo, RecentEncodings, Text, indexed_member, indexed_value};
use super::protobuf::{encode, transcode};
use super::{codec, summary};
use api::object::Stored;
use api::scan::{Projection, Scanner};
use api::selector::Selectable;
use api::{Kind, Object, Selector, kinds};
use store_client::Entry;

/// What a cached object takes besides its text: labels, selectable fields, key and index entries.
const OVERHEAD_BYTES: usize = 768;

/// All that selectors read of any built-in kind.
static SELECTABLE: LazyLock<Projection> = LazyLock::new(|| {
    let mut pointers = vec!["/metadata/name", "/metadata/namespace", "/metadata/labels"];
    for kind in kinds::built_in() {
        pointers.extend(kind.scheme().field_selectors().iter().map(|(_, pointer)| *pointer));
    }
    Projection::new(pointers)
});
static METADATA: LazyLock<Projection> = LazyLock::new(|| Projection::new(["/metadata"]));
static SUMMARIZED: LazyLock<Projection> = LazyLock::new(|| Projection::new(summary::sources()));

/// One object of a get, a list or a watch.
#[derive(Debug, Clone)]
pub enum Item {
    /// Parsed.
    Decoded(Object),
    /// Not parsed. The watch cache shares it among its readers.
    Encoded(Arc<Encoded>),
}

impl Item {
    /// The object in protobuf, without an envelope.
    pub fn protobuf(&self) -> Arc<Vec<u8>> {
        match self {
            Self::Decoded(object) => encode::bare(object.as_value()).into(),
            Self::Encoded(one) => one.transcoded(&one.protobuf, transcode::protobuf),
        }
    }

    /// The object.
    pub fn into_object(self) -> Object {
        match self {
            Self::Decoded(object) => object,
            Self::Encoded(encoded) => encoded.decode(),
        }
    }

    /// The object for a reader of its metadata: other fields may be missing.
    pub fn into_partial(self) -> Object {
        match self {
            Self::Decoded(object) => object,
            Self::Encoded(encoded) => encoded.project(&METADATA),
        }
    }
}

/// An object as stored text, with what readers have derived from it.
#[derive(Debug)]
pub struct Encoded {
    kind: Kind,
    /// As [`codec::encode`] writes it.
    text: Text,
    revision: i64,
    /// In the watch cache, its [`indexed_value`].
    pub(super) indexed: Option<Box<str>>,
    selectable: OnceLock<Selectable>,
    summary: OnceLock<Arc<Self>>,
    /// In the watch cache, the owner of `json` and `protobuf`.
    recent: Option<Arc<RecentEncodings>>,
    json: Memo,
    protobuf: Memo,
}

impl Encoded {
    /// A stored object for one reader; `None` if it has to be parsed.
    pub(super) fn stored(kind: &Kind, entry: &Entry) -> Option<Arc<Self>> {
        let (text, _) = servable(kind, entry, None)?;
        Some(Arc::new(Self::new(kind, Text::plain(text), entry.mod_revision)))
    }

    /// A stored object for the watch cache; `None` if it is unreadable.
    pub(super) fn cached(
        kind: &Kind,
        entry: &Entry,
        recent: &Arc<RecentEncodings>,
        compressor: Option<&mut Compressor>,
    ) -> Option<Arc<Self>> {
        let revision = entry.mod_revision;
        let rewritten;
        let (text, indexed, selectable) = match servable(kind, entry, indexed_member(kind)) {
            Some((text, indexed)) => (text, indexed, OnceLock::new()),
            None => {
                let mut object = codec::decode_or_skip(kind, &entry.key, &entry.value, revision)?;
                object.set("/apiVersion", kind.api_version());
                object.set("/kind", kind.kind.as_str());
                rewritten = canonical(&object);
                (rewritten.as_str(), None, OnceLock::from(Selectable::of(kind, &object)))
            }
        };

        let indexed = indexed.or_else(|| indexed_value(kind, text));
        let text = compressor
            .and_then(|compressor| compressor.compress(text))
            .unwrap_or_else(|| Text::plain(text));
        Some(Arc::new(Self {
            indexed,
            selectable,
            recent: Some(Arc::clone(recent)),
            ..Self::new(kind, text, revision)
        }))
    }

    fn new(kind: &Kind, text: Text, revision: i64) -> Self {
        let (indexed, selectable, summary, recent, json, protobuf) = Default::default();
        let kind = kind.clone();
        Self { kind, text, revision, indexed, selectable, summary, recent, json, protobuf }
    }

    fn derived(&self, text: Text, revision: i64) -> Arc<Self> {
        Arc::new(Self { recent: self.recent.clone(), ..Self::new(&self.kind, text, revision) })
    }

    /// The same object with another resource version.
    pub(super) fn at(&self, revision: i64) -> Arc<Self> {
        self.derived(self.text.clone(), revision)
    }

    /// Its [summary](summary::of).
    pub(super) fn summary(&self) -> Arc<Self> {
        Arc::clone(self.summary.get_or_init(|| {
            let summary = canonical(&summary::of(&self.project(&SUMMARIZED)));
            self.derived(Text::plain(&summary), self.revision)
        }))
    }

    /// Whether two objects differ in more than their resource versions.
    pub(super) fn differs(&self, other: &Self) -> bool {
        self.text.get() != other.text.get()
    }

    pub(super) fn matches(&self, selector: &Selector) -> bool {
        selector.is_everything() || selector.selects(self.selectable())
    }

    fn selectable(&self) -> &Selectable {
        self.selectable.get_or_init(|| match self.kind.scheme().custom_resource() {
            Some(_) => Selectable::of(&self.kind, &self.decode()),
            None => Selectable::of(&self.kind, &self.project(&SELECTABLE)),
        })
    }

    /// Appends its JSON, with or without `apiVersion` and `kind`.
    pub fn write_json(&self, typed: bool, to: &mut Vec<u8>) {
        let json = self.transcoded(&self.json, transcode::json);
        let kind = &self.kind;
        // With room for the type, and for the end of a watch event.
        to.reserve(json.len() + 128);
        to.push(b'{');
        if typed {
            // These are DNS names, which need no escapes.
            for text in ["\"apiVersion\":\"", &kind.api_version(), "\",\"kind\":\"", &kind.kind] {
                to.extend_from_slice(text.as_bytes());
            }
            to.extend_from_slice(b"\",");
        }
        to.extend_from_slice(&json[1..]);
    }

    fn transcoded(&self, memo: &Memo, write: fn(&Kind, &str, i64, &mut Vec<u8>)) -> Arc<Vec<u8>> {
        let make = || {
            let text = self.text.get();
            let mut to = Vec::with_capacity(text.len() + 256);
            write(&self.kind, &text, self.revision, &mut to);
            to
        };
        match &self.recent {
            Some(recent) => recent.get_or_make(memo, make),
            None => make().into(),
        }
    }

    pub(super) fn decode(&self) -> Object {
        codec::decode_bytes(self.text.get().as_bytes(), self.revision)
            .expect("the text is canonical")
    }

    /// [`Self::decode`] for a reader of a few fields.
    pub(super) fn decode_on_demand(&self) -> Object {
        let object = Stored::scan(self.text.get().as_bytes()).and_then(|stored| stored.to_object());
        let mut object = object.unwrap_or_else(|| self.decode());
        object.set_resource_version(self.revision);
        object
    }

    fn project(&self, fields: &Projection) -> Object {
        let mut object = fields.parse(&self.text.get()).expect("the text is canonical");
        object.set_resource_version(self.revision);
        object
    }

    /// The length of its text without compression.
    pub(super) fn plain_bytes(&self) -> usize {
        self.text.plain_bytes()
    }

    /// Its approximate size in the watch cache, without its summary.
    pub(super) fn bytes(&self) -> usize {
        self.text.bytes() + OVERHEAD_BYTES
    }
}

/// The body of the response to a get, in one pass over the entry. `None` if it is not [`servable`].
pub(super) fn response(
    kind: &Kind,
    entry: &Entry,
    format: transcode::WireFormat,
) -> Option<Vec<u8>> {
    let from = Scanner::strict(unconverted(kind, entry)?);
    transcode::response(kind, from, entry.mod_revision, format)
}

/// The body of the response to a write, from the text that was stored. `None` if the object has no
/// such text.
pub fn written_response(
    kind: &Kind,
    object: &Object,
    format: transcode::WireFormat,
) -> Option<Vec<u8>> {
    if !object.is_shared() || kind != kind.stored() {
        return None;
    }
    let revision = object.resource_version()?;
    let stored = Stored::of(object);
    transcode::response(kind, Scanner::new(stored.as_str()), revision, format)
}

/// The text of an entry, unless objects of its kind may need a conversion.
fn unconverted<'a>(kind: &Kind, entry: &'a Entry) -> Option<&'a str> {
    if kind.scheme().custom_resource().is_some() || kind.scheme().storage_kind().is_some() {
        return None;
    }
    std::str::from_utf8(&entry.value).ok()
}

/// The text of an entry, if it can be served without a conversion. The same pass reads the value
/// of the [`indexed_member`], if one is given.
fn servable<'a>(
    kind: &Kind,
    entry: &'a Entry,
    indexed: Option<(&str, &str)>,
) -> Option<(&'a str, Option<Box<str>>)> {
    let text = unconverted(kind, entry)?;
    let mut from = Scanner::strict(text);
    let mut has_version = false;
    let mut has_kind = false;
    let mut has_metadata = false;
    let mut value = None;
    from.object(|from, key| {
        match key.plain() {
            Some("apiVersion") => has_version = from.string()?.plain()? == kind.api_version(),
            Some("kind") => has_kind = from.string()?.plain()? == kind.kind,
            Some("metadata") => {
                has_metadata = true;
                from.object(|from, key| match key.plain() {
                    Some("resourceVersion") => None,
                    _ => from.skip(),
                })?;
            }
            member => match indexed {
                Some((parent, name)) if member == Some(parent) && from.peek() == Some(b'{') => {
                    value = Some(string_member(from, name)?);
                }
                _ => from.skip()?,
            },
        }
        Some(())
    })?;

    (has_version && has_kind && has_metadata && from.peek().is_none()).then_some((text, value))
}

/// Reads a whole object, and returns one member. A member that is absent or no string is empty.
fn string_member(from: &mut Scanner<'_>, name: &str) -> Option<Box<str>> {
    let mut value = Box::<str>::default();
    from.object(|from, key| {
        if key.plain() != Some(name) || from.peek() != Some(b'"') {
            return from.skip();
        }
        value = from.string()?.value()?.into();
        Some(())
    })?;
    Some(value)
}

fn canonical(object: &Object) -> String {
    Stored::of(object).as_str().to_owned()
}

#[cfg(test)]
pub(crate) mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;
    use serde_json::Value;

    use super::*;
    use crate::key;
    use crate::protobuf::{self, unset};
    use api::Key;
    use api::kinds::POD;

    /// An object as the store returns it.
    pub(crate) fn entry(kind: &Kind, object: &Object, revision: i64) -> Entry {
        Entry {
            key: key::object(kind, &object.key()).into(),
            value: codec::encode(object),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: 0,
        }
    }

    fn assert_serves(kind: &Kind, encoded: &Arc<Encoded>, mut object: Object) {
        let item = Item::Encoded(Arc::clone(encoded));
        assert_eq!(encoded.decode(), object);
        assert_eq!(encoded.indexed, indexed_value(kind, &encoded.text.get()));
        assert_eq!(encoded.summary().decode(), summary::of(&object));
        assert_eq!(item.clone().into_partial().get("/metadata"), object.get("/metadata"));
        let selectable = Selectable::of(kind, &object);
        assert_eq!(format!("{:?}", encoded.selectable()), format!("{selectable:?}"));
        let read = |bare: &[u8]| {
            protobuf::decode(&encode::enveloped(&kind.api_version(), &kind.kind, bare))
        };
        assert_eq!(read(&item.protobuf()), read(&encode::bare(object.as_value())));

        unset::fill(kind, &mut object);
        let [typed, untyped] = [true, false].map(|typed| {
            let mut json = Vec::new();
            encoded.write_json(typed, &mut json);
            String::from_utf8(json).expect("UTF-8")
        });
        assert_eq!(&serde_json::from_str::<Value>(&typed).expect("JSON"), object.as_value());
        object.fields_mut().retain(|name, _| name != "apiVersion" && name != "kind");
        assert_eq!(untyped, object.as_value().to_string());
    }

    fn assert_one_pass_equals_two(kind: &Kind, entry: &Entry) {
        let encoded = Encoded::stored(kind, entry);
        let json = encoded.as_ref().map(|encoded| {
            let mut json = Vec::new();
            encoded.write_json(true, &mut json);
            json
        });
        assert_eq!(response(kind, entry, transcode::WireFormat::Json), json);

        let bare = encoded.map(|encoded| Item::Encoded(encoded).protobuf());
        let protobuf = bare.map(|bare| encode::enveloped(&kind.api_version(), &kind.kind, &bare));
        assert_eq!(response(kind, entry, transcode::WireFormat::Protobuf), protobuf);
    }

    /// Cuts every possible span out of a pod's text.
    #[test]
    fn one_pass_refuses_the_same_damaged_texts_as_two() {
        let text = concat!(
            r#"{"apiVersion":"v1","kind":"Pod","metadata":{"labels":{"b":"\n","ca":""},"name":"p"},"#,
            r#""spec":{"containers":[{"name":"c","tty":true}],"priority":10}}"#,
        );
        let pod = entry(&POD, &Object::new(&POD, &Key::namespaced("a", "p")), 7);
        let check = |text: String| {
            let entry = Entry { key: pod.key.clone(), value: text.into_bytes().into(), ..pod };
            assert_one_pass_equals_two(&POD, &entry);
        };

        check(format!("{text}1"));
        for start in 0..text.len() {
            for end in start..=text.len() {
                check([&text[..start], &text[end..]].concat());
            }
        }
    }

    /// Random objects of every kind, plain and compressed, with and without mistyped values.
    #[test]
    fn text_is_served_as_its_tree_would_be() {
        let mut random = StdRng::seed_from_u64(1);
        let mut compressor = Compressor::default();
        for kind in kinds::built_in() {
            for round in 0..6 {
                let mistyped = if round < 4 || kind != kind.stored() { 0.0 } else { 0.1 };
                let object = protobuf::tests::sample(kind.stored(), &mut random, mistyped);
                let entry = entry(kind, &object, 7);
                assert_eq!(Encoded::stored(kind, &entry).is_some(), kind == kind.stored());
                assert_one_pass_equals_two(kind, &entry);
                let compressor = (round % 2 == 0).then_some(&mut compressor);
                let encoded = Encoded::cached(kind, &entry, &Arc::default(), compressor);
                let object = codec::present(kind, codec::decode(&entry).expect("readable"));
                assert_serves(kind, &encoded.expect("readable"), object);
            }
        }
    }

    #[test]
    fn a_write_is_answered_as_a_get_is() {
        let mut pod = Object::new(&POD, &Key::namespaced("a", "p"));
        pod.set("/spec/nodeName", "n1");
        pod.set_resource_version(7);
        pod.share();
        for format in [transcode::WireFormat::Json, transcode::WireFormat::Protobuf] {
            let read = response(&POD, &entry(&POD, &pod, 7), format).expect("servable");
            assert_eq!(written_response(&POD, &pod, format), Some(read));
        }
    }

    #[test]
    fn what_another_server_wrote_is_parsed() {
        let mut pod = Object::new(&POD, &Key::namespaced("a", "p"));
        pod.set_resource_version(3);
        let with = |value: Vec<u8>| Entry { value: value.into(), ..entry(&POD, &pod, 7) };
        let cached = |entry: &Entry| Encoded::cached(&POD, entry, &Arc::default(), None);
        let json = pod.as_value();
        let protobuf = encode::object(json).expect("a known kind");
        for entry in [format!("{json}").into(), format!("{json:#}").into(), protobuf].map(with) {
            assert!(Encoded::stored(&POD, &entry).is_none());
            assert_one_pass_equals_two(&POD, &entry);
            let expected = codec::decode(&entry).expect("readable");
            assert_serves(&POD, &cached(&entry).expect("readable"), expected);
        }
        assert!(cached(&with(b"{\"metadata\":".to_vec())).is_none());
    }
}
