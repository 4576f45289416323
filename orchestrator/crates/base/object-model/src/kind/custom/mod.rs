//! The strategy of a custom resource: a kind that is added at run time.
//!
//! A CustomResourceDefinition names the kind, and [`Custom`] derives paths, columns and
//! subresources from it. Each served version is a kind of its own. These kinds share one table of
//! all versions, served or not, because stored objects and their managers can be of any version.
//! What a version's schema demands of an object is left to a [`Schema`].

use std::fmt::Debug;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Map, Value, json};

use super::strategy::{
    CreateStrategy, KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};
use super::{Kind, Resource, version_priority};
use crate::LabelSelector;
use crate::jsonpath::ColumnPath;
use crate::object::Object;
use crate::status::Cause;
use crate::time;
use crate::validate::error::{Causes, Path, text};
use crate::validate::{Limits, names};

/// The text of a table's row, beyond which its further long cells stay empty: any number of columns
/// can show the same large field.
const ROW_BYTES_MAX: usize = 64 << 10;
const SHORT_CELL_BYTES: usize = 256;

/// The structural schema of one version, with its validation rules.
pub trait Schema: Debug + Send + Sync {
    /// The schema as OpenAPI.
    fn openapi(&self) -> &Value;

    /// A copy for one use. Unlike [`Self::openapi`], it leaves no parsed schema in memory.
    fn to_openapi(&self) -> Value;

    /// Drops the unknown fields outside `metadata`.
    fn prune(&self, fields: &mut Map<String, Value>);

    /// Drops all unknown fields and returns their paths, or a type error in `metadata`.
    fn prune_with_metadata(&self, fields: &mut Map<String, Value>) -> Result<Vec<String>, String>;

    /// Sets the absent fields that have a default.
    fn set_defaults(&self, fields: &mut Map<String, Value>);

    /// Checks types, formats and bounds, wherever `after` differs from the stored object.
    fn check(&self, before: Option<&Object>, after: &Object, causes: &mut Causes);

    /// Like [`Self::check`], for an update of the `status` subresource.
    fn check_status(&self, before: &Object, after: &Object, causes: &mut Causes);

    /// Checks the rules of `x-kubernetes-validations`. It comes last: some errors stop the rules.
    fn check_rules(&self, before: Option<&Object>, after: &Object, causes: &mut Causes);
}

/// Reads the `openAPIV3Schema` of a version.
pub type Compile = fn(Value) -> Box<dyn Schema>;

/// The kinds that a definition adds, the storage version first.
pub fn kinds_of(definition: &Object, compile: Compile) -> Vec<Kind> {
    let specs = definition.items("/spec/versions");
    let Some(storage) = specs.iter().position(|spec| spec["storage"] == true) else {
        return Vec::new();
    };
    let versions: Arc<[Version]> =
        specs.iter().map(|spec| Version::new(definition, spec, compile)).collect();

    let stored = Custom::kind(&versions, storage, None);
    let others = (0..versions.len())
        .filter(|index| *index != storage && versions[*index].resource.served)
        .map(|index| Custom::kind(&versions, index, Some(stored.clone())));
    std::iter::once(stored.clone()).chain(others).collect()
}

/// A custom resource in any version of its definition, served or not. `None` for an unknown
/// version, and for a built-in kind.
pub fn in_version(kind: &Kind, api_version: &str) -> Option<Kind> {
    let stored = kind.stored();
    let custom = stored.scheme().custom_resource()?;
    let index = custom.index_of(api_version)?;
    if index == custom.index {
        return Some(stored.clone());
    }
    Some(Custom::kind(&custom.versions, index, Some(stored.clone())))
}

/// Gives a custom object the defaults of the version that it names, which need not be that of
/// `kind`. The schema may have gained defaults since the object was stored.
pub fn set_stored_defaults(kind: &Custom, object: &mut Object) {
    if let Some(index) = kind.index_of(object.api_version()) {
        kind.versions[index].schema.set_defaults(object.fields_mut());
    }
}

/// Drops the fields of a custom object that the version of `kind` does not have.
pub fn prune(kind: &Custom, object: &mut Object) {
    kind.own().schema.prune(object.fields_mut());
}

/// The strategy of one version of a custom resource.
#[derive(Debug)]
pub struct Custom {
    /// All versions of its definition, served or not.
    versions: Arc<[Version]>,
    /// The position of this version in `versions`.
    index: usize,
    /// The storage version, if it is not this one.
    stored: Option<Kind>,
}

