//! The Pod Security Standards, and the labels by which a namespace chooses one.

mod checks;
mod configuration;

use std::fmt;
use std::str::FromStr;

pub use self::checks::Violation;
pub use self::configuration::Configuration;
use super::Object;
use super::validate::error::{Causes, Path};

const LABEL: &str = "pod-security.kubernetes.io/";
const LEVELS: [(&str, Level); 3] = [
    ("privileged", Level::Privileged),
    ("baseline", Level::Baseline),
    ("restricted", Level::Restricted),
];
const LATEST: u32 = u32::MAX;

/// A level of the Pod Security Standards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// No restrictions.
    Privileged,
    /// Forbids known privilege escalations.
    Baseline,
    /// Forbids everything that a hardened program can do without.
    Restricted,
}

/// A level as one version of Kubernetes defined it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standard {
    /// The level.
    pub level: Level,
    /// The `x` of `v1.x`.
    pub minor: u32,
}

impl Standard {
    /// The level as the newest version defines it.
    #[doc(hidden)]
    pub const fn latest(level: Level) -> Self {
        Self { level, minor: LATEST }
    }
}

/// Reads `LEVEL` or `LEVEL:VERSION`.
impl FromStr for Standard {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, version) = text.split_once(':').unwrap_or((text, "latest"));
        Ok(Self {
            level: level(name).map_err(|why| format!("the level {why}"))?,
            minor: minor(version).map_err(|why| format!("the version {why}"))?,
        })
    }
}

impl fmt::Display for Standard {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = LEVELS[self.level as usize].0;
        match self.minor {
            LATEST => write!(to, "{level}:latest"),
            minor => write!(to, "{level}:v1.{minor}"),
        }
    }
}

/// The standards that a namespace's labels select for its pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Pods that violate it are refused.
    pub enforce: Standard,
    /// Violations are noted in the audit log.
    pub audit: Standard,
    /// Violations are returned to the client as warnings.
    pub warn: Standard,
}

impl Policy {
    const PRIVILEGED: Self = {
        let privileged = Standard::latest(Level::Privileged);
        Self { enforce: privileged, audit: privileged, warn: privileged }
    };

    /// Reads a namespace's labels. An invalid `enforce` label counts as the strictest setting.
    pub fn read(namespace: &Object, causes: &mut Causes) -> Self {
        Self::PRIVILEGED.with_labels(namespace, causes)
    }

    /// These defaults, with the namespace's labels in place of those that it sets.
    fn with_labels(self, namespace: &Object, causes: &mut Causes) -> Self {
        let mut mode = |mode: &str, in_doubt| {
            let level = label(namespace, mode, level, in_doubt, causes);
            (level, label(namespace, &format!("{mode}-version"), minor, LATEST, causes))
        };
        let or = |(level, minor): (Option<Level>, Option<u32>), default: Standard| Standard {
            level: level.unwrap_or(default.level),
            minor: minor.unwrap_or(default.minor),
        };
        let labels = mode("enforce", Level::Restricted);
        let enforce = or(labels, self.enforce);
        let audit = or(mode("audit", Level::Privileged), self.audit);
        let warns_as_enforced = labels.0.is_some_and(|level| level > self.warn.level);
        let warn = match mode("warn", Level::Privileged) {
            (None, minor) if warns_as_enforced => or((None, minor), enforce),
            labels => or(labels, self.warn),
        };
        Self { enforce, audit, warn }
    }
}

fn label<T>(
    namespace: &Object,
    name: &str,
    parse: fn(&str) -> Result<T, &'static str>,
    in_doubt: T,
    causes: &mut Causes,
) -> Option<T> {
    let key = format!("{LABEL}{name}");
    let value = namespace.label(&key)?;
    let report = |why: &&str| causes.invalid(&Path::root("metadata.labels").key(&key), value, why);
    Some(parse(value).inspect_err(report).unwrap_or(in_doubt))
}

fn level(text: &str) -> Result<Level, &'static str> {
    let known = LEVELS.iter().find(|(name, _)| *name == text);
    known.map(|(_, level)| *level).ok_or("must be one of privileged, baseline, restricted")
}

fn minor(text: &str) -> Result<u32, &'static str> {
    let minor = text.strip_prefix("v1.").and_then(|minor| minor.parse().ok());
    let minor = minor.filter(|minor| format!("v1.{minor}") == text);
    (text == "latest").then_some(LATEST).or(minor).ok_or(r#"must be "latest" or "v1.x""#)
}

/// The metadata and the spec of the template at a JSON pointer, or of a pod for the empty pointer.
pub fn metadata_and_spec<'a>(
    object: &'a Object,
    pointer: &str,
) -> Option<(&'a serde_json::Value, &'a serde_json::Value)> {
    if pointer.is_empty() {
        return Some((&object["metadata"], &object["spec"]));
    }
    object.get(pointer).map(|template| (&template["metadata"], &template["spec"]))
}
