//! The screen of a terminal: takes a program's output, and tells which rows have changed.
//!
//! The page only draws runs of text, so no escape sequence ever reaches the browser.

use std::fmt::Write as _;
use std::num::NonZeroU16;

use serde_json::{Value, json};
use vt100::{Cell, Color};

const SCROLLBACK_LINES: usize = 2000;
const SIDE_MAX: u16 = 500;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Size {
    rows: NonZeroU16,
    cols: NonZeroU16,
}

impl Size {
    /// From a message's `rows` and `cols`.
    pub(crate) fn of(message: &Value) -> Self {
        let side = |name, default| {
            let side = u16::try_from(message[name].as_u64().unwrap_or(default)).unwrap_or(SIDE_MAX);
            NonZeroU16::new(side.clamp(2, SIDE_MAX)).expect("it is at least 2")
        };
        Self { rows: side("rows", 24), cols: side("cols", 80) }
    }

    /// As `exec` takes it.
    pub(crate) fn to_json(self) -> String {
        json!({"Width": self.cols, "Height": self.rows}).to_string()
    }
}

/// Answers to a program's questions. busybox's `vi` and shell ask where the cursor is.
#[derive(Default)]
struct Replies(String);

impl vt100::Callbacks for Replies {
    fn unhandled_csi(
        &mut self,
        screen: &mut vt100::Screen,
        intermediate: Option<u8>,
        _: Option<u8>,
        parameters: &[&[u16]],
        action: char,
    ) {
        let (row, col) = screen.cursor_position();
        let _ = match (intermediate, parameters, action) {
            (None, [[6]], 'n') => write!(self.0, "\x1b[{};{}R", row + 1, col + 1),
            (None, [[5]], 'n') => write!(self.0, "\x1b[0n"),
            (None, [] | [[0]], 'c') => write!(self.0, "\x1b[?1;2c"),
            _ => Ok(()),
        };
    }
}

pub(crate) struct Screen {
    parser: vt100::Parser<Replies>,
    /// The rows that the page has.
    sent: Vec<Value>,
}

impl Screen {
    pub(crate) fn new(Size { rows, cols }: Size) -> Self {
        let parser =
            vt100::Parser::new_with_callbacks(rows, cols, SCROLLBACK_LINES, <_>::default());
        Self { parser, sent: Vec::new() }
    }

    /// Takes the program's output, and returns what the terminal answers to it.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> Option<String> {
        self.parser.process(bytes);
        Some(std::mem::take(&mut self.parser.callbacks_mut().0)).filter(|reply| !reply.is_empty())
    }

    pub(crate) fn resize(&mut self, Size { rows, cols }: Size) {
        self.parser.set_size(rows, cols);
        self.sent.clear();
    }

    pub(crate) fn scroll(&mut self, lines_back: u64) {
        self.parser.screen_mut().set_scrollback(lines_back.try_into().unwrap_or(usize::MAX));
    }

    /// Cursor and modes, and the rows that differ from those of the last call.
    pub(crate) fn changes(&mut self) -> Value {
        let screen = self.parser.screen();
        let (rows, cols) = screen.size();
        self.sent.resize(rows.get().into(), Value::Null);
        let mut lines = Vec::new();
        for (row, sent) in (0..rows.get()).zip(&mut self.sent) {
            let runs =
                runs(&Vec::from_iter((0..cols.get()).map_while(|col| screen.cell(row, col))));
            if runs != *sent {
                lines.push(json!([row, runs]));
                *sent = runs;
            }
        }
        let shows_cursor = !screen.hide_cursor() && screen.scrollback() == 0;
        json!({
            "rows": rows,
            "cols": cols,
            "cursor": shows_cursor.then(|| screen.cursor_position()),
            "scrolled": screen.scrollback(),
            "applicationCursor": screen.application_cursor(),
            "bracketedPaste": screen.bracketed_paste(),
            "alternate": screen.alternate_screen(),
            "lines": lines,
        })
    }
}

#[derive(Default, PartialEq)]
struct Style {
    colors: [Color; 2],
    flags: [bool; 5],
}

impl Style {
    fn of(cell: &Cell) -> Self {
        let flags = [cell.bold(), cell.dim(), cell.italic(), cell.underline(), cell.inverse()];
        Self { colors: [cell.fgcolor(), cell.bgcolor()], flags }
    }
}

/// A row without its trailing blanks. A character outside ASCII is a run of its own, because the font
/// may not give it the width of its cells.
fn runs(cells: &[&Cell]) -> Value {
    let is_blank = |cell: &&&Cell| {
        matches!(cell.contents(), "" | " ")
            && !cell.is_wide_continuation()
            && Style::of(cell) == Style::default()
    };
    let cells = &cells[..cells.len() - cells.iter().rev().take_while(is_blank).count()];
    let is_ascii = |cell: &Cell| cell.contents().is_ascii() && !cell.is_wide_continuation();
    let runs = cells.chunk_by(|a, b| {
        b.is_wide_continuation() || (is_ascii(a) && is_ascii(b) && Style::of(a) == Style::of(b))
    });
    runs.map(run).collect()
}

fn run(cells: &[&Cell]) -> Value {
    let shown = cells.iter().filter(|cell| !cell.is_wide_continuation());
    let text = String::from_iter(
        shown.map(|cell| if cell.has_contents() { cell.contents() } else { " " }),
    );
    let mut run = json!({"text": text, "cells": cells.len()});
    let style = Style::of(cells[0]);
    for (name, color) in ["fg", "bg"].into_iter().zip(style.colors) {
        match color {
            Color::Default => {}
            Color::Idx(index) => run[name] = index.into(),
            Color::Rgb(red, green, blue) => {
                run[name] = format!("#{red:02x}{green:02x}{blue:02x}").into()
            }
        }
    }
    let flags = ["bold", "dim", "italic", "underline", "inverse"].into_iter().zip(style.flags);
    for (name, _) in flags.filter(|(_, is_set)| *is_set) {
        run[name] = true.into();
    }
    run
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_rows_are_sent_and_questions_are_answered() {
        let mut screen = Screen::new(Size::of(&json!({"rows": 2, "cols": 10})));
        assert_eq!(screen.changes()["lines"], json!([[0, []], [1, []]]));
        let reply = screen.write("\r\n<a\x1b[1;31mb\x1b[m日\x1b[6n".as_bytes());
        assert_eq!(reply.as_deref(), Some("\x1b[2;6R"));
        let runs = json!([
            {"text": "<a", "cells": 2},
            {"text": "b", "cells": 1, "fg": 1, "bold": true},
            {"text": "日", "cells": 2},
        ]);
        assert_eq!(screen.changes()["lines"], json!([[1, runs]]));
        assert_eq!(screen.changes()["lines"], json!([]));
    }
}