/// One entry of a definition's `spec.versions`.
#[derive(Debug)]
struct Version {
    api_version: String,
    resource: Resource,
    schema: Box<dyn Schema>,
    columns: Vec<Column>,
    scale: Option<Scale>,
    conversion_webhook: Option<Value>,
    selectable: Vec<(String, String)>,
    deprecation: Option<String>,
}

#[derive(Debug)]
struct Column {
    /// The entry in `columnDefinitions`.
    definition: Value,
    form: String,
    path: Option<ColumnPath>,
}

/// JSON pointers to the numbers of replicas and to the selector.
#[derive(Debug)]
struct Scale {
    spec_replicas: String,
    status_replicas: String,
    selector: Option<String>,
}

impl Version {
    fn new(definition: &Object, version: &Value, compile: Compile) -> Self {
        let subresources = version.get("subresources");
        let scale = subresources.and_then(|subresources| subresources.get("scale")).map(|scale| {
            let pointer = |field: &str| text(scale, field).replace('.', "/");
            let selector = Some(pointer("labelSelectorPath")).filter(|path| !path.is_empty());
            Scale {
                spec_replicas: pointer("specReplicasPath"),
                status_replicas: pointer("statusReplicasPath"),
                selector,
            }
        });
        let mut resource = resource(definition, text(version, "name"));
        resource.served = version["served"] == true;
        if subresources.is_some_and(|subresources| subresources.get("status").is_some()) {
            resource = resource.with_status();
        }
        if scale.is_some() {
            resource = resource.with_scale();
        }
        let schema = version.pointer("/schema/openAPIV3Schema").cloned();
        let schema = compile(schema.unwrap_or_else(|| json!({"type": "object"})));
        let selectable = version["selectableFields"].as_array().into_iter().flatten();
        let selectable = selectable.map(|field| text(field, "jsonPath"));
        let selectable = selectable
            .map(|path| (path.trim_start_matches('.').to_owned(), path.replace('.', "/")))
            .collect();
        Self {
            deprecation: deprecation(definition, version, &resource),
            conversion_webhook: definition.get("/spec/conversion/webhook").cloned(),
            selectable,
            api_version: resource.api_version(),
            resource,
            schema,
            columns: columns(version),
            scale,
        }
    }
}

impl Custom {
    fn kind(versions: &Arc<[Version]>, index: usize, stored: Option<Kind>) -> Kind {
        Kind::new(Self { versions: Arc::clone(versions), index, stored })
    }

    fn own(&self) -> &Version {
        &self.versions[self.index]
    }

    fn index_of(&self, api_version: &str) -> Option<usize> {
        self.versions.iter().position(|version| version.api_version == api_version)
    }

    /// The conversion webhook; `None` if the versions differ in name only.
    pub fn conversion_webhook(&self) -> Option<&Value> {
        self.own().conversion_webhook.as_ref()
    }

    /// The fields that its objects can be selected by, each with its JSON pointer.
    pub fn selectable_fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.own().selectable.iter().map(|(name, pointer)| (&**name, &**pointer))
    }

    /// Checks that the numbers of replicas fit a Scale.
    fn check_scale(&self, object: &Object, causes: &mut Causes) {
        for pointer in
            self.own().scale.iter().flat_map(|scale| [&scale.spec_replicas, &scale.status_replicas])
        {
            let Some(value) = object.get(pointer).filter(|value| !value.is_null()) else {
                continue;
            };
            let why = match value.as_i64() {
                None | Some(..0) => "should be a non-negative integer",
                Some(count) if count > i64::from(i32::MAX) => {
                    "should be less than or equal to 2147483647"
                }
                Some(_) => continue,
            };
            causes.invalid(&Path::root(&pointer.replace('/', ".")), value.clone(), why);
        }
    }

    /// The OpenAPI schema of its objects.
    pub fn schema(&self) -> &Value {
        self.own().schema.openapi()
    }

    /// Whether its definition has this version, served or not.
    pub fn defines(&self, api_version: &str) -> bool {
        self.index_of(api_version).is_some()
    }
}

