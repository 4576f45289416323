//! The paths of a kind and their operations, under the ids and tags from which generators of clients
//! make the names of methods and classes.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::{reference, root};
use crate::patch::{APPLY, JSON, MERGE, STRATEGIC};
use api::kinds::{Kind, SubresourceInfo};
use api::schema::DELETE_OPTIONS;

const STATUS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Status";

// Query parameters: the name, and the type where that is not a string.
const SELECT: &str =
    "continue fieldSelector labelSelector limit:integer resourceVersion resourceVersionMatch";
const WATCH: &str =
    "allowWatchBookmarks:boolean sendInitialEvents:boolean timeoutSeconds:integer watch:boolean";
const WRITE: &str = "dryRun fieldManager fieldValidation";
const DELETE: &str = "dryRun gracePeriodSeconds:integer orphanDependents:boolean propagationPolicy";
const ATTACH: &str = "container stderr:boolean stdin:boolean stdout:boolean tty:boolean";
const LOG: &str = "container follow:boolean limitBytes:integer previous:boolean sinceSeconds:integer \
                   tailLines:integer timestamps:boolean";

/// How a verb of discovery appears in OpenAPI.
struct Verb {
    method: &'static str,
    action: &'static str,
    /// The first word of the operation's id.
    word: &'static str,
    query: &'static [&'static str],
}

impl Verb {
    /// `None` for a watch, which is a parameter of a list.
    fn new(verb: &str) -> Option<Self> {
        let (method, action, word, query): (_, _, _, &[&str]) = match verb {
            "get" => ("get", "get", "read", &[]),
            "list" => ("get", "list", "list", &[SELECT, WATCH]),
            "create" => ("post", "post", "create", &[WRITE]),
            "update" => ("put", "put", "replace", &[WRITE]),
            "patch" => ("patch", "patch", "patch", &[WRITE, "force:boolean"]),
            "delete" => ("delete", "delete", "delete", &[DELETE]),
            "deletecollection" => ("delete", "deletecollection", "delete", &[DELETE, SELECT]),
            _ => return None,
        };
        Some(Self { method, action, word, query })
    }

    /// The same on a sub-resource.
    fn on(self, sub: &SubresourceInfo) -> Self {
        let query: &[&str] = match sub.name {
            "log" => return Self { query: &[LOG], ..self },
            "attach" => &[ATTACH],
            "exec" => &[ATTACH, "command"],
            "portforward" => &["ports:integer"],
            "proxy" => &[],
            _ => return self,
        };
        Self { action: "connect", word: "connect", query, ..self }
    }
}

/// The paths of a kind, and the definitions that they refer to.
#[derive(Default)]
pub(super) struct Paths {
    pub(super) items: Map<String, Value>,
    pub(super) definitions: BTreeSet<String>,
}

impl Paths {
    pub(super) fn of(kind: &Kind) -> Self {
        let mut paths = Self::default();
        paths.add(kind);
        paths
    }

    fn add(&mut self, kind: &Kind) {
        let base = root(&kind.group, &kind.version);
        let (scope, within) =
            if kind.namespaced { ("/namespaces/{namespace}", "Namespaced") } else { ("", "") };
        let collection = format!("/{base}{scope}/{}", kind.plural);
        let noun = format!("{within}{}", kind.kind);
        let item = format!("{collection}/{{name}}");
        for verb in kind.verbs.iter().copied().filter_map(Verb::new) {
            let is_collective = matches!(verb.action, "list" | "post" | "deletecollection");
            self.operation(
                if is_collective { &collection } else { &item },
                &verb,
                &noun,
                kind,
                None,
            );
            if verb.action == "list" && kind.namespaced {
                let noun = format!("{}ForAllNamespaces", kind.kind);
                self.operation(&format!("/{base}/{}", kind.plural), &verb, &noun, kind, None);
            }
        }
        for sub in &kind.subresources {
            let path = format!("{item}/{}", sub.name);
            let noun = format!("{noun}{}", title(sub.name));
            for verb in sub.verbs.iter().copied().filter_map(Verb::new) {
                self.operation(&path, &verb.on(sub), &noun, kind, Some(sub));
            }
        }
    }

