//! The lines of Prometheus's text format. Pure.
//!
//! This is for pages that must spell their numbers as Go does, or give each sample a timestamp.
//! All other pages are written by `prometheus-client`, through the crate `metrics`.

use std::fmt::{Display, Write as _};

/// The type of a metric family.
#[derive(Clone, Copy)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// Appends the `HELP` and `TYPE` lines that precede the samples of a family.
pub fn write_family(page: &mut String, name: &str, kind: Kind, help: &str) {
    let kind = kind.name();
    writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}").expect("a String takes all");
}

/// Appends one sample, with its labels in the given order. `value` may end in a timestamp.
pub fn write_sample<'a>(
    page: &mut String,
    name: impl Display,
    labels: impl IntoIterator<Item = (&'a str, &'a str)>,
    value: impl Display,
) {
    write!(page, "{name}").expect("a String takes all");

    let mut has_labels = false;
    for (label, text) in labels {
        page.push(if has_labels { ',' } else { '{' });
        write_label(page, label, text);
        has_labels = true;
    }
    if has_labels {
        page.push('}');
    }

    writeln!(page, " {value}").expect("a String takes all");
}

fn write_label(page: &mut String, name: &str, value: &str) {
    page.push_str(name);
    page.push_str("=\"");
    for letter in value.chars() {
        match letter {
            '\\' => page.push_str("\\\\"),
            '"' => page.push_str("\\\""),
            '\n' => page.push_str("\\n"),
            other => page.push(other),
        }
    }
    page.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_keep_their_order_and_are_escaped() {
        let mut page = String::new();
        write_family(&mut page, "t", Kind::Gauge, "Help.");
        write_sample(&mut page, "t", [], 2.0);
        write_sample(&mut page, "t", [("b", "\"\\\n"), ("a", "")], 0.5);
        let expected = r#"# HELP t Help.
# TYPE t gauge
t 2
t{b="\"\\\n",a=""} 0.5
"#;
        assert_eq!(page, expected);
    }
}
