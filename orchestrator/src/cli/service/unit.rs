//! The text of the unit: the package's own, with another program and the flags of `up`. Pure.

use serde_json::{Value, json};

/// The program that the unit starts. Only root can replace it, unlike one in `~/.cargo/bin`.
pub(super) const PROGRAM: &str = "/usr/local/bin/orchestrator";

const PACKAGED: &str = include_str!("../../../packaging/orchestrator.service");
/// The unit's first line begins so, and goes on with the [`Installation`] as JSON.
const HEADER: &str = "# Written by `orchestrator service install`: ";

/// What `install` did, for the next `install` and for `uninstall`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Installation {
    /// The flags of `up`. A value that is a path is absolute, and in one word with its flag.
    pub(super) flags: Vec<String>,
    /// Whether [`PROGRAM`] is a copy that `install` made.
    pub(super) copied: bool,
}

impl Installation {
    /// Reads the header of a unit. `None` if `install` did not write it.
    pub(super) fn of_unit(unit: &str) -> Option<Self> {
        let header: Value =
            serde_json::from_str(unit.lines().next()?.strip_prefix(HEADER)?).ok()?;
        let flags = serde_json::from_value(header["flags"].clone()).ok()?;
        Some(Self { flags, copied: header["copied"].as_bool()? })
    }

    pub(super) fn to_unit(&self) -> String {
        let header = json!({"flags": self.flags, "copied": self.copied});
        let mut command = format!("ExecStart={PROGRAM} up");
        for flag in &self.flags {
            command.push(' ');
            command.push_str(&quote(&flag.replace('$', "$$")));
        }
        let mut unit = PACKAGED.replace("ExecStart=/usr/bin/orchestrator up", &command);
        if let Some(dir) = self.data_dir() {
            let mounts = format!("RequiresMountsFor={}", quote(dir));
            unit = unit.replace("RequiresMountsFor=/var/lib/orchestrator", &mounts);
        }
        format!("{HEADER}{header}\n{unit}")
    }

    fn data_dir(&self) -> Option<&str> {
        self.flags.iter().find_map(|flag| flag.strip_prefix("--data-dir="))
    }

    /// The flags that lead `down` to the same cluster.
    pub(super) fn flags_of_down(&self) -> impl Iterator<Item = &String> {
        let locates =
            |flag: &&String| flag.starts_with("--data-dir=") || flag.starts_with("--config=");
        self.flags.iter().filter(locates)
    }
}

/// One word of a unit file, by systemd.syntax(7) and with specifiers disarmed.
fn quote(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-./:,=@+".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    let escapes = [('\\', r"\\"), ('"', "\\\""), ('\n', r"\n"), ('\r', r"\r"), ('%', "%%")];
    let word = escapes.iter().fold(word.to_owned(), |word, (from, to)| word.replace(*from, to));
    format!("\"{word}\"")
}
