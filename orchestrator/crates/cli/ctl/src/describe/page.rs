//! The text of one description, and the templates from which its lines are made.
//!
//! A template is a line with placeholders for the fields of a value. Tabs separate its columns.
//!
//! | placeholder | stands for |
//! |---|---|
//! | `{spec.type}` | the field as Go prints it, or nothing; `{.}` is the value itself |
//! | `{spec.replicas\|0}` | the text after the bar if the field is absent or empty |
//! | `{spec.priority?}` | the field; without it the whole line is left out |
//! | `{status.startTime:time}` | the field in one of the formats of [`Page::format`] |

use api::LabelSelector;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::Value;

use crate::print::{self, TabWriter, entries, items, plain, text};

pub(super) const NAME: &str = "Name:\t{metadata.name}";
pub(super) const NAMESPACE: &str = "Namespace:\t{metadata.namespace}";
pub(super) const LABELS: &str = "Labels:\t{metadata.labels:labels|<none>}";
pub(super) const ANNOTATIONS: &str = "Annotations:\t{metadata.annotations:annotations|<none>}";
pub(super) const CREATED: &str = "CreationTimestamp:\t{metadata.creationTimestamp:time}";
pub(super) const CONTROLLER: &str = "Controlled By:\t{metadata.ownerReferences:controller?}";

/// Puts the next item of a list below the first.
pub(super) const BELOW: &str = "\n\t";

/// Longer lines of annotations are cut.
pub(super) const LINE_BYTES_MAX: usize = 140;

pub(super) struct Page {
    aligned: String,
    writer: TabWriter,
    now: Timestamp,
    zone: TimeZone,
}

impl Page {
    pub(super) fn new(now: Timestamp, zone: TimeZone) -> Self {
        Self { aligned: String::new(), writer: TabWriter::description(), now, zone }
    }

    /// Adds a line that is no template.
    pub(super) fn line(&mut self, line: &str) {
        self.writer.write(line);
        self.writer.write("\n");
    }

    /// Adds the lines of templates.
    pub(super) fn lines(&mut self, value: &Value, templates: &[&str]) {
        for template in templates {
            if let Some(line) = self.fill(value, template) {
                self.line(&line);
            }
        }
    }

    /// Adds the lines of templates, unless the value is null.
    pub(super) fn optional(&mut self, value: &Value, templates: &[&str]) {
        if !value.is_null() {
            self.lines(value, templates);
        }
    }

    /// Adds the lines of templates for each value.
    pub(super) fn each(&mut self, values: &[Value], templates: &[&str]) {
        values.iter().for_each(|value| self.lines(value, templates));
    }

    /// Adds a heading and a row for each item, unless there are none.
    pub(super) fn section(&mut self, heading: &[&str], list: &Value, row: &str) {
        if !items(list).is_empty() {
            heading.iter().for_each(|line| self.line(line));
            self.each(items(list), &[row]);
        }
    }

    /// Adds a title with a list beside it, or `<none>`.
    pub(super) fn list(&mut self, title: &str, list: impl IntoIterator<Item = String>) {
        let list = Vec::from_iter(list);
        self.line(&format!("{title}:\t{}", or(&list.join(BELOW), "<none>")));
    }

    /// Ends the alignment of all columns.
    pub(super) fn realign(&mut self) {
        self.aligned += &self.writer.flush();
    }

    pub(super) fn finish(mut self) -> String {
        self.realign();
        self.aligned
    }

    /// The text of a template; empty if it is left out.
    pub(super) fn text(&self, value: &Value, template: &str) -> String {
        self.fill(value, template).unwrap_or_default()
    }

    /// The text of a template, unless it is left out.
    pub(super) fn fill(&self, value: &Value, template: &str) -> Option<String> {
        let mut parts = template.split(['{', '}']);
        let mut line = parts.next()?.to_owned();
        while let Some(placeholder) = parts.next() {
            let (field, fallback) = placeholder.split_once('|').unwrap_or((placeholder, ""));
            let (field, is_optional) =
                field.strip_suffix('?').map_or((field, false), |f| (f, true));
            let (path, format) = field.split_once(':').unwrap_or((field, ""));
            let keys = path.split('.').filter(|key| !key.is_empty());
            let shown = match keys.fold(value, |value, key| &value[key]) {
                // Go's zero time.
                Value::Null if format == "time" && field == placeholder => {
                    "Mon, 01 Jan 0001 00:00:00 +0000".into()
                }
                Value::Null => String::new(),
                found => self.format(found, format),
            };
            if is_optional && shown.is_empty() {
                return None;
            }
            line += or(&shown, fallback);
            line += parts.next().unwrap_or("");
        }
        Some(line)
    }

