//! The lines of a log that are worth reading: its messages, without stacks and usage text. Pure.

use jiff::{SignedDuration, Timestamp};

use super::log::is_error;

/// The last lines that are shown.
const LAST_LINES: usize = 10;
/// The last errors that are shown, however far back they are.
const LAST_ERRORS: usize = 3;
/// A program prints its usage text and exits within this time.
const USAGE_TIME: SignedDuration = SignedDuration::from_secs(1);

/// A line, after the time at which it was written.
pub(super) type Line = (Timestamp, String);

/// Drops blank lines and the frames of stack traces.
pub(super) fn without_frames(lines: &[Line]) -> Vec<Line> {
    let mut kept = Vec::new();
    for (index, (time, line)) in lines.iter().enumerate() {
        // Go and Rust give a function one line, and its file the next.
        let is_function = lines.get(index + 1).is_some_and(|(_, next)| is_source_line(next));
        if !line.trim().is_empty() && !is_frame(line) && (!is_function || is_error(line)) {
            kept.push((*time, line.clone()));
        }
    }
    kept
}

/// A frame as Java, JavaScript, .NET, Python, Ruby, Go or Rust prints it.
fn is_frame(line: &str) -> bool {
    let text = line.trim_start();
    let has_start = ["at ", "File \"", "... "].iter().any(|start| text.starts_with(start));
    (is_indented(line) && has_start) || is_source_line(line)
}

/// An indented line that begins with a place such as `/src/main.go:7`.
fn is_source_line(line: &str) -> bool {
    let place = line.trim_start().trim_start_matches("at ").trim_start_matches("from ");
    let has_number =
        place.split_once(':').is_some_and(|(_, rest)| rest.starts_with(char::is_numeric));
    is_indented(line) && place.starts_with(['/', '.']) && has_number
}

/// Drops the usage text with which a run ends, except for the errors that some programs put after it.
pub(super) fn without_usage(mut lines: Vec<Line>) -> Vec<Line> {
    let Some(&(end, _)) = lines.last() else { return lines };
    let is_start = |(time, line): &Line| {
        line.to_lowercase().starts_with("usage") && end.duration_since(*time) < USAGE_TIME
    };
    let Some(start) = lines.iter().position(is_start) else { return lines };

    // Its first line stays, and shows that the program has refused its arguments.
    let rest = lines.split_off(start + 1);
    lines.extend(rest.into_iter().filter(|(_, line)| !is_indented(line) && is_error(line)));
    lines
}

/// The last errors and the last lines, in their order. `...` stands for those between them.
pub(super) fn shown(lines: &[String]) -> Vec<&str> {
    let (earlier, last) = lines.split_at(lines.len().saturating_sub(LAST_LINES));
    let wanted = LAST_ERRORS.saturating_sub(last.iter().filter(|line| is_error(line)).count());
    let errors = earlier.iter().rev().filter(|line| is_error(line)).take(wanted);

    let mut shown: Vec<&str> = errors.map(String::as_str).collect();
    shown.reverse();
    if !shown.is_empty() {
        shown.push("...");
    }
    shown.extend(last.iter().map(String::as_str));
    shown
}

fn is_indented(line: &str) -> bool {
    line.starts_with(char::is_whitespace)
}

#[cfg(test)]
mod tests {
    use crate::why::observed_tests::{NOW, pod};
    use crate::why::{Log, Run};

    #[test]
    fn a_crash_shows_its_error_and_neither_stack_nor_usage() {
        for (head, repeated, end, expected) in [
            ("Caused by: a.BException: no user", "\tat a.B.c(B.java:1)", "", 1),
            ("panic: no user", "main.run(0x1)\n\t/src/main.go:7 +0x1d", "", 1),
            ("Traceback:", "  File \"a.py\", line 1, in b", "KeyError: no user", 2),
            ("-x is no user flag\nUsage of app:", "  -log level\n    \tinfo or error", "", 2),
            ("usage: app [-h]", "  [--flag FLAG]", "app: error: no user", 2),
            ("no user in any of:\n  /etc/users", "", "", 2),
            ("FATAL no user", "closing a pool", "", 12),
        ] {
            let text = format!("{head}\n{}{end}", format!("{repeated}\n").repeat(20));
            let run = Run { container: "c".into(), previous: true, is_unwell: true };

            let shown = Log::parse(run, &text, NOW).findings(&pod("web")).remove(0).details;
            let has_cause = shown.iter().any(|line| line.contains("no user"));
            assert!(has_cause && shown.len() == expected, "{shown:#?}");
        }
    }
}
