//! The objects that one file declares, as the folder applies them. Pure.

use std::sync::Arc;

use api::Object;
use object_files::{Declared, place};

/// `kubectl get -o yaml` prints these, and an apply would refuse them.
const SERVER_FIELDS: [&str; 6] =
    ["uid", "resourceVersion", "generation", "creationTimestamp", "managedFields", "selfLink"];

/// One object of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Document {
    pub(crate) file: String,
    /// Where its YAML document or JSON value begins. The output of Jsonnet has no lines.
    pub(crate) line: Option<usize>,
    pub(crate) api_version: String,
    pub(crate) kind: String,
    pub(crate) namespace: Option<String>,
    pub(crate) name: String,
    /// A Job with a time to live, which must not run again whenever it has been cleaned up.
    pub(crate) expires: bool,
    /// As text, which takes a tenth of the memory of a tree.
    json: Arc<str>,
}

impl Document {
    pub(crate) fn object(&self) -> Object {
        let value = serde_json::from_str(&self.json).ok();
        value.and_then(Object::from_value).expect("it was encoded from an object")
    }

    /// Its file and line.
    pub(crate) fn place(&self) -> String {
        place(&self.file, self.line)
    }

    /// Whether both declare the same, wherever they stand.
    pub(crate) fn same_object(&self, other: &Self) -> bool {
        self.json == other.json
    }
}

/// What is applied of a file's objects. One mistake rejects all of them.
pub(crate) fn documents(file: &str, declared: Vec<Declared>) -> Result<Vec<Document>, String> {
    let installed = declared.into_iter().filter(|declared| is_installed_by_helm(&declared.object));
    installed.map(|declared| document(file, declared)).collect()
}

fn document(file: &str, Declared { line, mut object }: Declared) -> Result<Document, String> {
    if object.name().is_empty() {
        return Err(format!("{}: metadata.name is missing", place(file, line)));
    }
    for field in SERVER_FIELDS {
        object.remove(&format!("/metadata/{field}"));
    }
    Ok(Document {
        file: file.to_owned(),
        line,
        api_version: object.api_version().to_owned(),
        kind: object.kind().to_owned(),
        namespace: object.namespace().filter(|name| !name.is_empty()).map(str::to_owned),
        name: object.name().to_owned(),
        expires: object.kind() == "Job" && object.int("/spec/ttlSecondsAfterFinished").is_some(),
        json: object.as_value().to_string().into(),
    })
}

/// `helm template` also prints a chart's tests, and the Jobs that uninstall it.
fn is_installed_by_helm(object: &Object) -> bool {
    let hooks = object.annotation("helm.sh/hook");
    hooks.is_none_or(|hooks| hooks.split(',').any(|hook| hook.trim().ends_with("-install")))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn yaml(text: &str) -> Result<Vec<Document>, String> {
        documents("a.yaml", object_files::parse::objects("a.yaml", text).expect("it parses"))
    }

    fn names(text: &str) -> Vec<String> {
        let documents = yaml(text).expect("they have names");
        documents
            .iter()
            .map(|document| format!("{} {}/{}", document.place(), document.kind, document.name))
            .collect()
    }

    #[test]
    fn helm_output_is_read_without_its_tests_and_uninstallers() {
        let text = "\
%YAML 1.1
---
# Source: empty.yaml
--- # Source: map.yaml
apiVersion: v1
kind: ConfigMap
metadata: {name: a, uid: old}
data:
  inner: |
    ---
    b: c
...
---
{apiVersion: v1, kind: Pod, metadata: {name: b, annotations: {helm.sh/hook: test}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: c, annotations: {helm.sh/hook: pre-delete}}}
--- {apiVersion: v1, kind: Pod, metadata: {name: d, annotations: {helm.sh/hook: post-install}}}
---";
        assert_eq!(names(text), ["a.yaml:5 ConfigMap/a", "a.yaml:17 Pod/d"]);
        let object = yaml(text).expect("it parses")[0].object();
        assert_eq!((object.text("/data/inner"), object.uid()), (Some("---\nb: c\n"), ""));
    }

    #[test]
    fn an_object_needs_a_name() {
        let error = yaml("\n{apiVersion: v1, kind: Pod, metadata: {generateName: a}}");
        assert_eq!(error, Err("a.yaml:2: metadata.name is missing".to_owned()));
    }
}
