//! The configuration file: etcd's YAML (or JSON, which is YAML too), turned into the same options
//! that flags give, so that both are checked in one place.
//!
//! A file stands alone: other flags and variables are not looked at. Its shape is etcd's, with
//! its corners: durations are whole nanoseconds, lists of URLs are one string with commas, TLS
//! options are grouped in maps. A key that etcd does not know is left out there without a word;
//! here it is named in a warning, because a typing error in a security option must be noticed.
//!
//! What comes from outside has bounds: the size of the file, and the expansion of YAML aliases.
//! The file may hold a password, so the messages made here name lines and keys, but no values.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;

use serde_json::{Map, Value};
use store_engine::limits::CONFIG_FILE_BYTES_MAX;

use super::flags::{RawOptions, Source};
use super::table::{self, Flag, Kind};
use super::{ConfigError, invalid};

/// Reads a file, which may be in UTF-16.
pub(crate) fn read(path: &str) -> Result<String, ConfigError> {
    // Any text that is not too long fits, whatever its encoding.
    let bytes_max = 2 * CONFIG_FILE_BYTES_MAX as u64 + 2;
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes))
        .map_err(|error| invalid(format!("open {path}: {error}")))?;
    if bytes.len() as u64 > bytes_max {
        return Err(too_long());
    }
    String::from_utf8(base::text::to_utf8(bytes)).map_err(|error| {
        let before = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
        invalid(format!(
            "{path}: line {line} is not UTF-8; save the file as UTF-8, or as UTF-16 with a \
             byte-order mark"
        ))
    })
}

/// Warns of a password in a file whose mode lets every user read it.
pub(crate) fn warn_if_public(path: &str, options: &mut RawOptions) {
    let is_public = std::fs::metadata(path).is_ok_and(|file| file.mode() & 0o004 != 0);
    if is_public && options.set("discovery-password").is_some() {
        options
            .warnings
            .push(format!("{path} holds a password, and is readable by all; run: chmod o= {path}"));
    }
}

fn too_long() -> ConfigError {
    invalid(format!("the configuration file is longer than {CONFIG_FILE_BYTES_MAX} bytes"))
}

/// Reads the text of a file. Fails only if it has no keys to read: their errors are recorded.
pub(crate) fn from_yaml(text: &str) -> Result<RawOptions, ConfigError> {
    let bad = |reason: String| ConfigError::Invalid(format!("the configuration file {reason}"));
    if text.len() > CONFIG_FILE_BYTES_MAX {
        return Err(too_long());
    }
    let limits = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_total_scalar_bytes: 2 * CONFIG_FILE_BYTES_MAX,
            max_recorded_anchor_bytes: 2 * CONFIG_FILE_BYTES_MAX,
            max_recorded_anchor_events: text.len(),
        },
    };
    let value: Value = serde_saphyr::from_str_with_options(text, limits).map_err(|error| {
        bad(format!("is not YAML that can be used: {}", base::redact::yaml(&error)))
    })?;
    let keys = match value {
        Value::Null => Map::new(),
        Value::Object(keys) => keys,
        _ => return Err(bad("must hold keys and values at its top".to_owned())),
    };
    let mut options = RawOptions::default();
    for (key, value) in keys {
        take(&mut options, &key, value);
    }
    Ok(options)
}

