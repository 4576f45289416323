//! Reads what commands print, also those of release 0.2.0. Pure.

use jiff::{SignedDuration, Timestamp};

use super::generator::CLOCK_OFFSETS;
use super::model::{CLAIMS, Claim, Row};

/// The "at most 5s behind" of `status`, and the age of the report from which it knows that.
pub(super) const LAG: SignedDuration = SignedDuration::from_secs(7);

/// A master dates a version when its node's answer arrives, so a little after the files were read.
const DATING_DELAY: SignedDuration = SignedDuration::from_secs(1);

/// An answer of `status`. Where it names no loss, it promises that there is none.
pub(super) struct Status {
    pub(super) is_well: bool,
    pub(super) text: String,
    pub(super) asked: Timestamp,
}

impl Status {
    fn lines(&self, subject: &str) -> impl Iterator<Item = &str> {
        self.text.lines().filter(move |line| line.split_whitespace().nth(1) == Some(subject))
    }

    fn line(&self, subject: &str, part: &str) -> Option<&str> {
        self.lines(subject).find(|line| line.contains(part))
    }

    fn warns_of(&self, subject: &str) -> bool {
        // The lab's folders share a file system, but are not lost together. And the loss of earlier
        // moments excuses no loss of the present one.
        let is_harmless = |line: &str| {
            line.trim_start().starts_with("ok")
                || line.contains("is on the disk of")
                || line.contains("no earlier moment")
        };
        !self.lines(subject).all(is_harmless)
    }

    pub(super) fn timeline(&self) -> Option<&str> {
        self.lines("backup").find_map(|line| word_after(line, "  timeline "))
    }

    pub(super) fn backups_are_off(&self) -> bool {
        self.line("backup", "backups are off").is_some()
    }

    /// The time before which no write of an object would be lost.
    pub(super) fn objects_saved(&self) -> Option<Timestamp> {
        if let Some(line) = self.line("backup", "objects: saved") {
            return Some(true_time(word_after(line, "as of ")?, self.asked));
        }
        let names_loss = self.warns_of("backup") || self.backups_are_off();
        (!names_loss).then(|| self.asked - LAG)
    }

    /// The time before which no write to a claim would be lost.
    pub(super) fn volume_saved(&self, claim: Claim) -> Option<Timestamp> {
        if let Some(line) = self.line("volumes", &format!("{claim:?}: ")) {
            return Some(true_time(word_after(line, "saved as of ")?, self.asked) - DATING_DELAY);
        }

        // Release 0.2.0 has one line for all volumes.
        let oldest = self.lines("volumes").find_map(|line| word_after(line, "the oldest at "));
        Some(oldest.map_or(self.asked - LAG, |time| true_time(time, self.asked)))
    }

    pub(super) fn images_are_saved(&self) -> bool {
        !self.warns_of("images")
    }
}

/// The rows of `volume backups` that are of the model's claims.
pub(super) fn rows(table: &str, now: Timestamp) -> Vec<Row> {
    let rows = table.lines().filter_map(|line| {
        let [title, id, time, .., origin, volume] = Vec::from_iter(line.split_whitespace())[..]
        else {
            return None;
        };
        Some(Row {
            claim: CLAIMS.into_iter().find(|claim| format!("{claim:?}") == title)?,
            id: id.to_owned(),
            time: true_time(time, now) - DATING_DELAY,
            origin: origin.to_owned(),
            volume: volume.to_owned(),
        })
    });
    rows.collect()
}

/// The word after the last occurrence of `words`.
pub(super) fn word_after<'a>(text: &'a str, words: &str) -> Option<&'a str> {
    text.rsplit_once(words)?.1.split([' ', ',', ';', ')', '\n']).next()
}

/// Corrects a recent time that may have been read from a wrong clock.
fn true_time(printed: &str, now: Timestamp) -> Timestamp {
    let time: Timestamp = printed.parse().unwrap_or_else(|_| panic!("{printed:?} is no time"));
    let readings = CLOCK_OFFSETS.map(|offset| time - SignedDuration::from_secs(offset));
    readings.into_iter().min_by_key(|time| now.duration_since(*time).abs()).unwrap_or(time)
}
