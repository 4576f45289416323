//! Traces as the runtimes and their loggers write them.

use super::*;

const SECOND: i64 = 1_000_000_000;

fn letter(level: Option<Level>) -> char {
    level.map_or('-', |level| char::from(b"tdiwef"[level as usize]))
}

#[test]
fn a_trace_has_the_level_of_its_entry_and_ends_with_its_last_line() {
    let mut entries = Entries::default();
    for (number, case) in (1..).zip(include_str!("cases.txt").lines()) {
        let Some((expected, line)) = case.split_once('|') else {
            entries = Entries::default();
            continue;
        };
        let level = entries.level(line.as_bytes(), Output::Stderr, 0);
        assert_eq!(letter(level).to_string(), expected, "cases.txt:{number}: {line}");
    }
}

#[test]
fn the_lines_of_an_entry_have_one_number() {
    let mut entries = Entries::default();
    let (mut title, mut last) = ("", None);
    let mut sizes = std::collections::BTreeMap::<&str, Vec<usize>>::new();
    for case in include_str!("cases.txt").lines() {
        let Some((_, line)) = case.split_once('|') else {
            (entries, title, last) = (Entries::default(), case, None);
            continue;
        };
        let Some(number) = entries.number(line.as_bytes(), Output::Stderr, 0) else { continue };
        let own = sizes.entry(title).or_default();
        own.extend((last.replace(number) != Some(number)).then_some(0));
        *own.last_mut().unwrap() += 1;
    }
    for (title, expected) in [
        ("Python: a chain, after a warning", &[13][..]),
        (
            "Python: a logged exception with a full name, a syntax error, and a group",
            &[4, 1, 4, 1, 6],
        ),
        ("Java: uncaught", &[8]),
        ("Java: Spring Boot, and exceptions below other levels", &[5, 5, 3, 1]),
        ("Go: a panic", &[12]),
        ("Go: net/http and zap", &[4, 5]),
        ("Node: uncaught", &[1, 12, 8]),
        (".NET: uncaught, the console logger and Serilog", &[6, 2, 4, 4]),
        ("Rust: panics, anyhow, and tracing's pretty format", &[7, 4, 4, 3, 1]),
        ("Ruby: uncaught, and Rails", &[2, 3, 2]),
        ("PHP: uncaught, and Laravel", &[7, 4]),
    ] {
        assert_eq!(sizes[title], expected, "{title}");
    }
}

#[test]
fn an_entry_keeps_to_its_output_and_its_time() {
    let mut entries = Entries::default();
    for (expected, second, output, line) in [
        ('e', 0, Output::Stderr, "\x1b[31mTypeError\x1b[0m: no card"),
        ('i', 0, Output::Stdout, "INFO served"),
        ('e', 1, Output::Stderr, "\x1b[90m    ... 3 lines matching cause stack trace ...\x1b[39m"),
        ('e', 1, Output::Stdout, "java.io.IOException: printed a second later"),
        ('-', 9, Output::Stderr, "    indented, but much later"),
        ('-', 9, Output::Stdout, "no message of the exception"),
    ] {
        let level = entries.level(line.as_bytes(), output, second * SECOND);
        assert_eq!(letter(level), expected, "{line}");
    }
}
