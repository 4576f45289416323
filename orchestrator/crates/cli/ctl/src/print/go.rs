//! Values as Go writes them, since scripts compare kubectl's output byte for byte.

use serde_json::{Number, Value};

use super::entries;

/// JSON indented by four spaces, with a final line break: `-o json`.
pub(crate) fn json(value: &Value) -> String {
    let mut text = String::new();
    write_json(&mut text, value, Some(0));
    text + "\n"
}

/// JSON on one line.
pub(crate) fn compact_json(value: &Value) -> String {
    let mut text = String::new();
    write_json(&mut text, value, None);
    text
}

/// A value as Go's `%v` shows it: `text`, `[a b]`, `map[a:1]`, `<nil>`.
pub(crate) fn plain(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".into(),
        Value::Bool(flag) => flag.to_string(),
        Value::Number(number) => number_text(number, -4..6, 2),
        Value::String(text) => text.clone(),
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(plain)).join(" ")),
        Value::Object(_) => {
            let pairs = entries(value).map(|(key, value)| format!("{key}:{}", plain(value)));
            format!("map[{}]", Vec::from_iter(pairs).join(" "))
        }
    }
}

/// `depth` is the level of indentation; without one, all goes on one line.
fn write_json(text: &mut String, value: &Value, depth: Option<usize>) {
    let (brackets, members): (_, Vec<(Option<&String>, &Value)>) = match value {
        Value::Array(items) => (['[', ']'], items.iter().map(|item| (None, item)).collect()),
        Value::Object(map) => (['{', '}'], map.iter().map(|(k, v)| (Some(k), v)).collect()),
        Value::Number(number) => return text.push_str(&number_text(number, -6..21, 1)),
        Value::String(string) => return write_string(text, string),
        Value::Null | Value::Bool(_) => return text.push_str(&value.to_string()),
    };
    let new_line = |text: &mut String, depth: Option<usize>| {
        if let Some(depth) = depth {
            text.push('\n');
            text.extend(std::iter::repeat_n("    ", depth));
        }
    };
    let inner = depth.map(|depth| depth + 1);
    text.push(brackets[0]);
    for (nth, (key, member)) in members.iter().enumerate() {
        text.extend((nth > 0).then_some(','));
        new_line(text, inner);
        if let Some(key) = key {
            write_string(text, key);
            text.push_str(if depth.is_some() { ": " } else { ":" });
        }
        write_json(text, member, inner);
    }
    new_line(text, depth.filter(|_| !members.is_empty()));
    text.push(brackets[1]);
}

/// Go also escapes the characters that have a meaning in HTML and JavaScript.
fn write_string(text: &mut String, string: &str) {
    for letter in Value::from(string).to_string().chars() {
        match letter {
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                text.push_str(&format!("\\u{:04x}", u32::from(letter)));
            }
            _ => text.push(letter),
        }
    }
}

/// A float whose power of ten is outside `positional` gets an exponent of at least `digits` digits.
fn number_text(number: &Number, positional: std::ops::Range<i32>, digits: usize) -> String {
    let Some(float) = number.as_f64().filter(|_| !number.is_i64()) else {
        return number.to_string();
    };
    let scientific = format!("{float:e}");
    let parts = scientific.split_once('e');
    match parts.and_then(|(mantissa, power)| Some((mantissa, power.parse::<i32>().ok()?))) {
        Some((mantissa, power)) if !positional.contains(&power) => {
            format!("{mantissa}e{power:+0width$}", width = digits + 1)
        }
        _ => float.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_read_as_in_go() {
        let value =
            json!({"a": ["<b>", 1.0, 1234567.5, 1e21, 1e-7, 10_000_000], "b": {}, "c": null});
        assert_eq!(
            compact_json(&value),
            r#"{"a":["\u003cb\u003e",1,1234567.5,1e+21,1e-7,10000000],"b":{},"c":null}"#
        );
        assert_eq!(
            plain(&value),
            "map[a:[<b> 1 1.2345675e+06 1e+21 1e-07 10000000] b:map[] c:<nil>]"
        );
        assert_eq!(
            json(&json!({"a": [1, []]})),
            "{\n    \"a\": [\n        1,\n        []\n    ]\n}\n"
        );
    }
}
