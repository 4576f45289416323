//! Validation of names, label keys and label values: DNS labels, subdomains, qualified names.
//!
//! Each function returns Kubernetes' error messages, none for a valid name.

use crate::lifecycle::{FOREGROUND, ORPHAN};

/// Longest DNS label.
pub const LABEL_MAX: usize = 63;
/// Longest DNS subdomain.
pub const SUBDOMAIN_MAX: usize = 253;

const SUBDOMAIN_TEXT: &str = "a lowercase RFC 1123 subdomain must consist of lower case \
    alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character \
    (e.g. 'example.com', regex used for validation is \
    '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
const SEARCH_TEXT: &str = "a lowercase RFC 1123 subdomain must consist of lower case \
    alphanumeric characters, '_', '-' or '.', and must start and end with an alphanumeric character \
    (e.g. 'example.com', regex used for validation is \
    '_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\\._?[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*')";
const WILDCARD_TEXT: &str = "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid \
    DNS subdomain, which must consist of lower case alphanumeric characters, '-' or '.' and end \
    with an alphanumeric character (e.g. '*.example.com', regex used for validation is \
    '\\*\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
const HTTP_PATH_TEXT: &str =
    "Invalid path (regex used for validation is '[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+')";
const LABEL_TEXT: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric \
    characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or \
    '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')";
const LABEL_1035_TEXT: &str = "a DNS-1035 label must consist of lower case alphanumeric characters \
    or '-', start with an alphabetic character, and end with an alphanumeric character (e.g. \
    'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')";
const QUALIFIED_TEXT: &str = "name part must consist of alphanumeric characters, '-', '_' or '.', \
    and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or \
    '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')";
const VALUE_TEXT: &str = "a valid label must be an empty string or consist of alphanumeric \
    characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. \
    'MyValue',  or 'my_value',  or '12345', regex used for validation is \
    '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')";
const CONFIG_KEY_TEXT: &str = "a valid config key must consist of alphanumeric characters, '-', \
    '_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is \
    '[-._a-zA-Z0-9]+')";
const PORT_NAME_TEXT: [&str; 4] = [
    "must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)",
    "must contain at least one letter (a-z)",
    "must not contain consecutive hyphens",
    "must not begin or end with a hyphen",
];

fn too_long(max: usize) -> String {
    format!("must be no more than {max} characters")
}

fn bytes_too_long(max: usize) -> String {
    format!("must be no more than {max} bytes")
}

fn is_label(text: &str) -> bool {
    let edge =
        |byte: Option<&u8>| byte.is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    let bytes = text.as_bytes();
    edge(bytes.first())
        && edge(bytes.last())
        && bytes.iter().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || *b == b'-')
}

fn is_word(text: &str) -> bool {
    let bytes = text.as_bytes();
    let edge = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    edge(bytes.first())
        && edge(bytes.last())
        && bytes.iter().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(b))
}

/// The errors for a name's length and characters. Allocates nothing for a valid name.
fn length_and_format_errors(
    name: &str,
    max: usize,
    long: fn(usize) -> String,
    fits: bool,
    why: &str,
) -> Vec<String> {
    (name.len() > max)
        .then(|| long(max))
        .into_iter()
        .chain((!fits).then(|| why.to_owned()))
        .collect()
}

/// Names of most objects.
pub fn dns_subdomain(name: &str) -> Vec<String> {
    length_and_format_errors(
        name,
        SUBDOMAIN_MAX,
        too_long,
        name.split('.').all(is_label),
        SUBDOMAIN_TEXT,
    )
}

/// Hosts of which the first label is `*`.
pub fn wildcard_subdomain(host: &str) -> Vec<String> {
    let below = host.strip_prefix("*.");
    let fits = below.is_some_and(|below| below.split('.').all(is_label));
    length_and_format_errors(host, SUBDOMAIN_MAX, too_long, fits, WILDCARD_TEXT)
}

