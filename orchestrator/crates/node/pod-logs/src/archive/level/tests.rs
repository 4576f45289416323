//! Single lines as the logging libraries write them.

use super::*;

#[test]
fn the_common_formats_are_understood() {
    for (number, case) in (1..).zip(include_str!("cases.txt").lines()) {
        let Some((expected, line)) = case.split_once('|') else { continue };
        let level = Level::of(line.as_bytes()).map_or("", Level::name);
        assert_eq!(level, expected.trim_end(), "cases.txt:{number}: {line}");
    }
}

#[test]
fn a_line_may_be_cut_anywhere() {
    let cases = [include_str!("cases.txt"), include_str!("../trace/cases.txt")];
    let lines = cases.into_iter().flat_map(str::lines).filter_map(|case| case.split_once('|'));
    let mut entries = crate::archive::trace::Entries::default();
    for (_, line) in lines {
        for (start, end) in (0..=line.len()).map(|cut| line.as_bytes().split_at(cut)) {
            for part in [start, end] {
                let level = entries.level(part, crate::archive::Output::Stdout, 0);
                assert!(level.is_some() || Level::of(part).is_none(), "{line}");
            }
        }
    }
}