/// The maps of the file, and which flag each of their keys stands for.
const GROUPS: &[(&str, &[(&str, &str)])] = &[
    (
        "client-transport-security",
        &[
            ("cert-file", "cert-file"),
            ("key-file", "key-file"),
            ("client-cert-file", "client-cert-file"),
            ("client-key-file", "client-key-file"),
            ("client-cert-auth", "client-cert-auth"),
            ("trusted-ca-file", "trusted-ca-file"),
            ("auto-tls", "auto-tls"),
            ("allowed-cn", "client-cert-allowed-cn"),
            ("allowed-hostname", "client-cert-allowed-hostname"),
            // etcd's file has no place for this flag.
            ("crl-file", "client-crl-file"),
        ],
    ),
    (
        "peer-transport-security",
        &[
            ("cert-file", "peer-cert-file"),
            ("key-file", "peer-key-file"),
            ("client-cert-file", "peer-client-cert-file"),
            ("client-key-file", "peer-client-key-file"),
            ("client-cert-auth", "peer-client-cert-auth"),
            ("trusted-ca-file", "peer-trusted-ca-file"),
            ("auto-tls", "peer-auto-tls"),
            ("allowed-cn", "peer-cert-allowed-cn"),
            ("allowed-hostname", "peer-cert-allowed-hostname"),
            ("skip-client-san-verification", "peer-skip-client-san-verification"),
            ("crl-file", "peer-crl-file"),
        ],
    ),
    (
        "socket-options",
        &[("reuse-port", "socket-reuse-port"), ("reuse-address", "socket-reuse-address")],
    ),
    (
        "discovery-config",
        &[
            ("token", "discovery-token"),
            ("discovery-token", "discovery-token"),
            ("discovery-endpoints", "discovery-endpoints"),
        ],
    ),
];