/// Names that fit into a path as one step.
pub fn path_segment(name: &str) -> Vec<String> {
    if matches!(name, "." | "..") {
        return vec![format!("may not be '{name}'")];
    }
    let parts = ['/', '%'].into_iter().filter(|part| name.contains(*part));
    parts.map(|part| format!("may not contain '{part}'")).collect()
}

/// Paths of URLs.
pub fn http_path(path: &str) -> Vec<String> {
    let legal = |b: u8| b.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&b);
    let good = !path.is_empty() && path.bytes().all(legal);
    if good { Vec::new() } else { vec![HTTP_PATH_TEXT.to_owned()] }
}

/// Names of namespaces, services and containers.
pub fn dns_label(name: &str) -> Vec<String> {
    let why = if name.split('.').all(is_label) { "must not contain dots" } else { LABEL_TEXT };
    length_and_format_errors(name, LABEL_MAX, too_long, is_label(name), why)
}

/// A domain of a resolver's search list, in which underscores may stand.
pub fn search_domain(name: &str) -> Vec<String> {
    let fits = |label: &str| is_label(&label.strip_prefix('_').unwrap_or(label).replace('_', "-"));
    length_and_format_errors(name, SUBDOMAIN_MAX, too_long, name.split('.').all(fits), SEARCH_TEXT)
}

/// The errors from `check`, joined into one message.
pub fn joined(name: &str, check: fn(&str) -> Vec<String>, separator: &str) -> Vec<String> {
    let all = check(name);
    if all.is_empty() { all } else { vec![all.join(separator)] }
}

/// Labels that begin with a letter, such as versions.
pub fn dns_1035_label(name: &str) -> Vec<String> {
    let is_letter = name.as_bytes().first().is_some_and(u8::is_ascii_lowercase);
    length_and_format_errors(
        name,
        LABEL_MAX,
        too_long,
        is_letter && is_label(name),
        LABEL_1035_TEXT,
    )
}

/// Keys of labels and annotations, names of finalizers and resources: `[prefix/]name`.
pub fn qualified_name(name: &str) -> Vec<String> {
    let (prefix, word) = match name.split('/').collect::<Vec<_>>().as_slice() {
        [word] => (None, *word),
        [prefix, word] => (Some(*prefix), *word),
        _ => {
            return vec![String::from(
                "a valid label key must consist of alphanumeric characters, '-', '_' or '.', and \
                 must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  \
                 or '123-abc', regex used for validation is \
                 '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]') with an optional DNS subdomain prefix \
                 and '/' (e.g. 'example.com/MyName')",
            )];
        }
    };
    let mut errors = Vec::new();
    match prefix {
        Some("") => errors.push("prefix part must be non-empty".into()),
        Some(prefix) => {
            errors.extend(dns_subdomain(prefix).into_iter().map(|c| format!("prefix part {c}")));
        }
        None => {}
    }
    if word.is_empty() {
        errors.push("name part must be non-empty".into());
    } else if word.len() > LABEL_MAX {
        errors.push(format!("name part {}", bytes_too_long(LABEL_MAX)));
    }
    if !is_word(word) {
        errors.push(QUALIFIED_TEXT.into());
    }
    errors
}

/// Values of labels.
pub fn label_value(value: &str) -> Vec<String> {
    length_and_format_errors(
        value,
        LABEL_MAX,
        bytes_too_long,
        value.is_empty() || is_word(value),
        VALUE_TEXT,
    )
}

/// Keys in the data of ConfigMaps and Secrets.
pub fn config_key(key: &str) -> Vec<String> {
    let legal = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
    let fits = !key.is_empty() && key.bytes().all(legal);
    let mut errors = length_and_format_errors(key, SUBDOMAIN_MAX, too_long, fits, CONFIG_KEY_TEXT);
    match key {
        "." => errors.push("must not be '.'".into()),
        ".." => errors.push("must not be '..'".into()),
        _ if key.starts_with("..") => errors.push("must not start with '..'".into()),
        _ => {}
    }
    errors
}

