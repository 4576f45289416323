//! The messages of a search, and how its lines are printed.

use std::io::IsTerminal as _;

use serde::Deserialize;

use super::Args;
use crate::print::escape;

/// Red is left out, since it would look like an error.
const COLOURS: [u8; 10] = [32, 33, 34, 35, 36, 92, 93, 94, 95, 96];
const DIM: &str = "\x1b[2m";
const PLAIN: &str = "\x1b[0m";

/// One line of the server's answer.
#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(super) enum Message {
    Applied {
        parameters: Vec<String>,
    },
    Line(Box<Line>),
    Unreachable {
        node: String,
        error: String,
    },
    Reachable {
        node: String,
    },
    End {
        truncated: bool,
        #[serde(rename = "continue")]
        next: Option<String>,
    },
    #[serde(other)]
    Other,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Line {
    pub(super) time: String,
    pub(super) node: String,
    pub(super) namespace: String,
    pub(super) pod: String,
    pub(super) uid: String,
    pub(super) container: String,
    pub(super) restart_count: u32,
    pub(super) text: String,
    pub(super) context: bool,
    pub(super) gone: bool,
}

#[derive(Debug, Default)]
pub(super) struct Printer {
    is_json: bool,
    has_prefix: bool,
    has_namespace: bool,
    has_time: bool,
    has_colour: bool,
    /// The text is printed as the container wrote it, as kubectl does. Never to a terminal.
    is_verbatim: bool,
}

impl Printer {
    pub(super) fn for_search(args: &Args) -> Self {
        let no_colour = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self {
            is_json: args.output.is_some(),
            has_prefix: args.prefix.unwrap_or(true),
            has_namespace: args.all_namespaces,
            has_time: args.timestamps,
            has_colour: std::io::stdout().is_terminal() && !no_colour,
            is_verbatim: false,
        }
    }

    pub(super) fn for_pod(args: &Args, has_many_containers: bool) -> Self {
        let has_prefix = args.prefix.unwrap_or(has_many_containers && !args.all_containers);
        let is_verbatim = !std::io::stdout().is_terminal();
        Self { has_prefix, has_time: args.timestamps, is_verbatim, ..Self::default() }
    }

    /// Appends a line, which the server has sent as `json`.
    pub(super) fn write(&self, out: &mut String, line: &Line, json: &str) {
        if self.is_json {
            // JSON lets DEL and the C1 controls stand, which a terminal obeys.
            for letter in json.chars() {
                if letter.is_control() {
                    out.push_str(&format!("\\u{:04x}", u32::from(letter)));
                } else {
                    out.push(letter);
                }
            }
            return out.push('\n');
        }
        if self.has_prefix {
            let first = if self.has_namespace { &line.namespace } else { "pod" };
            let prefix = format!("[{first}/{}/{}]", line.pod, line.container);
            if self.has_colour {
                let hash =
                    prefix.bytes().fold(0, |sum, byte| (sum * 31 + usize::from(byte)) % 9973);
                let colour = format!("\x1b[{}m", COLOURS[hash % COLOURS.len()]);
                out.extend([&colour, &*as_text(&prefix), PLAIN, " "]);
            } else {
                out.extend([&*as_text(&prefix), " "]);
            }
        }
        if self.has_time {
            out.extend([&*as_text(&line.time), " "]);
        }
        if self.is_verbatim {
            return out.extend([&line.text, "\n"]);
        }
        let (before, after) = if self.has_colour && line.context { (DIM, PLAIN) } else { ("", "") };
        out.extend([before, &as_text(&line.text), after, "\n"]);
    }
}

/// A line without its colours, and with all else that would command a terminal made visible.
pub(super) fn as_text(line: &str) -> String {
    let plain = without_colours(line.strip_suffix('\r').unwrap_or(line));
    base::text::printable(&escape(&plain)).into_owned()
}

/// Many programs colour their logs, which would be unreadable once escaped.
fn without_colours(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let command =
            part.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == ';');
        plain.extend(command.strip_prefix('m').map_or(["\x1b[", part], |rest| ["", rest]));
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_a_search_cannot_move_the_cursor() {
        let text = "\x1b[1;31mred\x1b[0m \x1b[2Aup\rover\r".to_owned();
        let pod = "web".to_owned();
        let container = "app".to_owned();
        let line = Line { pod, container, text, context: true, ..Line::default() };
        let printed = |printer: Printer| {
            let mut out = String::new();
            Printer { has_prefix: true, ..printer }.write(&mut out, &line, "");
            out
        };
        assert_eq!(printed(Printer::default()), "[pod/web/app] red ^[[2Aup\\rover\n");
        let coloured = printed(Printer { has_colour: true, ..Printer::default() });
        assert!(coloured.ends_with("m[pod/web/app]\x1b[0m \x1b[2mred ^[[2Aup\\rover\x1b[0m\n"));
    }

    #[test]
    fn no_control_character_is_printed_as_text_or_as_json() {
        let controls = String::from_iter(
            ('\0'..'\u{a0}').filter(|letter| letter.is_control() && *letter != '\t'),
        );
        assert!(!as_text(&controls).contains(char::is_control));
        let mut out = String::new();
        let json = serde_json::json!(controls).to_string();
        Printer { is_json: true, ..Printer::default() }.write(&mut out, &Line::default(), &json);
        assert!(!out.trim_end().contains(char::is_control));
        assert_eq!(serde_json::from_str::<String>(&out).expect("JSON"), controls);
    }
}
