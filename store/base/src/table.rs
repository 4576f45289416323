//! Text in aligned columns. Pure.
//!
//! [`render`] prints a plain table. [`TabWriter`] aligns tab-separated text exactly as kubectl does.
//! A tab ends a cell, and the text after a line's last tab belongs to no column. Adjacent lines
//! that all have an n-th cell give it one width, so a line without tabs starts a new alignment:
//!
//! ```text
//! Name:       web
//! Namespace:  default
//! Containers:
//!   Image:  nginx
//! ```

use crate::text::{printable, printable_lines};

/// The blanks that one flush may add beyond four times its text. After them it aligns no more: one
/// wide cell above many lines would take their product.
const BLANKS_MAX: usize = 16 << 20;

/// A line for each row, with three blanks between columns. Cells are escaped.
pub fn render<S: AsRef<str>>(rows: impl IntoIterator<Item: IntoIterator<Item = S>>) -> String {
    render_separated(rows, "   ", 256)
}

/// As [`render`], with `separator` after each cell but the last. A cell that is wider than
/// `width_max` shifts the rest of its own row only.
pub fn render_separated<S: AsRef<str>>(
    rows: impl IntoIterator<Item: IntoIterator<Item = S>>,
    separator: &str,
    width_max: usize,
) -> String {
    let escape = |cell: S| printable(cell.as_ref()).into_owned();
    let rows = rows.into_iter().map(|row| row.into_iter().map(escape).collect());
    align(&Vec::from_iter(rows), separator, width_max)
}

fn align(rows: &[Vec<String>], separator: &str, width_max: usize) -> String {
    let mut widths = vec![0; rows.iter().map(Vec::len).max().unwrap_or(0)];
    for row in rows {
        for (cell, width) in row.iter().zip(&mut widths) {
            *width = cell.chars().count().clamp(*width, width_max);
        }
    }
    let mut text = String::new();
    for row in rows {
        let Some((last, others)) = row.split_last() else { continue };
        let mut line = String::new();
        for (cell, width) in others.iter().zip(&widths) {
            let blanks = " ".repeat(width.saturating_sub(cell.chars().count()));
            line.extend([cell.as_str(), separator, &blanks]);
        }
        line.push_str(last);
        // A reader that splits at a visible separator needs it before an empty cell too.
        text.push_str(if separator.trim().is_empty() { line.trim_end() } else { &line });
        text.push('\n');
    }
    text
}

/// As etcd's tools print: a frame around a head, centred, and one row, aligned to the right.
pub fn framed(heads: &[String], values: &[String]) -> String {
    let length = |text: &String| text.chars().count();
    let widths: Vec<usize> =
        heads.iter().zip(values).map(|(head, value)| length(head).max(length(value))).collect();
    let rule = |left: &str, middle: &str, right: &str| {
        let cells: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}\n", cells.join(middle))
    };
    let row = |cells: Vec<String>| format!("│{}│\n", cells.join("│"));
    let head = heads.iter().zip(&widths).map(|(head, width)| format!(" {head:^width$} "));
    let values = values.iter().zip(&widths).map(|(value, width)| format!(" {value:>width$} "));
    [
        rule("┌", "┬", "┐"),
        row(head.collect()),
        rule("├", "┼", "┤"),
        row(values.collect()),
        rule("└", "┴", "┘"),
    ]
    .concat()
}

/// Collects lines and aligns them.
pub struct TabWriter {
    text: String,
    padding: usize,
    width_min: usize,
    /// Of a table, the widths so far. Its columns never shrink, so the rows of a watch line up.
    widths: Option<Vec<usize>>,
}

impl TabWriter {
    /// For tables, as `get` prints them.
    pub fn table() -> Self {
        Self { text: String::new(), padding: 3, width_min: 6, widths: Some(Vec::new()) }
    }

    /// For the output of `describe`.
    pub fn description() -> Self {
        Self { text: String::new(), padding: 2, width_min: 0, widths: None }
    }

