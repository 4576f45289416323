//! Secrets: configuration that is secret.

use serde_json::Value;

use super::data::{self, check_immutable, count};
use crate::bytes;
use crate::defaults::{ensure, fill};
use crate::object::Object;
use crate::table::{Layout, age, column, name};
use crate::validate::error::{Causes, Path, entries};
use crate::validate::{Limits, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, Scheme, TableConvertor, Validation, impl_defaults,
};

/// The type of Secrets that hold the token of a service account.
pub const ACCOUNT_TOKEN: &str = "kubernetes.io/service-account-token";
/// The annotation that names that account.
pub const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
/// The annotation with its uid.
pub const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

pub(super) struct Secrets;

impl KindStrategy for Secrets {
    fn resource(&self) -> Resource {
        Resource::new("", "Secret", "secrets")
    }
}

impl Scheme for Secrets {
    /// `stringData` is for people to write; only `data` is kept.
    fn set_defaults(&self, secret: &mut Object) {
        let fields = secret.content_mut();
        if let Some(Value::Object(plain)) = fields.remove("stringData") {
            let data = ensure(fields, "data");
            for (key, value) in plain {
                let text = value.as_str().unwrap_or("");
                data.insert(key, bytes::encode(text.as_bytes()).into());
            }
        }
        fill(fields, "type", "Opaque");
    }

    fn field_selectors(&self) -> &'static [(&'static str, &'static str)] {
        &[("type", "/type")]
    }
}

impl Validation for Secrets {
    fn validate(&self, secret: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(secret, causes);
    }

    /// The type says how the data is read, so it never changes.
    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        check_immutable(before, after, causes);
        causes.unchanged(before, after, "/type");
    }
}

impl TableConvertor for Secrets {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(Secrets: CreateStrategy, UpdateStrategy, DeleteStrategy, Allocation);

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("Type"), column("Data"), column("Age")],
    cells: |object, now| {
        let kind = object.text("/type").unwrap_or("");
        vec![name(object), kind.into(), count(object, &["/data"]), age(object, now)]
    },
};

fn check(object: &Object, causes: &mut Causes) {
    let value = object.shallow();
    let path = Path::root("data");
    let mut bytes = 0;
    for (key, data) in entries(value, "data") {
        causes.invalid_all(&path.key(key), key, names::config_key(key));
        bytes += data::length(true, data);
    }
    if bytes > data::BYTES_MAX {
        causes.too_long(&path, data::BYTES_MAX);
    }
    check_type(object, &path, causes);
}

/// Validates the keys that each type of Secret requires.
fn check_type(object: &Object, path: &Path, causes: &mut Causes) {
    let data = |key: &str| object.get("/data").and_then(|data| data.get(key));
    let needed: &[&str] = match object.text("/type").unwrap_or("") {
        "kubernetes.io/tls" => &["tls.crt", "tls.key"],
        "kubernetes.io/dockerconfigjson" => &[".dockerconfigjson"],
        "kubernetes.io/dockercfg" => &[".dockercfg"],
        "kubernetes.io/ssh-auth" => &["ssh-privatekey"],
        "kubernetes.io/basic-auth" if data("username").or_else(|| data("password")).is_none() => {
            &["username", "password"]
        }
        ACCOUNT_TOKEN => {
            if object.annotation(ACCOUNT_NAME).is_none_or(str::is_empty) {
                causes.required(&Path::root("metadata.annotations").key(ACCOUNT_NAME), "");
            }
            return;
        }
        _ => return,
    };
    for key in needed {
        let Some(value) = data(key).filter(|value| *value != "" || *key != "ssh-privatekey") else {
            causes.required(&path.key(key), "");
            continue;
        };
        let bytes = bytes::decode(value.as_str().unwrap_or("")).unwrap_or_default();
        if key.starts_with(".docker")
            && let Err(error) = serde_json::from_slice::<serde_json::Map<String, Value>>(&bytes)
        {
            let why = error.to_string();
            causes.invalid(&path.key(key), "<secret contents redacted>", &why);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validate::testing::fields;

    #[test]
    fn typed_secrets_hold_what_their_type_says() {
        let tls = json!({"type": "kubernetes.io/tls", "data": {"tls.crt": ""}});
        assert_eq!(fields(check, tls), ["data[tls.key]"]);
        let login =
            |data: Value| fields(check, json!({"type": "kubernetes.io/basic-auth", "data": data}));
        assert!(login(json!({"password": ""})).is_empty());
        assert_eq!(login(json!({})), ["data[username]", "data[password]"]);
        let pull = |text: &str| {
            let data = json!({".dockerconfigjson": bytes::encode(text.as_bytes())});
            fields(check, json!({"type": "kubernetes.io/dockerconfigjson", "data": data})).len()
        };
        assert_eq!((pull("{\"auths\": {}}"), pull("auths")), (0, 1));
        let token = json!({"type": "kubernetes.io/service-account-token"});
        assert_eq!(
            fields(check, token),
            ["metadata.annotations[kubernetes.io/service-account.name]"]
        );
    }

    #[test]
    fn plain_secrets_are_encoded() {
        let value = json!({"stringData": {"a": "hello"}, "data": {"b": "eA=="}});
        let mut object = Object::from_value(value).expect("an object");
        Secrets.set_defaults(&mut object);
        let expected = json!({"data": {"a": "aGVsbG8=", "b": "eA=="}, "type": "Opaque"});
        assert_eq!(object.as_value(), &expected);
    }
}