/// Names of ports of containers.
pub fn port_name(name: &str) -> Vec<String> {
    const MAX: usize = 15;
    let legal = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    let wrong = [
        name.is_empty() || !name.bytes().all(legal),
        !name.bytes().any(|b| b.is_ascii_lowercase()),
        name.contains("--"),
        name.starts_with('-') || name.ends_with('-'),
    ];
    let mut errors = if name.len() > MAX { vec![too_long(MAX)] } else { Vec::new() };
    let texts = wrong.into_iter().zip(PORT_NAME_TEXT);
    errors.extend(texts.filter(|(wrong, _)| *wrong).map(|(_, text)| text.to_owned()));
    errors
}

/// Names of environment variables: anything printable but `=`.
pub fn env_name(name: &str) -> Vec<String> {
    let legal = |b: u8| (b' '..=b'~').contains(&b) && b != b'=';
    if name.bytes().all(legal) {
        return Vec::new();
    }
    vec![
        "a valid environment variable name must consist only of printable ASCII characters other \
         than '='"
            .into(),
    ]
}

/// Names of HTTP headers.
pub fn header_name(name: &str) -> Vec<String> {
    let legal = |b: u8| b.is_ascii_alphanumeric() || b == b'-';
    if !name.is_empty() && name.bytes().all(legal) {
        return Vec::new();
    }
    vec![
        "a valid HTTP header must consist of alphanumeric characters or '-' (e.g. \
         'X-Header-Name', regex used for validation is '[-A-Za-z0-9]+')"
            .into(),
    ]
}

/// Whether a finalizer has no domain, and is not one of Kubernetes' own.
pub fn is_unqualified_finalizer(finalizer: &str) -> bool {
    !finalizer.contains('/') && !["kubernetes", ORPHAN, FOREGROUND].contains(&finalizer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subdomains_and_labels() {
        for good in ["a", "a-b.c", "0", "a1.b2"] {
            assert!(dns_subdomain(good).is_empty(), "{good}");
        }
        for bad in ["", "A", "-a", "a-", "a..b", "a_b", ".a", &"a".repeat(254)] {
            assert!(!dns_subdomain(bad).is_empty(), "{bad}");
        }
        assert!(dns_label("a.b").len() == 1);
    }

    #[test]
    fn wildcards_paths_and_their_segments() {
        assert!(wildcard_subdomain("*.a.b").is_empty());
        for bad in ["*", "*.", "a.*.b", "*a.b", "*.A", "*.*.a"] {
            assert!(!wildcard_subdomain(bad).is_empty(), "{bad}");
        }
        assert!(path_segment("a:b c").is_empty());
        assert_eq!(path_segment(".."), ["may not be '..'"]);
        assert_eq!(path_segment("a%/"), ["may not contain '/'", "may not contain '%'"]);
        assert!(http_path("a/~b%20").is_empty() && !http_path("a?b").is_empty());
    }

    #[test]
    fn qualified_names_and_values() {
        for good in ["app", "example.com/My_App.v1", "a/b"] {
            assert!(qualified_name(good).is_empty(), "{good}");
        }
        for bad in ["", "/a", "a/", "a/b/c", "_a", "A.com/x/", "UPPER.com/x"] {
            assert!(!qualified_name(bad).is_empty(), "{bad}");
        }
        assert!(label_value("").is_empty() && label_value("a_B.c-1").is_empty());
        assert!(!label_value("-a").is_empty() && !label_value(&"a".repeat(64)).is_empty());
    }

    #[test]
    fn keys_ports_and_variables() {
        assert!(config_key("a.B_c-1").is_empty());
        assert!(!config_key("..").is_empty() && !config_key("a/b").is_empty());
        assert!(port_name("http").is_empty() && port_name("p-1").is_empty());
        for bad in ["", "80", "-a", "a--b", "HTTP", "far-too-long-name"] {
            assert!(!port_name(bad).is_empty(), "{bad}");
        }
        assert!(env_name("A_B.c").is_empty() && !env_name("A=B").is_empty());
    }
}
