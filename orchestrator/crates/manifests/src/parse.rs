//! The objects that one file declares. Pure.

use std::sync::Arc;

use serde_json::Value;
use serde_saphyr::granit_parser::Parser;

use crate::text::LineError;
use api::Object;
use api::decode::{self, Format};

/// `kubectl get -o yaml` prints these, and an apply would refuse them.
const SERVER_FIELDS: [&str; 6] =
    ["uid", "resourceVersion", "generation", "creationTimestamp", "managedFields", "selfLink"];

/// One object of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Document {
    pub(crate) file: String,
    /// Where its YAML document or JSON value begins.
    pub(crate) line: usize,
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

    /// Whether both declare the same, wherever they stand.
    pub(crate) fn same_object(&self, other: &Self) -> bool {
        self.json == other.json
    }
}

/// Parses a file. One mistake rejects all of it.
pub(crate) fn documents(file: &str, text: &str) -> Result<Vec<Document>, LineError> {
    let is_json = file.to_ascii_lowercase().ends_with(".json");
    let mut documents = Vec::new();
    for (line, value) in if is_json { json_values(text)? } else { yaml_values(text)? } {
        collect(file, line, value, &mut documents).map_err(|why| LineError::new(line, why))?;
    }
    Ok(documents)
}

fn json_values(text: &str) -> Result<Vec<(usize, Value)>, LineError> {
    let mut stream = serde_json::Deserializer::from_str(text).into_iter();
    let (mut values, mut line, mut counted) = (Vec::new(), 1, 0);
    loop {
        let start = text.len() - text[stream.byte_offset()..].trim_start().len();
        line += text[counted..start].matches('\n').count();
        counted = start;
        match stream.next() {
            None => return Ok(values),
            Some(Ok(value)) => values.push((line, value)),
            Some(Err(error)) => return Err(LineError::new(error.line(), error.to_string())),
        }
    }
}

/// Splits at `---` as kubectl does, and decodes each document as the API server does.
fn yaml_values(text: &str) -> Result<Vec<(usize, Value)>, LineError> {
    let is_marker = |line: &str| {
        let rest = line.strip_prefix("---");
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\t', '\n']))
    };
    let is_content = |line: &&str| {
        let rest = if is_marker(line) { line[3..].trim() } else { line.trim() };
        !rest.is_empty() && !rest.starts_with(['#', '%']) && rest != "..."
    };
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    let (mut values, mut before) = (Vec::new(), 0);
    for lines in lines.chunk_by(|_, next| !is_marker(next)) {
        if let Some(index) = lines.iter().position(is_content) {
            let (document, line) = (lines.concat(), before + index + 1);
            match decode::value(document.as_bytes(), Format::Yaml) {
                Ok((value, _)) => values.push((line, value)),
                Err(status) => {
                    // The further lines of the decoder's message quote the file.
                    let why = status.message.lines().next().unwrap_or_default();
                    let error = syntax_error(&document, before);
                    return Err(error.unwrap_or_else(|| LineError::new(line, why)));
                }
            }
        }
        before += lines.len();
    }
    Ok(values)
}

fn syntax_error(document: &str, lines_before: usize) -> Option<LineError> {
    let error = Parser::new_from_str(document).find_map(Result::err)?;
    let error = LineError::syntax(document, &error);
    Some(LineError::new(lines_before + error.line, error.message))
}