fn resource(definition: &Object, version: &str) -> Resource {
    let text = |field: &str| definition.text(&format!("/spec/{field}")).unwrap_or("").to_owned();
    let texts = |field: &str| {
        let all = definition.items(&format!("/spec/names/{field}")).iter();
        all.filter_map(|name| Some(name.as_str()?.to_owned())).collect()
    };
    let group = text("group");
    let kind = text("names/kind");
    let plural = text("names/plural");
    let package: Vec<&str> = group.rsplit('.').collect();
    let mut resource = Resource {
        version: version.to_owned(),
        singular: text("names/singular"),
        list_kind: text("names/listKind"),
        short_names: texts("shortNames"),
        categories: texts("categories"),
        namespaced: text("scope") == "Namespaced",
        storage: format!("{group}/{plural}"),
        definition: format!("{}.{version}.{kind}", package.join(".")),
        has_generation: true,
        verbs: super::CUSTOM_VERBS,
        ..Resource::new("", "", "")
    };
    if definition.is_deleting() {
        // A terminating definition accepts no new objects.
        resource.verbs = super::WITHOUT_CREATE;
    }
    Resource { group, kind, plural, ..resource }
}

/// The warning of a deprecated version. By default it names the best version that is newer.
fn deprecation(definition: &Object, version: &Value, resource: &Resource) -> Option<String> {
    if version["deprecated"] != true {
        return None;
    }
    if let Some(own) = version["deprecationWarning"].as_str() {
        return Some(own.to_owned());
    }
    let Resource { group, version, kind, .. } = resource;
    let all = definition.items("/spec/versions").iter();
    let usable = all.filter(|version| version["served"] == true && version["deprecated"] != true);
    let best =
        usable.map(|version| text(version, "name")).max_by_key(|name| version_priority(name));
    let newer = best.filter(|name| version_priority(name) > version_priority(version));
    let advice = newer.map(|name| format!("; use {group}/{name} {kind}")).unwrap_or_default();
    Some(format!("{group}/{version} {kind} is deprecated{advice}"))
}

/// Warns of finalizers without a domain, which built-in kinds reject.
fn finalizer_warnings<'a>(added: impl Iterator<Item = &'a str>) -> Vec<String> {
    let warning = |name: &str| {
        let path = if name.contains('.') { " including a path (/)" } else { "" };
        format!(
            "metadata.finalizers: {name:?}: prefer a domain-qualified finalizer name{path} to avoid \
             accidental conflicts with other finalizer writers"
        )
    };
    added.filter(|name| names::is_unqualified_finalizer(name)).map(warning).collect()
}

fn columns(version: &Value) -> Vec<Column> {
    let column = |spec: &Value| {
        let path = text(spec, "jsonPath");
        let default_description =
            format!("Custom resource definition column (in JSONPath format): {path}");
        let description = Some(text(spec, "description")).filter(|text| !text.is_empty());
        let definition = json!({
            "name": text(spec, "name"), "type": text(spec, "type"), "format": text(spec, "format"),
            "description": description.unwrap_or(&default_description),
            "priority": spec.get("priority").and_then(Value::as_i64).unwrap_or(0),
        });
        Column { definition, form: text(spec, "type").to_owned(), path: ColumnPath::parse(path) }
    };
    let named = version.get("additionalPrinterColumns").and_then(Value::as_array);
    let age = json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"});
    match named.filter(|all| !all.is_empty()) {
        Some(named) => named.iter().map(column).collect(),
        None => {
            // The table describes it, like the `Age` of any kind.
            let mut age = column(&age);
            age.definition["description"] = "".into();
            vec![age]
        }
    }
}

impl Column {
    fn cell(&self, object: &Object, now: Timestamp) -> Value {
        let value = self.path.as_ref().and_then(|path| path.first(object.as_value()));
        let Some(value) = value.filter(|value| !value.is_null()) else { return Value::Null };
        match (self.form.as_str(), value) {
            ("date", Value::String(since)) => match time::parse(since) {
                Some(since) => time::age(since, now).into(),
                None => "<invalid>".into(),
            },
            ("string", Value::String(_)) => value.clone(),
            ("string", other) => other.to_string().into(),
            #[expect(
                clippy::cast_possible_truncation,
                reason = "a number beyond is shown at its limit"
            )]
            ("integer", Value::Number(number)) => {
                number.as_i64().or_else(|| Some(number.as_f64()? as i64)).into()
            }
            ("number", Value::Number(_)) | ("boolean", Value::Bool(_)) => value.clone(),
            _ => Value::Null,
        }
    }
}

impl KindStrategy for Custom {
    fn resource(&self) -> Resource {
        self.own().resource.clone()
    }
}

impl Scheme for Custom {
    fn custom_resource(&self) -> Option<&Self> {
        Some(self)
    }

