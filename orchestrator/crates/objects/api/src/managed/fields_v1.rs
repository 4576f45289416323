//! The JSON form of a set of fields. A leaf is a member, and so is a node that has `.`.
//!
//! A write changes few fields, so most of a set is never parsed: it is copied as text.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::sync::OnceLock;

use serde_json::Value;

use super::set::FieldSet;
use object_model::scan::{Json, Scanner};

/// Deeper fields are owned as a whole: `managedFields` lies some levels inside its object, which
/// must stay within the depth that can be decoded.
const DEPTH_MAX: usize = 100;
/// Makes a node a member. It sorts before all path elements.
pub(super) const MEMBER: &str = r#"".":{}"#;
/// For more children than this, parsing a node costs less than searching its text for each.
const SEARCHES_MAX: usize = 3;

type Subtrees = BTreeMap<String, FieldSet>;

/// The subtrees of a set by path element, parsed from its text at first use.
#[derive(Debug, Clone, Default)]
pub(super) struct Children {
    /// The node in JSON, with at least one child, until the first edit.
    text: Option<Json>,
    parsed: OnceLock<Subtrees>,
}

impl Children {
    pub(super) fn is_empty(&self) -> bool {
        self.text.is_none() && self.parsed.get().is_none_or(Subtrees::is_empty)
    }

    pub(super) fn into_map(mut self) -> Subtrees {
        std::mem::take(&mut *self)
    }

    /// The subtree of an element, for a caller that makes `searches` such calls.
    pub(super) fn find(&self, element: &str, searches: usize) -> Option<Cow<'_, FieldSet>> {
        let is_searchable = searches <= SEARCHES_MAX
            && self.parsed.get().is_none()
            && element.starts_with("f:")
            && !needs_escapes(element);
        let (Some(text), true) = (&self.text, is_searchable) else {
            return self.get(element).map(Cow::Borrowed);
        };

        let mut from = Scanner::new(text);
        from.enter(element)?;
        Some(Cow::Owned(FieldSet::of_text(text.slice(from.span()?))?.below()))
    }

    /// Parses one level. Only a webhook can have stored a malformed element, which is left out.
    fn parse(text: &Json) -> Subtrees {
        let mut children = Subtrees::new();
        Scanner::new(text).object(|from, key| {
            let child = FieldSet::of_text(text.slice(from.span()?)).map(FieldSet::below);
            children.extend(element(&key.value()?).zip(child));
            Some(())
        });
        children
    }
}

impl Deref for Children {
    type Target = Subtrees;

    fn deref(&self) -> &Subtrees {
        self.parsed.get_or_init(|| self.text.as_ref().map(Self::parse).unwrap_or_default())
    }
}

impl DerefMut for Children {
    fn deref_mut(&mut self) -> &mut Subtrees {
        let text = self.text.take();
        self.parsed.get_or_init(|| text.as_ref().map(Self::parse).unwrap_or_default());
        self.parsed.get_mut().expect("set just above")
    }
}

impl PartialEq for Children {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Children {}

impl FieldSet {
    /// Reads a tree, all at once.
    pub(super) fn decode(value: &Value) -> Option<Self> {
        let mut set = Self::default();
        for (key, child) in value.as_object()? {
            if key == "." {
                set.member = true;
            } else if !is_of_unknown_type(key) {
                set.insert(element(key)?, Self::decode(child)?.below());
            }
        }
        Some(set)
    }

    /// Takes a text, to read on demand.
    pub(super) fn of_text(text: Json) -> Option<Self> {
        let (member, children) = split(&text)?;
        let text = (!children.is_empty()).then_some(text);
        Some(Self { member, children: Children { text, parsed: OnceLock::new() } })
    }

    /// The same node below the root, where a leaf is a member.
    fn below(mut self) -> Self {
        self.member |= self.children.is_empty();
        self
    }

    /// Appends the set in canonical JSON.
    pub(super) fn write(&self, to: &mut String) {
        self.write_within(DEPTH_MAX, to);
    }