    fn format(&self, value: &Value, format: &str) -> String {
        let time = || api::time::parse(text(value));
        let local = |layout: &str| {
            time()
                .map(|time| time.to_zoned_datetime(self.zone.clone()).strftime(layout).to_string())
        };
        let pairs = || Vec::from_iter(print::pairs(value));
        match format {
            "" => plain(value),
            "time" => local("%a, %d %b %Y %H:%M:%S %z").unwrap_or_default(),
            "go-time" => local("%Y-%m-%d %H:%M:%S %z %Z").unwrap_or_default(),
            "age" => time().map(|since| api::time::age(since, self.now)).unwrap_or_default(),
            "bool" => if *value == true { "True" } else { "False" }.into(),
            "quoted" => value.to_string(),
            "commas" => strings(value).join(","),
            "list" => strings(value).join(", "),
            "pairs" => pairs().join(","),
            "labels" => pairs().join(BELOW),
            "annotations" => annotations(value),
            "selector" => selector(value),
            "controller" => {
                controller(value).map(|owner| self.text(owner, "{kind}/{name}")).unwrap_or_default()
            }
            "modes" => access_modes(value),
            "secret" => secret_reference(value),
            _ => panic!("a template has the unknown format {format:?}"),
        }
    }
}

/// `text`, or `fallback` if it is empty.
pub(super) fn or<'a>(text: &'a str, fallback: &'a str) -> &'a str {
    if text.is_empty() { fallback } else { text }
}

/// The strings of an array.
pub(super) fn strings(list: &Value) -> Vec<&str> {
    items(list).iter().map(text).collect()
}

/// The items of an array, in the order of one of their fields.
pub(super) fn sorted_by(list: &Value, field: &str) -> Vec<Value> {
    let mut sorted = items(list).to_vec();
    sorted.sort_by(|left, right| text(&left[field]).cmp(text(&right[field])));
    sorted
}

/// A `LabelSelector` as the text of `-l`.
pub(super) fn selector(selector: &Value) -> String {
    LabelSelector::from_json(selector).map(|selector| selector.to_text()).unwrap_or_default()
}

/// The controller among owner references.
pub(super) fn controller(owners: &Value) -> Option<&Value> {
    items(owners).iter().find(|owner| owner["controller"] == true)
}

/// `host:port`, with brackets around an IPv6 address.
pub(super) fn host_port(host: &str, port: &Value) -> String {
    api::ip::join_host_port(host, plain(port))
}

/// Cuts a text after `bytes_max` bytes.
pub(super) fn shorten(text: &str, bytes_max: usize) -> String {
    let dots = if text.len() > bytes_max { "..." } else { "" };
    format!("{}{dots}", &text[..text.floor_char_boundary(bytes_max)])
}

/// A value of several lines, or a long one, goes below its key.
fn annotations(map: &Value) -> String {
    let shown =
        entries(map).filter(|(key, _)| *key != "kubectl.kubernetes.io/last-applied-configuration");
    let annotation = |(key, value): (&String, &Value)| {
        let value = text(value).strip_suffix('\n').unwrap_or_else(|| text(value));
        if key.len() + 2 + value.len() <= LINE_BYTES_MAX && !value.contains('\n') {
            return format!("{key}: {value}");
        }
        let line = |line| format!("{BELOW}  {}", shorten(line, LINE_BYTES_MAX - 2));
        format!("{key}:{}", String::from_iter(value.split('\n').map(line)))
    };
    Vec::from_iter(shown.map(annotation)).join(BELOW)
}

fn access_modes(list: &Value) -> String {
    const MODES: [(&str, &str); 4] = [
        ("ReadWriteOnce", "RWO"),
        ("ReadOnlyMany", "ROX"),
        ("ReadWriteMany", "RWX"),
        ("ReadWriteOncePod", "RWOP"),
    ];
    let present = MODES.into_iter().filter(|(mode, _)| strings(list).contains(mode));
    Vec::from_iter(present.map(|(_, short)| short)).join(",")
}

/// The `secretRef` of a volume, which kubectl prints as a Go struct.
fn secret_reference(reference: &Value) -> String {
    let name = text(&reference["name"]);
    match reference["namespace"].as_str() {
        Some(namespace) => format!("&SecretReference{{Name:{name},Namespace:{namespace},}}"),
        None => format!("&LocalObjectReference{{Name:{name},}}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn templates_show_fields_and_fields_stay_text() {
        let now = "2026-01-02T03:09:05Z".parse().expect("a time");
        let mut page = Page::new(now, TimeZone::fixed(jiff::tz::offset(1)));
        let value = json!({
            "a": {"b": "{a.n}\x1b", "n": 0}, "t": "2026-01-02T03:04:05Z", "l": {"x": "1", "y": "2"},
        });
        let templates = [
            "A:\t{a.b} {a.n?} {a.c|<unset>}",
            "Gone:\t{a.c?}",
            "Time:\t{t:time} ({t:age})",
            "Labels:\t{l:labels}",
        ];
        page.lines(&value, &templates);
        let expected = "A:       {a.n}^[ 0 <unset>\n\
                        Time:    Fri, 02 Jan 2026 04:04:05 +0100 (5m)\n\
                        Labels:  x=1\n         y=2\n";
        assert_eq!(page.finish(), expected);
    }

    #[test]
    fn a_long_text_is_cut_between_characters() {
        assert_eq!(shorten("aéb", 2), "a...");
        assert_eq!(shorten("aéb", 4), "aéb");
    }
}
