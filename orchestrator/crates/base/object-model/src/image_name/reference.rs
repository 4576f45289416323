//! Image names: what people type, and the full form under which a node stores the image. Pure.
//!
//! `testbox` means `docker.io/library/testbox:latest`, as everywhere in the container world. The
//! grammar and its completion are those of Docker's `distribution/reference`. A name with a digest
//! means that very content, so a tag beside it is dropped.
//!
//! The parser of `oci-spec` 0.10 does not serve. It refuses a registry with an IPv6 address, takes
//! tags that are not ASCII, and lacks Docker's message for a repository with capital letters, which
//! users see in a pod's status.

use std::fmt;

/// Docker Hub, the registry of names that have none.
const HUB: &str = "docker.io";
/// Docker Hub's former host name, which configurations still use.
const HUB_OLD: &str = "index.docker.io";
/// Longest name without tag and digest.
const NAME_BYTES_MAX: usize = 255;

/// A full image name: registry, repository, and either a tag or a digest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reference {
    registry: String,
    repository: String,
    version: Version,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Version {
    Tag(String),
    Digest(String),
}

/// Why a text is not a valid image name.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("couldn't parse image name {text:?}: {reason}")]
pub struct ReferenceError {
    text: String,
    reason: String,
}

impl Reference {
    /// Parses and completes a name.
    pub fn parse(text: &str) -> Result<Self, ReferenceError> {
        let refuse =
            |reason: &str| ReferenceError { text: text.to_owned(), reason: reason.to_owned() };
        if text.len() == 64 && text.bytes().all(is_lower_hex) {
            return Err(refuse("64 hexadecimal digits are an image's id, not its name"));
        }

        let (registry, rest) = split_registry(text);
        let (rest, digest) = match rest.split_once('@') {
            Some((rest, digest)) => (rest.to_owned(), Some(digest.to_owned())),
            None => (rest, None),
        };
        let (repository, tag) = match rest.split_once(':') {
            Some((repository, tag)) => (repository.to_owned(), Some(tag.to_owned())),
            None => (rest, None),
        };

        if repository.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return Err(refuse(&format!(
                "invalid reference format: repository name ({repository}) must be lowercase"
            )));
        }
        let well_formed = valid_registry(registry)
            && repository.split('/').all(valid_component)
            && tag.as_deref().is_none_or(valid_tag);
        if !well_formed {
            return Err(refuse("invalid reference format"));
        }
        if registry.len() + 1 + repository.len() > NAME_BYTES_MAX {
            return Err(refuse("repository name must not be more than 255 characters"));
        }
        if digest.as_deref().is_some_and(|digest| !valid_digest(digest)) {
            return Err(refuse("a digest must be \"sha256:\" followed by 64 hexadecimal digits"));
        }

        let version = match (digest, tag) {
            (Some(digest), _) => Version::Digest(digest),
            (None, tag) => Version::Tag(tag.unwrap_or_else(|| "latest".to_owned())),
        };
        Ok(Self { registry: registry.to_owned(), repository, version })
    }

    /// The registry's host, with its port if it has one.
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// The path within the registry.
    pub fn repository(&self) -> &str {
        &self.repository
    }

    /// The tag, where the name has one.
    pub fn tag(&self) -> Option<&str> {
        match &self.version {
            Version::Tag(tag) => Some(tag),
            Version::Digest(_) => None,
        }
    }

    /// The digest, where the name pins one.
    pub fn digest(&self) -> Option<&str> {
        match &self.version {
            Version::Tag(_) => None,
            Version::Digest(digest) => Some(digest),
        }
    }

    /// Registry and repository, without tag or digest.
    pub fn name(&self) -> String {
        format!("{}/{}", self.registry, self.repository)
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.registry, self.repository)?;
        match &self.version {
            Version::Tag(tag) => write!(out, ":{tag}"),
            Version::Digest(digest) => write!(out, "@{digest}"),
        }
    }
}

/// Splits a name into its registry and the rest, with `library/` before an official image. The first
/// part is a registry only if it looks like a host, or has a capital letter, as no repository may.
fn split_registry(text: &str) -> (&str, String) {
    let official = |rest: &str| format!("library/{rest}");
    let Some((first, rest)) = text.split_once('/') else { return (HUB, official(text)) };
    let is_host = first.contains(['.', ':'])
        || first == "localhost"
        || first.bytes().any(|byte| byte.is_ascii_uppercase());
    match first {
        HUB | HUB_OLD if !rest.contains('/') => (HUB, official(rest)),
        HUB | HUB_OLD => (HUB, rest.to_owned()),
        _ if is_host => (first, rest.to_owned()),
        _ => (HUB, text.to_owned()),
    }
}

