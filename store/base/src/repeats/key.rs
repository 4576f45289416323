//! Which warnings are repeats of each other. Pure.
//!
//! Level, target, message and fields must be equal, except for durations, counters and the port of
//! a client. Any other number may name an object, such as a member or a port, and so counts.

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use tracing::Event;
use tracing::field::Field;

/// Words before a number that is a measure: `attempt 3`, `lost_bytes=7`.
const COUNTERS: &str = "attempt attempts bytes commands count elapsed failures lag ms retries \
                        revision seconds term times took";

/// Words after such a number: `12 s`.
const UNITS: &str = "attempts bytes entries min minutes ms s seconds times";

/// Equal for an event and its repeats.
pub(super) fn of(event: &Event<'_>) -> u64 {
    let target = event.metadata().target();
    let mut hasher = DefaultHasher::new();
    (event.metadata().level(), target).hash(&mut hasher);
    event.record(&mut |field: &Field, value: &dyn Debug| {
        lasting_words(target, &format!("{field}={value:?}")).hash(&mut hasher);
    });
    hasher.finish()
}

/// The words of `NAME=VALUE` that stay the same when a warning repeats.
fn lasting_words<'a>(target: &str, field: &'a str) -> Vec<&'a str> {
    if field.starts_with("remote-addr=") {
        return vec![field.rsplit_once(':').map_or(field, |(host, _)| host)];
    }
    let is_in_word = |letter: char| letter.is_alphanumeric() || "._-/".contains(letter);
    let words = field.split(|letter| !is_in_word(letter)).map(|word| word.trim_end_matches('.'));
    let words = Vec::from_iter(words.filter(|word| !word.is_empty()));
    let lasting = (0..words.len()).filter(|at| !is_measure(&words, *at)).map(|at| words[at]);
    if target.starts_with("openraft") {
        return lasting.filter(|word| !is_raft_progress(word)).collect();
    }
    lasting.collect()
}

fn is_measure(words: &[&str], at: usize) -> bool {
    let is_among = |list: &str, word: &str| list.split(' ').any(|listed| listed == word);
    if words[at].parse::<f64>().is_err() {
        return crate::duration::go_seconds(words[at]).is_some();
    }
    let before = words[..at].last().and_then(|name| name.rsplit('_').next());
    before.is_some_and(|word| is_among(COUNTERS, word))
        || words.get(at + 1).is_some_and(|word| is_among(UNITS, word))
}

/// openraft quotes terms, log ids and times of day. Its only objects are members, whose ids are
/// hashes of 64 bits.
fn is_raft_progress(word: &str) -> bool {
    let is_member = word.parse::<u64>().is_ok_and(|number| number > u64::from(u32::MAX));
    !is_member && word.contains(|letter: char| letter.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::lasting_words;

    #[test]
    fn durations_and_counters_make_no_new_warning() {
        for (target, first, second) in [
            ("store", "took=\"980.5µs\"", "took=\"1m2s\""),
            ("store", "message=silent for 9 s (attempt 0)", "message=silent for 12 s (attempt 2)"),
            ("store", "lost_bytes=7", "lost_bytes=80"),
            ("store", "remote-addr=\"[::1]:40001\"", "remote-addr=\"[::1]:40002\""),
            ("openraft::core", "message=T1-N7.5 at 07:01:02.5", "message=T2-N7.90 at 07:02:00.1"),
        ] {
            assert_eq!(lasting_words(target, first), lasting_words(target, second));
        }
    }

    #[test]
    fn other_objects_and_causes_are_other_warnings() {
        for (target, first, second) in [
            ("store", "pod=default/web-5s", "pod=default/web-6s"),
            ("store", "member=\"12d\"", "member=\"13d\""),
            ("store", "port=80", "port=81"),
            ("store", "server=10.0.0.1:6443", "server=10.0.0.1:6444"),
            ("store", "error=os error 5", "error=os error 28"),
            ("store", "remote-addr=\"10.0.0.1:7\"", "remote-addr=\"10.0.0.2:7\""),
            ("openraft::core", "target=10276657743932975437", "target=10276657743932975438"),
        ] {
            assert_ne!(lasting_words(target, first), lasting_words(target, second));
        }
    }
}
