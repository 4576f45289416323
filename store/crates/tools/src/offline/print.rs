//! Results in the formats of `etcdutl`: one line, JSON, fields, or a table.

use std::io::Write as _;

use super::{BAD_FEATURE, Failure};

/// How a result is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Simple,
    Json,
    Fields,
    Table,
    /// Known and never supported: these results are no messages of the API.
    Protobuf,
}

impl Format {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        match text {
            "simple" => Ok(Self::Simple),
            "json" => Ok(Self::Json),
            "fields" => Ok(Self::Fields),
            "table" => Ok(Self::Table),
            "protobuf" => Ok(Self::Protobuf),
            _ => Err(Failure { code: BAD_FEATURE, text: "unsupported output format".into() }),
        }
    }
}

/// Up to which revision history is forgotten. Before the first compaction the number is one that
/// means none.
pub(super) fn compacted(revision: i64) -> String {
    if revision < 0 { "nothing".to_owned() } else { revision.to_string() }
}

/// One field of a result.
pub(super) struct Field {
    /// Its name in JSON.
    pub(super) json: &'static str,
    /// Its name as a field.
    pub(super) field: &'static str,
    /// Its name above a column.
    pub(super) column: &'static str,
    pub(super) value: serde_json::Value,
    /// As people read it, where that differs.
    pub(super) shown: Option<String>,
}

impl Field {
    fn text(value: &serde_json::Value) -> String {
        value.as_str().map_or_else(|| value.to_string(), str::to_owned)
    }

    fn shown(&self) -> String {
        self.shown.clone().unwrap_or_else(|| Self::text(&self.value))
    }
}

/// Prints a result.
pub(super) fn result(format: Format, fields: &[Field]) -> Result<(), Failure> {
    let shown: Vec<String> = fields.iter().map(Field::shown).collect();
    let text = match format {
        Format::Simple => shown.join(", ") + "\n",
        Format::Json => {
            let pairs = fields.iter().map(|field| format!("\"{}\":{}", field.json, field.value));
            format!("{{{}}}\n", pairs.collect::<Vec<_>>().join(","))
        }
        Format::Fields => fields
            .iter()
            .map(|field| format!("\"{}\" : {}\n", field.field, Field::text(&field.value)))
            .collect(),
        Format::Table => table(fields, &shown),
        Format::Protobuf => {
            let text = "protobuf not supported as output format".into();
            return Err(Failure { code: BAD_FEATURE, text });
        }
    };
    line(text.trim_end())
}

/// Prints a line.
pub(super) fn line(text: &str) -> Result<(), Failure> {
    Ok(writeln!(std::io::stdout(), "{text}")?)
}

fn table(fields: &[Field], shown: &[String]) -> String {
    let heads: Vec<String> = fields.iter().map(|field| field.column.to_uppercase()).collect();
    base::table::framed(&heads, shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As `etcdutl` 3.7.3 printed it.
    #[test]
    fn tables_are_framed() {
        let field = |column, value: &str| Field {
            json: "",
            field: "",
            column,
            value: value.into(),
            shown: None,
        };
        let fields = [
            field("hash", "aadf33e6"),
            field("revision", "7"),
            field("total keys", "3"),
            field("total size", "20 kB"),
            field("version", "3.7.0"),
        ];
        let shown: Vec<String> = fields.iter().map(Field::shown).collect();
        let expected = "\
┌──────────┬──────────┬────────────┬────────────┬─────────┐
│   HASH   │ REVISION │ TOTAL KEYS │ TOTAL SIZE │ VERSION │
├──────────┼──────────┼────────────┼────────────┼─────────┤
│ aadf33e6 │        7 │          3 │      20 kB │   3.7.0 │
└──────────┴──────────┴────────────┴────────────┴─────────┘
";
        assert_eq!(table(&fields, &shown), expected);
    }
}