    fn prune_unknown_fields(&self, value: &mut Value) -> Option<Result<Vec<String>, String>> {
        Some(self.own().schema.prune_with_metadata(value.as_object_mut()?))
    }

    fn openapi_schema(&self) -> Option<Value> {
        let mut schema = self.own().schema.to_openapi();
        if !self.own().selectable.is_empty() {
            let fields = self.own().selectable.iter().map(|(name, _)| json!({"fieldPath": name}));
            schema["x-kubernetes-selectable-fields"] = fields.collect();
        }
        let Resource { group, version, kind, .. } = &self.own().resource;
        schema["x-kubernetes-group-version-kind"] =
            json!([{"group": group, "version": version, "kind": kind}]);
        Some(schema)
    }

    fn set_defaults(&self, object: &mut Object) {
        self.own().schema.set_defaults(object.fields_mut());
    }

    fn storage_kind(&self) -> Option<&Kind> {
        self.stored.as_ref()
    }

    /// Defaults and prunes again: the schema may have changed since the object was written.
    fn convert_from_storage(&self, mut object: Object) -> Object {
        set_stored_defaults(self, &mut object);
        self.own().schema.prune(object.fields_mut());
        object.set("/apiVersion", self.own().api_version.as_str());
        object
    }
}

impl CreateStrategy for Custom {
    /// A status sent on create is dropped.
    fn initial_status(&self, _: &Object) -> Option<Value> {
        Some(Value::Null)
    }

    fn warnings_on_create(&self, object: &Object) -> Vec<String> {
        finalizer_warnings(object.finalizers())
    }
}

impl UpdateStrategy for Custom {
    fn warnings_on_update(&self, before: &Object, after: &Object) -> Vec<String> {
        finalizer_warnings(after.finalizers().filter(|name| !before.has_finalizer(name)))
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn replicas_paths(&self) -> (&str, &str) {
        let scale = self.own().scale.as_ref();
        scale.map_or(("", ""), |scale| (&scale.spec_replicas, &scale.status_replicas))
    }

    fn scale_selector(&self, object: &Object) -> String {
        let pointer = self.own().scale.as_ref().and_then(|scale| scale.selector.as_deref());
        match pointer.and_then(|pointer| object.get(pointer)) {
            Some(Value::String(text)) => text.clone(),
            Some(selector) => LabelSelector::from_json(selector)
                .map_or_else(String::new, |selector| selector.to_text()),
            None => String::new(),
        }
    }
}

impl Validation for Custom {
    fn validate(&self, object: &Object, before: Option<&Object>, _: Limits, causes: &mut Causes) {
        self.own().schema.check(before, object, causes);
        self.check_scale(object, causes);
    }

    fn validate_create(&self, object: &Object, causes: &mut Causes) {
        self.own().schema.check_rules(None, object, causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        self.own().schema.check_rules(Some(before), after, causes);
    }

    fn validate_status_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        self.own().schema.check_status(before, after, causes);
        self.check_scale(after, causes);
        self.own().schema.check_rules(Some(before), after, causes);
    }

    /// The schema ratchets by comparing values. That leaves the faults of metadata, and those of
    /// the numbers of replicas, whose paths start with a dot.
    fn ratchets(&self, _: &Object, _: &Object, fault: &Cause) -> bool {
        fault.field.starts_with("metadata.") || fault.field.starts_with('.')
    }

    fn deprecation_warning(&self) -> Option<&str> {
        self.own().deprecation.as_deref()
    }
}

impl TableConvertor for Custom {
    fn column_definitions(&self) -> Vec<Value> {
        let name = json!({
            "name": "Name", "type": "string", "format": "name", "description": "", "priority": 0,
        });
        std::iter::once(name)
            .chain(self.own().columns.iter().map(|column| column.definition.clone()))
            .collect()
    }

    fn cells(&self, object: &Object, now: Timestamp) -> Vec<Value> {
        let mut row_bytes = 0;
        let others = self.own().columns.iter().map(|column| {
            let cell = column.cell(object, now);
            let bytes = cell.as_str().map_or(0, str::len);
            let fits = row_bytes < ROW_BYTES_MAX || bytes <= SHORT_CELL_BYTES;
            row_bytes += bytes;
            if fits { cell } else { Value::Null }
        });
        std::iter::once(object.name().into()).chain(others).collect()
    }
}

impl_defaults!(Custom: DeleteStrategy, Allocation);