    fn write_within(&self, depth: usize, to: &mut String) {
        to.push('{');
        if depth > 0 && !self.children.is_empty() {
            if self.member {
                to.push_str(MEMBER);
            }
            // Each node with children ends in two braces, so their number bounds the depth.
            let fits = |text: &&str| {
                text.as_bytes().array_windows().filter(|two| *two == b"}}").count() <= depth
            };
            if let Some((_, children)) = self.children.text.as_deref().filter(fits).and_then(split)
            {
                to.extend([if self.member { "," } else { "" }, children]);
            } else {
                for (element, child) in self.children.iter() {
                    write_key("", element, to);
                    child.write_within(depth - 1, to);
                }
            }
        }
        to.push('}');
    }
}

/// Whether a node is marked as a member, and the text of its children.
fn split(node: &str) -> Option<(bool, &str)> {
    let inside = node.strip_prefix('{')?.strip_suffix('}')?;
    Some(
        inside
            .strip_prefix(MEMBER)
            .map_or((false, inside), |rest| (true, rest.trim_start_matches(','))),
    )
}

/// Such an element is dropped, as upstream. It could sort before [`MEMBER`].
fn is_of_unknown_type(key: &str) -> bool {
    key.split_once(':').is_some_and(|(tag, _)| !matches!(tag, "f" | "i" | "k" | "v"))
}

/// The path element that a key names.
fn element(key: &str) -> Option<String> {
    match key.split_once(':')? {
        // Elements are compared as text, and Go escapes JSON in another way.
        (tag @ ("k" | "v"), json) => {
            Some(format!("{tag}:{}", serde_json::from_str::<Value>(json).ok()?))
        }
        _ => Some(key.to_owned()),
    }
}

/// Appends the next key of an object, which is `prefix` and `name` together.
pub(super) fn write_key(prefix: &str, name: &str, to: &mut String) {
    if !to.ends_with('{') {
        to.push(',');
    }
    write_string(prefix, name, to);
    to.push(':');
}

/// Appends `prefix`, which needs no escapes, and `text` as one JSON string.
pub(super) fn write_string(prefix: &str, text: &str, to: &mut String) {
    if needs_escapes(text) {
        let quoted = serde_json::to_string(text).expect("a string always encodes");
        to.extend(["\"", prefix, &quoted[1..]]);
    } else {
        to.extend(["\"", prefix, text, "\""]);
    }
}

fn needs_escapes(text: &str) -> bool {
    text.bytes().any(|byte| matches!(byte, b'"' | b'\\' | ..b' '))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn sets() -> impl Strategy<Value = FieldSet> {
        let keys =
            prop::sample::select(&[".", "f:a", "f:a}}", "f:b\n", r#"k:{"a":"b"}"#, "v:1"][..]);
        let node = move |child| {
            prop::collection::btree_map(keys.clone(), child, 0..5).prop_map(Value::from_iter)
        };
        Just(json!({}))
            .prop_recursive(4, 32, 4, node)
            .prop_map(|tree| FieldSet::decode(&tree).expect("a set"))
    }

    fn text(set: &FieldSet) -> String {
        let mut text = String::new();
        set.write(&mut text);
        text
    }

    proptest! {
        #[test]
        fn a_set_in_text_behaves_as_a_parsed_one(mut parsed in [sets(), sets(), sets()]) {
            parsed.iter_mut().for_each(|set| set.member = false);
            let unread = parsed.each_ref().map(|set| FieldSet::of_text(Json::new(&text(set))).expect("a set"));
            let [expected, found] = [parsed, unread].map(|[mut owned, lost, added]| {
                owned.subtract(&owned.intersection(&lost));
                owned.extend(added);
                text(&owned)
            });
            prop_assert_eq!(&found, &expected);
            prop_assert_eq!(Json::new(&found).parse().to_string(), expected);
        }

        #[test]
        fn a_set_in_text_includes_what_would_not_extend_it(mut owned in sets(), added in sets()) {
            owned.member = false;
            let unread = || FieldSet::of_text(Json::new(&text(&owned))).expect("a set");
            let mut extended = owned.clone();
            extended.extend(added.clone());
            prop_assert_eq!(unread().includes(&added), extended == owned);
            prop_assert!(unread().includes(&owned.intersection(&added)));
        }
    }

    #[test]
    fn an_element_of_an_unknown_type_is_dropped() {
        let sent = json!({"f:a": {"!:b": {}, ".": {}, "f:c": {}}});
        let set = FieldSet::decode(&sent).expect("a set");
        assert_eq!(text(&set), r#"{"f:a":{".":{},"f:c":{}}}"#);
    }

    #[test]
    fn unread_text_is_cut_at_the_limit_too() {
        let chain = |depth| format!("{}{{}}{}", r#"{"f:a":"#.repeat(depth), "}".repeat(depth));
        let deep = FieldSet::of_text(Json::new(&chain(DEPTH_MAX + 1))).expect("a set");
        assert_eq!(text(&deep), chain(DEPTH_MAX));
    }
}