/// Adds an object, or the items of a list.
fn collect(file: &str, line: usize, value: Value, to: &mut Vec<Document>) -> Result<(), String> {
    let mut object = match value {
        Value::Null => return Ok(()),
        Value::Array(items) => {
            return items.into_iter().try_for_each(|item| collect(file, line, item, to));
        }
        value => Object::from_value(value).ok_or("this is not a Kubernetes object")?,
    };
    if let Some(item_kind) = object.kind().strip_suffix("List")
        && object.get("/items").is_some()
    {
        for mut item in object.items("/items").iter().cloned() {
            // The API server leaves the type out of the items of a PodList.
            if item.is_object() && item.get("kind").is_none() {
                item["apiVersion"] = object.api_version().into();
                item["kind"] = item_kind.into();
            }
            collect(file, line, item, to)?;
        }
        return Ok(());
    }
    if !is_installed_by_helm(&object) {
        return Ok(());
    }
    check_identity(file, &object)?;
    for field in SERVER_FIELDS {
        object.remove(&format!("/metadata/{field}"));
    }
    to.push(Document {
        file: file.to_owned(),
        line,
        api_version: object.api_version().to_owned(),
        kind: object.kind().to_owned(),
        namespace: object.namespace().filter(|name| !name.is_empty()).map(str::to_owned),
        name: object.name().to_owned(),
        expires: object.kind() == "Job" && object.int("/spec/ttlSecondsAfterFinished").is_some(),
        json: object.as_value().to_string().into(),
    });
    Ok(())
}

/// `helm template` also prints a chart's tests, and the Jobs that uninstall it.
fn is_installed_by_helm(object: &Object) -> bool {
    let hooks = object.annotation("helm.sh/hook");
    hooks.is_none_or(|hooks| hooks.split(',').any(|hook| hook.trim().ends_with("-install")))
}

fn check_identity(file: &str, object: &Object) -> Result<(), String> {
    if file.rsplit('/').next().is_some_and(|name| name.starts_with("kustomization.")) {
        return Err("kustomizations are not built here; add the output of `kubectl kustomize` \
                    to the folder instead"
            .to_owned());
    }
    for field in ["apiVersion", "kind", "metadata.name"] {
        if object.text(&format!("/{}", field.replace('.', "/"))).is_none_or(str::is_empty) {
            return Err(format!("{field} is missing or not a string"));
        }
    }
    match object.get("/metadata/namespace") {
        None | Some(Value::Null | Value::String(_)) => Ok(()),
        Some(_) => Err("metadata.namespace is not a string; put it in quotes".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(file: &str, text: &str) -> Vec<String> {
        let documents = documents(file, text).expect("it parses");
        documents.iter().map(|one| format!("{}:{}/{}", one.line, one.kind, one.name)).collect()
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
        assert_eq!(names("a.yaml", text), ["5:ConfigMap/a", "17:Pod/d"]);
        let object = documents("a.yaml", text).expect("it parses")[0].object();
        assert_eq!((object.text("/data/inner"), object.uid()), (Some("---\nb: c\n"), ""));
    }

    #[test]
    fn lists_are_unpacked() {
        let text = r#"{"apiVersion": "v1", "kind": "List", "items": [
            {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a"}}]}

            {"apiVersion": "v1", "kind": "PodList", "items": [{"metadata": {"name": "b"}}]}
            {"apiVersion": "x/v1", "kind": "AllowList", "metadata": {"name": "c"}}"#;
        assert_eq!(names("a.json", text), ["1:Secret/a", "4:Pod/b", "5:AllowList/c"]);
    }

    #[test]
    fn mistakes_have_their_line_and_quote_nothing() {
        let good = "apiVersion: v1\nkind: Secret\nmetadata: {name: a}\n---\n";
        for (file, rest, line, says) in [
            ("a.yaml", "a: 1\nb: hunter2: c\n", 6, "not allowed"),
            ("a.yaml", "\nreplicas: hunter2\n", 6, "apiVersion is missing"),
            ("a.yaml", "hunter2\n", 5, "not a Kubernetes object"),
            ("a.yaml", "a:\u{a0}1\nb: 2\n", 5, "no-break space"),
            ("a.yaml", "{apiVersion: v1, kind: Pod, metadata: {generateName: a}}", 5, "name is"),
            ("app/kustomization.yaml", "", 1, "kubectl kustomize"),
            ("a.json", "", 1, "expected value"),
        ] {
            let error = documents(file, &format!("{good}{rest}")).expect_err(rest);
            assert_eq!(error.line, line, "{error:?}");
            assert!(
                error.message.contains(says) && !error.message.contains("hunter2"),
                "{error:?}"
            );
        }
    }
}