/// Whether `text` is a digest that a node can verify.
pub fn valid_digest(text: &str) -> bool {
    text.strip_prefix("sha256:").is_some_and(|hex| hex.len() == 64 && hex.bytes().all(is_lower_hex))
}

fn is_lower_hex(byte: u8) -> bool {
    matches!(byte, b'0'..=b'9' | b'a'..=b'f')
}

/// Whether `text` is a host name, an IPv4 address or an IPv6 one in brackets, with an optional port.
fn valid_registry(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };

    let is_label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let address = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host_fits = match address {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => host.split('.').all(is_label),
    };
    host_fits && port.is_none_or(|port| port.parse::<u16>().is_ok())
}

/// Whether `text` can be a tag.
pub fn valid_tag(tag: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-');
    (1..=128).contains(&tag.len()) && tag.bytes().all(plain) && !tag.starts_with(['.', '-'])
}

/// Whether `part` can be a path component of a repository: lower-case letters and digits, with one
/// dot, one or two underscores or any number of dashes between them.
fn valid_component(part: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let edges = [part.bytes().next(), part.bytes().last()];
    let separators = part.split(|letter: char| u8::try_from(letter).is_ok_and(is_word));
    edges.iter().all(|byte| byte.is_some_and(is_word))
        && separators
            .filter(|text| !text.is_empty())
            .all(|text| matches!(text, "." | "_" | "__") || text.bytes().all(|byte| byte == b'-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full(text: &str) -> String {
        Reference::parse(text).map_or_else(|error| error.to_string(), |name| name.to_string())
    }

    #[test]
    fn names_are_completed_as_docker_does() {
        let digest = format!("sha256:{}", "0a".repeat(32));
        let pinned = format!("docker.io/library/app@{digest}");
        for (text, expected) in [
            ("testbox", "docker.io/library/testbox:latest"),
            ("testbox:v2", "docker.io/library/testbox:v2"),
            ("team/app:1", "docker.io/team/app:1"),
            ("docker.io/nginx", "docker.io/library/nginx:latest"),
            ("docker.io/nginx:1.27", "docker.io/library/nginx:1.27"),
            ("index.docker.io/nginx", "docker.io/library/nginx:latest"),
            ("docker.io/library/testbox:v1", "docker.io/library/testbox:v1"),
            ("docker.io/a/b/c", "docker.io/a/b/c:latest"),
            ("localhost/app", "localhost/app:latest"),
            ("localhost:5000/app", "localhost:5000/app:latest"),
            ("127.0.0.1:5000/app:1", "127.0.0.1:5000/app:1"),
            ("[::1]:5000/app", "[::1]:5000/app:latest"),
            ("[::1]/app", "[::1]/app:latest"),
            ("Registry/app", "Registry/app:latest"),
            ("reg.example:5000/a/b", "reg.example:5000/a/b:latest"),
            ("a__b/c---d/e.f_g", "docker.io/a__b/c---d/e.f_g:latest"),
            (&format!("app@{digest}"), &pinned),
            (&format!("app:1.2@{digest}"), &pinned),
        ] {
            assert_eq!(full(text), expected, "{text}");
        }
    }

    #[test]
    fn nonsense_is_refused() {
        for text in [
            "",
            ":v1",
            "App",
            "a//b",
            "a:",
            "a:-x",
            "a@sha256:12",
            "../a",
            "a/../b",
            "a b",
            "a/",
            "/a",
            "a..b",
            "a___b",
            "a._b",
            "-a",
            "a-",
            "a:b:c",
            "x.y:port/a",
            "-x.y/a",
            "http://a/b",
            "[::g]/a",
            "é",
        ] {
            assert!(Reference::parse(text).is_err(), "{text:?} was taken");
        }
        assert!(Reference::parse(&"0a".repeat(32)).is_err(), "an id is no name");
        assert!(Reference::parse(&"a".repeat(256)).is_err(), "too long");
        assert_eq!(
            full("App"),
            "couldn't parse image name \"App\": invalid reference format: repository name \
             (library/App) must be lowercase"
        );
    }
}