/// The maps inside maps, by their paths.
const SUBGROUPS: &[(&str, &[(&str, &str)])] = &[
    (
        "discovery-config.client",
        &[
            ("endpoints", "discovery-endpoints"),
            ("dial-timeout", "discovery-dial-timeout"),
            ("request-timeout", "discovery-request-timeout"),
            ("keepalive-time", "discovery-keepalive-time"),
            ("keepalive-timeout", "discovery-keepalive-timeout"),
        ],
    ),
    (
        "discovery-config.client.secure",
        &[
            ("cert", "discovery-cert"),
            ("key", "discovery-key"),
            ("cacert", "discovery-cacert"),
            ("insecure-transport", "discovery-insecure-transport"),
            ("insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
        ],
    ),
    (
        "discovery-config.client.auth",
        &[("username", "discovery-user"), ("password", "discovery-password")],
    ),
];

/// etcd's keys that have no flag, and why they change nothing.
const IDLE_KEYS: &[(&str, &str)] = &[
    ("grpc-additional-server-options", "it is for Go programs that embed etcd"),
    ("client-transport-security.skip-client-san-verification", "clients may have any address"),
    ("discovery-config.client.max-request-bytes", "the messages of discovery are small"),
    ("discovery-config.client.max-recv-bytes", "the messages of discovery are small"),
    ("discovery-config.client.secure.server-name", "the certificate must name the endpoint"),
    ("discovery-config.client.auth.token", "discovery logs in by username and password"),
];

fn take(options: &mut RawOptions, key: &str, value: Value) {
    if let Some((group, keys)) = GROUPS.iter().find(|(group, _)| group.eq_ignore_ascii_case(key)) {
        return take_group(options, group, keys, value);
    }
    let grouped = GROUPS.iter().find(|(_, keys)| keys.iter().any(|(_, flag)| *flag == key));
    if let Some((group, _)) = grouped {
        options.warnings.push(format!("key {key:?} belongs under {group:?} and is not read here"));
        return;
    }
    // Go matches keys without regard to case.
    let name = key.to_ascii_lowercase();
    let outside = ["config-file", "version"];
    match table::find(&name).filter(|flag| !outside.contains(&flag.name)) {
        Some(flag) => put(options, flag, key, value),
        None => options.warnings.push(unread_key(key)),
    }
}

fn take_group(options: &mut RawOptions, group: &str, keys: &[(&str, &str)], value: Value) {
    let inner = match value {
        Value::Null => return,
        Value::Object(inner) => inner,
        _ => return options.refuse(invalid(format!("invalid {group}: it must be a map"))),
    };
    for (key, value) in inner {
        let path = format!("{group}.{key}");
        let subgroup = SUBGROUPS.iter().find(|(name, _)| name.eq_ignore_ascii_case(&path));
        if let Some((subgroup, keys)) = subgroup {
            take_group(options, subgroup, keys, value);
            continue;
        }
        let flag = keys.iter().find(|(name, _)| name.eq_ignore_ascii_case(&key));
        match flag.and_then(|(_, flag)| table::find(flag)) {
            Some(flag) => put(options, flag, &path, value),
            None => options.warnings.push(unread_key(&path)),
        }
    }
}

/// The warning of a key that stands for no flag.
fn unread_key(path: &str) -> String {
    match IDLE_KEYS.iter().find(|(key, _)| key.eq_ignore_ascii_case(path)) {
        Some((key, reason)) => format!("{key} changes nothing: {reason}"),
        None => unknown_key(path),
    }
}

/// The warning of an unknown key. It names the key only if that looks like the name of a flag,
/// because a typing error can make a value part of it: `{password:secret}` is one key to YAML.
fn unknown_key(path: &str) -> String {
    const WORD_BYTES_MAX: usize = 20;
    let is_word = |word: &str| {
        word.len() <= WORD_BYTES_MAX && word.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };

    if path.split(['-', '_', '.']).all(is_word) {
        format!("unknown key {path:?} in the configuration file")
    } else {
        "unknown key in the configuration file, not shown because it may hold a secret".to_owned()
    }
}

fn put(options: &mut RawOptions, flag: &'static Flag, key: &str, value: Value) {
    if value.is_null() {
        return;
    }
    match text(flag, &value) {
        Some(text) => {
            if let Err(error) = options.put(flag, text, Source::File(key)) {
                options.refuse(error);
            }
        }
        None if table::is_in(table::DROPPED, flag) => {
            options.warnings.push(format!("{key} is ignored: it must be {}", wanted(flag)));
        }
        None => {
            let wanted = wanted(flag);
            options.refuse(invalid(format!("{key} in the configuration file must be {wanted}")));
        }
    }
}

/// Kinds of text whose value the file writes as a list.
fn is_list(flag: &Flag) -> bool {
    flag.kind == Kind::List && flag.name != "host-whitelist"
}

/// A whole number in digits. Helm and others write large ones as `8.589934592e+09`, which etcd takes.
fn whole(number: &serde_json::Number) -> Option<String> {
    // Beyond this, numbers of 64 bits with a fraction have gaps.
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
    match number.as_f64() {
        Some(float) if number.is_f64() => {
            (float.fract() == 0.0 && float.abs() <= EXACT_MAX).then(|| format!("{float:.0}"))
        }
        _ => Some(number.to_string()),
    }
}

/// The value as a flag would have it.
fn text(flag: &Flag, value: &Value) -> Option<String> {
    match (flag.kind, value) {
        (Kind::Switch, Value::Bool(on)) => Some(on.to_string()),
        (Kind::Count | Kind::Integer | Kind::Text, Value::Number(number)) => whole(number),
        // To YAML the value of `proxy: off` is a boolean.
        (_, Value::Bool(on)) if flag.name == "proxy" => {
            Some(if *on { "on" } else { "off" }.to_owned())
        }
        (Kind::Time, Value::Number(number)) => Some(format!("{}ns", whole(number)?)),
        (Kind::List, Value::Array(items)) if is_list(flag) => {
            let items: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
            Some(items?.join(","))
        }
        (Kind::Text | Kind::Urls | Kind::Choice(_), Value::String(text)) => Some(text.clone()),
        (Kind::List, Value::String(text)) if !is_list(flag) => Some(text.clone()),
        _ => None,
    }
}

fn wanted(flag: &Flag) -> &'static str {
    match flag.kind {
        Kind::Switch => "true or false",
        Kind::Count | Kind::Integer => "a whole number",
        Kind::Time => "a whole number of nanoseconds",
        Kind::List if is_list(flag) => "a list of strings",
        _ => "a string",
    }
}
