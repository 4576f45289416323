//! Prints the values that a JSONPath template finds, as kubectl does.

use anyhow::Result;
use serde_json::Value;

use super::{compact_json, json, plain};
use api::jsonpath::{Missing, Template};

/// The values of each path, separated by spaces; with `as_json`, as one JSON array each.
pub(crate) fn render(
    template: &Template,
    value: &Value,
    missing: Missing,
    as_json: bool,
) -> Result<String> {
    let show = |value: &Value| match value {
        Value::Null | Value::Array(_) | Value::Object(_) => compact_json(value),
        _ => plain(value),
    };
    let show_all = |values: Vec<&Value>| match as_json {
        true => json(&values.into_iter().cloned().collect()),
        false => Vec::from_iter(values.into_iter().map(show)).join(" "),
    };
    Ok(template.find(value, missing)?.into_iter().map(show_all).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn printed(template: &str, missing: Missing) -> String {
        let list = json!({"kind": "List", "items": [
            {"name": "a", "n": 1, "labels": {"x.y/z": "1"}, "up": true},
            {"name": "b)", "n": 2, "ports": [80, 443, 8080]},
        ]});
        let text =
            Template::parse(template).and_then(|parsed| render(&parsed, &list, missing, false));
        text.unwrap_or_else(|error| format!("error: {error}"))
    }

    #[test]
    fn templates_print_values() {
        for (template, expected) in [
            ("kind is {.kind}!", "kind is List!"),
            ("{$.items[*].name}", "a b)"),
            ("{..n}", "1 2"),
            ("{.items[-1].ports[0:3:2]} {.items[1].ports[-2:]}", "80 8080 443 8080"),
            ("{.items[*]['name', 'n']}", "a b) 1 2"),
            (r"{.items[0].labels.x\.y/z}{.items[0].labels['x\.y/z']}", "11"),
            ("{.items[0].labels}{.items[0].labels.*}", r#"{"x.y/z":"1"}1"#),
            (r#"{.items[?(@.name=="b)")].n}"#, "2"),
            ("{.items[?(@.n <= 1)].name}{.items[?(@.ports)].n}{.items[?(@.up!=false)].n}", "a21"),
            (
                r#"{range .items[*]}{.n}:{range .ports[*]}{@},{end}{"}\n"}{end}"#,
                "1:}\n2:80,443,8080,}\n",
            ),
            (r"{'\t\x41\u00e9\101'}{.absent.field}", "\tAéA"),
        ] {
            assert_eq!(printed(template, Missing::Ignore), expected, "{template}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (template, expected) in [
            ("{.kind", "unclosed action"),
            ("{.items[0}", "unterminated array"),
            ("{.items[x]}", "invalid array index x"),
            ("{.items[::0]}", "step must be > 0"),
            ("{.items[?(@.n=1)]}", "unrecognized filter operator ="),
            ("{end}", "not in range, nothing to end"),
            ("{kind}", "unrecognized identifier kind"),
            ("{.items[2]}", "array index out of bounds: index 2, length 2"),
            ("{.items[-9223372036854775808:9223372036854775807]}", "array index out of bounds"),
            ("{.items[?(@.n=='1')]}", "incompatible types for comparison"),
            ("{.absent}", "absent is not found"),
        ] {
            let text = printed(template, Missing::Fail);
            assert!(text.starts_with(&format!("error: {expected}")), "{template}: {text}");
        }
    }
}
