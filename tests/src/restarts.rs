//! Finds the components that `up` has restarted. It survives their panics, but a test must not.

use std::path::Path;

/// What `up` logs when it restarts one component, all of them, or a task within one.
const MESSAGES: [&str; 3] = [
    "restarting a component that has failed",
    "restarting all components after a crash",
    "panicked, and is restarted",
];
/// The lines before a restart that are shown with it, since one of them has the cause.
const CONTEXT_LINES: usize = 20;

/// The first restart in the log of a data directory, or else in that of one of its machines.
pub fn first(data_dir: &Path) -> Option<String> {
    let in_file = |name: &str| {
        let path = data_dir.join(name);
        let lines = excerpt(&String::from_utf8_lossy(&std::fs::read(&path).ok()?))?;
        Some(format!("`up` has restarted a component. {} says:\n{lines}", path.display()))
    };
    ["orchestrator.log.1", "orchestrator.log"].into_iter().find_map(in_file).or_else(|| {
        let mut machines = std::fs::read_dir(data_dir.join("machines")).ok()?.flatten();
        machines.find_map(|machine| first(&machine.path().join("data")))
    })
}

/// Runs `purge`, which deletes the logs, and then fails the test if they showed a restart.
pub(crate) fn check_around<T>(data_dir: &Path, purge: impl FnOnce() -> T) -> T {
    // A second panic would abort all tests.
    let restart = if std::thread::panicking() { None } else { first(data_dir) };
    let purged = purge();
    if let Some(restart) = restart {
        panic!("{restart}");
    }
    purged
}

fn excerpt(log: &str) -> Option<String> {
    let lines = Vec::from_iter(log.lines());
    let index = lines.iter().position(|line| MESSAGES.iter().any(|text| line.contains(text)))?;
    Some(lines[index.saturating_sub(CONTEXT_LINES)..=index].join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_is_shown_with_the_lines_before_it() {
        let before = "INFO serving\n".repeat(CONTEXT_LINES);
        assert_eq!(excerpt(&before), None);

        for message in MESSAGES {
            let shown = format!("{before}WARN {message}");
            assert_eq!(excerpt(&format!("earlier\n{shown}\nlater\n")), Some(shown));
            assert_eq!(excerpt(message).as_deref(), Some(message));
        }
    }
}
