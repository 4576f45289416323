//! The Pod Security Standards, and the labels by which a namespace chooses one.

mod checks;

use std::fmt;

pub use self::checks::Violation;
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
    /// Reads a namespace's labels. An invalid `enforce` label counts as the strictest setting.
    pub fn read(namespace: &Object, causes: &mut Causes) -> Self {
        let mut mode = |mode: &str, in_doubt| {
            let level = label(namespace, mode, level, in_doubt, causes);
            (level, label(namespace, &format!("{mode}-version"), minor, LATEST, causes))
        };
        let (enforce, audit) =
            (mode("enforce", Level::Restricted), mode("audit", Level::Privileged));
        let warn = match mode("warn", Level::Privileged) {
            (None, minor) => (enforce.0, minor.or(enforce.1)),
            own => own,
        };
        let [enforce, audit, warn] = [enforce, audit, warn].map(|(level, minor)| Standard {
            level: level.unwrap_or(Level::Privileged),
            minor: minor.unwrap_or(LATEST),
        });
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