    fn operation(
        &mut self,
        path: &str,
        verb: &Verb,
        noun: &str,
        kind: &Kind,
        sub: Option<&SubresourceInfo>,
    ) {
        let group = title(if kind.group.is_empty() {
            "core"
        } else {
            kind.group.trim_end_matches(".k8s.io")
        });
        let infix = match verb.action {
            "connect" => verb.method,
            "deletecollection" => "collection",
            _ => "",
        };
        let (first, rest) = group.split_at_checked(1).unwrap_or_default();
        let gvk = sub.map_or([&kind.group, &kind.version, &kind.kind], |sub| {
            [&sub.group, &sub.version, &sub.kind]
        });
        let mut operation = self.bodies(verb, kind, sub);
        operation["operationId"] =
            [verb.word, &group, &title(&kind.version), &title(infix), noun].concat().into();
        operation["tags"] = json!([format!("{}{rest}_{}", first.to_lowercase(), kind.version)]);
        operation["x-kubernetes-action"] = verb.action.into();
        operation["x-kubernetes-group-version-kind"] =
            json!({"group": gvk[0], "version": gvk[1], "kind": gvk[2]});
        if !verb.query.is_empty() {
            operation["parameters"] =
                verb.query.iter().flat_map(|some| some.split(' ')).map(query_parameter).collect();
        }
        self.items.entry(path).or_insert_with(|| path_item(path))[verb.method] = operation;
    }

    /// The request body and the responses of an operation.
    fn bodies(&mut self, verb: &Verb, kind: &Kind, sub: Option<&SubresourceInfo>) -> Value {
        let content = match (verb.action, sub) {
            (action, Some(sub)) if action == "connect" || sub.name == "log" => {
                json!({"*/*": {"schema": {"type": "string"}}})
            }
            (_, Some(sub)) if sub.kind != kind.kind => {
                let package = sub.group.split_terminator('.').next().unwrap_or("core");
                self.content(&format!("io.k8s.api.{package}.{}.{}", sub.version, sub.kind))
            }
            ("list", _) => self.content(&format!("{}List", kind.definition)),
            ("deletecollection", _) => self.content(STATUS),
            ("delete", _) if !kind.returns_deleted => self.content(STATUS),
            _ => self.content(&kind.definition),
        };
        let mut operation = json!({"responses": {
            "200": {"description": "OK", "content": content},
            "401": {"description": "Unauthorized"},
        }});
        if matches!(verb.action, "post" | "put" | "patch") {
            operation["responses"]["201"] = json!({"description": "Created", "content": content});
        }
        operation["requestBody"] = match verb.action {
            "post" | "put" => json!({"content": content, "required": true}),
            "patch" => json!({"content": patches(kind), "required": true}),
            "delete" | "deletecollection" => json!({"content": self.content(DELETE_OPTIONS)}),
            _ => return operation,
        };
        operation
    }

    fn content(&mut self, definition: &str) -> Value {
        self.definitions.insert(definition.to_owned());
        json!({"application/json": {"schema": {"$ref": reference(definition)}}})
    }
}

/// Clients read here that custom resources take no strategic merge patch.
fn patches(kind: &Kind) -> Value {
    let strategic = kind.scheme().custom_resource().is_none().then_some(STRATEGIC);
    let types = [APPLY, JSON, MERGE].into_iter().chain(strategic);
    types.map(|name| (name, json!({"schema": {"type": "object"}}))).collect()
}

fn query_parameter(text: &str) -> Value {
    let (name, of) = text.split_once(':').unwrap_or((text, "string"));
    json!({"name": name, "in": "query", "schema": {"type": of, "uniqueItems": true}})
}

fn path_item(path: &str) -> Value {
    let names = path.rsplit('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    let parameter =
        |name| json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}});
    let parameters: Vec<Value> = names.map(parameter).collect();
    if parameters.is_empty() { json!({}) } else { json!({"parameters": parameters}) }
}

/// `rbac.authorization` as `RbacAuthorization`.
fn title(name: &str) -> String {
    let words = name.split(['.', '-']).filter_map(|word| word.split_at_checked(1));
    words.map(|(first, rest)| first.to_uppercase() + rest).collect()
}
