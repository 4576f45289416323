//! The schemas of the built-in kinds as kube-apiserver publishes them in OpenAPI 3, with their
//! descriptions, defaults and enumerations. `publish.py` makes the file.

use std::collections::BTreeMap;

use serde_json::Value;

/// Each schema's JSON text by name. Large: read for one document, and dropped.
#[derive(Debug, Default)]
pub struct Published(BTreeMap<String, String>);

impl Published {
    /// The embedded file.
    pub const PACKED: &[u8] = include_bytes!("published.json.gz");

    /// Unpacks the embedded file.
    pub fn read() -> Self {
        Self(super::unpack(Self::PACKED))
    }

    /// The schema of a definition.
    pub fn get(&self, name: &str) -> Option<Value> {
        serde_json::from_str(self.0.get(name)?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_published_fields_are_those_that_are_accepted() {
        let published = Published::read();
        for (name, definition) in crate::schema::definitions() {
            let schema = published.get(name).unwrap_or_else(|| panic!("{name} is not published"));
            let fields = schema["properties"].as_object().into_iter().flat_map(|all| all.keys());
            assert!(fields.eq(definition.fields.keys()), "{name}");
        }
    }
}
