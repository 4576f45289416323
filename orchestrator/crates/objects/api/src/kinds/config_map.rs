//! ConfigMaps: configuration that is not secret.

use super::data::{self, check_immutable, count};
use crate::object::Object;
use crate::table::{Layout, age, column, name};
use crate::validate::error::{Causes, Path, entries};
use crate::validate::{Limits, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{KindStrategy, TableConvertor, Validation, impl_defaults};

pub(super) struct ConfigMaps;

impl KindStrategy for ConfigMaps {
    fn resource(&self) -> Resource {
        Resource::new("", "ConfigMap", "configmaps").short("cm")
    }
}

impl Validation for ConfigMaps {
    fn validate(&self, map: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(map, causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        check_immutable(before, after, causes);
    }
}

impl TableConvertor for ConfigMaps {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(ConfigMaps: Scheme, CreateStrategy, UpdateStrategy, DeleteStrategy, Allocation);

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("Data"), column("Age")],
    cells: |object, now| {
        vec![name(object), count(object, &["/data", "/binaryData"]), age(object, now)]
    },
};

fn check(object: &Object, causes: &mut Causes) {
    let value = object.shallow();
    let mut bytes = 0;
    for field in ["data", "binaryData"] {
        let path = Path::root(field);
        for (key, data) in entries(value, field) {
            causes.invalid_all(&path.key(key), key, names::config_key(key));
            if field == "data" && value.get("binaryData").is_some_and(|all| all.get(key).is_some())
            {
                let why = "duplicate of key present in binaryData";
                causes.invalid(&path.key(key), key.as_str(), why);
            }
            bytes += data::length(field == "binaryData", data);
        }
    }
    if bytes > data::BYTES_MAX {
        causes.too_long(&Path::root("[]"), data::BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validate::testing::fields;

    #[test]
    fn keys_of_configuration_are_file_names() {
        assert!(fields(check, json!({"data": {"a.b": ""}})).is_empty());
        let bad = json!({"data": {"a/b": "", "c": ""}, "binaryData": {"c": ""}});
        assert_eq!(fields(check, bad), ["data[a/b]", "data[c]"]);
        let large = json!({"data": {"a": "x".repeat(data::BYTES_MAX + 1)}});
        assert_eq!(fields(check, large).len(), 1);
    }
}
