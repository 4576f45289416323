//! Custom resources: their [definitions](definition), and the schemas and rules that those give.

mod ca_bundle;
pub mod conversion;
mod definition;
pub(crate) mod formats;
mod list_type;
mod ratchet;
mod rule_validation;
mod rules;
mod structural;
mod structure;
#[cfg(test)]
mod tests;
mod values;

use std::sync::OnceLock;

use serde_json::{Map, Value};

pub use self::ca_bundle::awaits_ca_bundle;
pub(super) use self::definition::Definitions;
pub use self::definition::{FINALIZER, approval_condition, is_established, record_storage_version};
use self::rules::Rules;
use self::structure::Structure;
pub use self::structure::restore_nulls;
use crate::schema::{self, METADATA};
use crate::validate::error::Causes;
use crate::{Kind, Object};
pub use object_model::kind::custom::Custom;
use object_model::kind::custom::{self, Schema};

/// The kinds that a definition adds, the storage version first.
pub fn kinds_of(definition: &Object) -> Vec<Kind> {
    custom::kinds_of(definition, |schema| {
        let text = schema.to_string().into();
        Box::new(VersionSchema { text, structure: OnceLock::new(), rules: OnceLock::new() })
    })
}

#[derive(Debug)]
struct VersionSchema {
    /// The schema as JSON, which takes a tenth of the memory of its tree.
    text: Box<str>,
    /// Parsed at the first use: many definitions never get an object.
    structure: OnceLock<Structure>,
    /// Compiled at the first write.
    rules: OnceLock<Option<Rules>>,
}

impl VersionSchema {
    fn structure(&self) -> &Structure {
        self.structure.get_or_init(|| self.parse())
    }

    fn parse(&self) -> Structure {
        Structure::new(serde_json::from_str(&self.text).expect("it was read from deeper JSON"))
    }
}

impl Schema for VersionSchema {
    fn openapi(&self) -> &Value {
        self.structure().schema()
    }

    fn to_openapi(&self) -> Value {
        self.parse().into_schema()
    }

    fn prune(&self, fields: &mut Map<String, Value>) {
        self.structure().prune(fields);
    }

    fn prune_with_metadata(&self, fields: &mut Map<String, Value>) -> Result<Vec<String>, String> {
        let mut unknown = self.structure().prune(fields).into_result()?;
        if let Some(metadata) = fields.get_mut("metadata") {
            let paths = schema::unknown_fields(METADATA, metadata)?;
            unknown.extend(paths.into_iter().map(|path| format!("metadata.{path}")));
        }
        Ok(unknown)
    }

    fn set_defaults(&self, fields: &mut Map<String, Value>) {
        self.structure().default(fields);
    }

    fn check(&self, before: Option<&Object>, after: &Object, causes: &mut Causes) {
        self.structure().check(before.map(Object::as_value), after.as_value(), causes);
    }

    fn check_status(&self, before: &Object, after: &Object, causes: &mut Causes) {
        self.structure().check_status(before.as_value(), after.as_value(), causes);
    }

    fn check_rules(&self, before: Option<&Object>, after: &Object, causes: &mut Causes) {
        if let Some(rules) = self.rules.get_or_init(|| Rules::compile(self.openapi())) {
            rules.check(self.openapi(), after.as_value(), before.map(Object::as_value), causes);
        }
    }
}