    /// Adds a row. Each cell is escaped, and cut at its first line break.
    pub fn row<S: AsRef<str>>(&mut self, cells: impl IntoIterator<Item = S>) {
        let mut separator = "";
        for cell in cells {
            let cell = cell.as_ref();
            self.write(std::mem::replace(&mut separator, "\t"));
            match cell.split_once(['\n', '\r', '\x0c']) {
                Some((first, _)) => self.write(&format!("{first}...")),
                None => self.write(cell),
            }
        }
        self.write("\n");
    }

    /// Adds text, escaped, with the tabs and line breaks that it has.
    pub fn write(&mut self, text: &str) {
        self.text.push_str(&printable_lines(&text.replace('\x1b', "^[")));
    }

    /// Makes a column of a table wide enough for a cell of this length.
    pub fn reserve(&mut self, column: usize, length: usize) {
        self.widen(column, length + self.padding);
    }

    /// Aligns and returns the text that was added since the last call.
    pub fn flush(&mut self) -> String {
        let text = std::mem::take(&mut self.text);
        let lines: Vec<Vec<&str>> =
            text.split('\n').map(|line| line.split('\t').collect()).collect();
        let mut aligned = vec![String::new(); lines.len()];
        let mut blanks_left = BLANKS_MAX + 4 * text.len();
        for column in 0..lines.iter().map(Vec::len).max().unwrap_or(0) {
            let has_cell = |line: &[&str]| column + 1 < line.len();
            let mut outputs = aligned.iter_mut();
            for block in lines.chunk_by(|above, below| has_cell(above) && has_cell(below)) {
                let width = if has_cell(&block[0]) { self.width(column, block) } else { 0 };
                for (line, output) in block.iter().zip(&mut outputs) {
                    let cell = line.get(column).copied().unwrap_or("");
                    output.push_str(cell);
                    let blanks = width.saturating_sub(cell.chars().count()).min(blanks_left.max(1));
                    blanks_left = blanks_left.saturating_sub(blanks);
                    output.push_str(&" ".repeat(blanks));
                }
            }
        }
        aligned.join("\n")
    }

    fn width(&mut self, column: usize, block: &[Vec<&str>]) -> usize {
        let padded = block.iter().map(|line| line[column].chars().count() + self.padding);
        self.widen(column, padded.fold(self.width_min, usize::max))
    }

    /// The width of a column whose present cells need `width`.
    fn widen(&mut self, column: usize, width: usize) -> usize {
        let Some(widths) = &mut self.widths else { return width };
        widths.resize(widths.len().max(column + 1), 0);
        widths[column] = widths[column].max(width);
        widths[column]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_table_is_escaped_and_its_columns_are_bounded() {
        let rows = [["é", "B"], ["a\nb", ""]];
        assert_eq!(render(rows), "é      B\na\\nb\n");
        assert_eq!(render_separated(rows, ", ", 2), "é,  B\na\\nb, \n");
    }

    #[test]
    fn the_columns_of_a_table_never_shrink() {
        let mut table = TabWriter::table();
        table.row(["NAME", "N", "AGE"]);
        table.row(["frontend", "1", "5m"]);
        assert_eq!(table.flush(), "NAME       N     AGE\nfrontend   1     5m\n");
        table.row(["db", "2", "\x1b[2Jone\ntwo"]);
        assert_eq!(table.flush(), "db         2     ^[[2Jone...\n");
        assert_eq!(table.flush(), "");
    }

    #[test]
    fn a_line_without_a_cell_ends_the_column() {
        let mut text = TabWriter::description();
        text.write("a:\t1\tx\nlonger:\t2\n\t333\ty\nplain\né:\t4\n");
        assert_eq!(text.flush(), "a:       1  x\nlonger:  2\n         333  y\nplain\né:  4\n");
    }

    #[test]
    fn one_wide_cell_is_not_multiplied_by_the_lines() {
        let mut text = TabWriter::description();
        text.write(&("x".repeat(30_000) + &"a\tb\n".repeat(3000)));
        let text = text.flush();
        assert!(text.len() < 2 * BLANKS_MAX && text.ends_with("\na b\n"));
    }
}
