//! Error messages that do not quote their input. Pure.
//!
//! A parser's error shows the text around the mistake, and ends up in events, statuses and logs,
//! which more people can read than the file. These functions keep the position and what was
//! expected. They drop keys too: `{password:secret}` is one key to YAML.

pub use rustls::pki_types::pem::Error as PemError;
use serde_saphyr::Error as YamlError;

const MASK: &str = "***";
/// The shortest secret that is masked. A shorter one would match parts of words.
const MASKED_BYTES_MIN: usize = 4;

/// Describes a YAML error by its position and its cause.
pub fn yaml(error: &YamlError) -> String {
    let cause = yaml_cause(error);
    match error.location() {
        Some(at) => format!("line {} column {}: {cause}", at.line(), at.column()),
        None => cause,
    }
}

/// Describes the cause. Only the variants that are known to hold no input keep their details.
fn yaml_cause(error: &YamlError) -> String {
    use YamlError as E;
    match error {
        E::WithSnippet { error, .. } | E::AliasError { error, .. } => yaml_cause(error),
        // The scanner's messages name at most one punctuation mark.
        E::ExternalMessage { msg, .. } => msg.clone(),
        E::SerdeInvalidType { expected, .. }
        | E::SerdeInvalidValue { expected, .. }
        | E::SerdeInvalidLength { expected, .. } => format!("expected {expected}"),
        E::Unexpected { expected, .. } | E::InvalidScalar { ty: expected, .. } => {
            format!("expected {expected}")
        }
        E::SerdeUnknownField { expected, .. } => {
            format!("unknown field, expected one of {}", expected.join(", "))
        }
        E::SerdeUnknownVariant { expected, .. } => {
            format!("expected one of {}", expected.join(", "))
        }
        E::SerdeMissingField { field, .. } => format!("missing field `{field}`"),
        E::DuplicateMappingKey { .. } => "duplicate key".into(),
        E::UnknownAnchor { .. } => "unknown anchor; quote a value that begins with *".into(),
        E::UnsupportedTag { .. } => "unknown tag; quote a value that begins with !".into(),
        E::NonFiniteFloat { .. } => "the number is not finite; quote it if it is text".into(),
        E::MultipleDocuments { .. } => "expected a single document".into(),
        E::Eof { .. } => "unexpected end of input".into(),
        E::InvalidUtf8Input => "this is not UTF-8 text".into(),
        E::Budget { breach, .. } => format!("budget breached: {breach:?}"),
        E::AliasReplayLimitExceeded { .. }
        | E::AliasExpansionLimitExceeded { .. }
        | E::AliasReplayStackDepthExceeded { .. } => "aliases expand too far".into(),
        _ => "invalid value".into(),
    }
}

/// Describes a JSON error. A syntax error quotes nothing, and so keeps its text.
pub fn json(error: &serde_json::Error) -> String {
    if error.is_data() {
        format!("unexpected or missing value at line {} column {}", error.line(), error.column())
    } else {
        error.to_string()
    }
}

/// Drops the line that a PEM error holds. If a key has lost its line breaks, that is the whole key.
pub fn pem(error: PemError) -> PemError {
    match error {
        PemError::MissingSectionEnd { .. } | PemError::IllegalSectionStart { .. } => {
            PemError::Io(std::io::Error::other("a BEGIN or END line is damaged or missing"))
        }
        other => other,
    }
}

/// Masks known secrets in a message from elsewhere, also where it quotes them with escapes.
pub fn values(message: &str, mut secrets: Vec<String>) -> String {
    secrets.retain(|secret| secret.len() >= MASKED_BYTES_MIN);
    // One secret may contain another.
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));

    secrets.iter().fold(message.to_owned(), |message, secret| {
        let quoted = format!("{secret:?}");
        message.replace(&quoted[1..quoted.len() - 1], MASK).replace(secret, MASK)
    })
}

/// Masks the user and the password of each URL in a message.
pub fn urls(message: &str) -> String {
    let mut parts = message.split("://");
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let url = part.split(char::is_whitespace).next().unwrap_or_default();
        masked += &match url.rfind('@') {
            Some(at) => format!("://{MASK}{}", &part[at..]),
            None => format!("://{part}"),
        };
    }
    masked
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rustls::pki_types::PrivateKeyDer;
    use rustls::pki_types::pem::PemObject as _;

    use super::*;

    type Numbers = BTreeMap<String, u8>;

    #[test]
    fn parsers_name_the_line_and_quote_nothing() {
        for mistake in ["b: hunter2", "b: *hunter2", "b: !hunter2 x", "b: 'hunter2", "hunter2: 2"] {
            let error = serde_saphyr::from_str::<Numbers>(&format!("hunter2: 1\n{mistake}"));
            let message = yaml(&error.expect_err(mistake));
            assert!(message.starts_with("line 2 ") && !message.contains("hunter2"), "{message}");
        }

        let error = serde_json::from_str::<Numbers>(r#"{"a": "hunter2"}"#).unwrap_err();
        assert_eq!(json(&error), "unexpected or missing value at line 1 column 15");

        let one_line = b"-----BEGIN KEY----- hunter2 -----END KEY-----";
        let error = pem(PrivateKeyDer::from_pem_slice(one_line).unwrap_err());
        assert!(error.to_string().ends_with("damaged or missing"), "{error}");
    }

    #[test]
    fn secrets_are_masked_in_finished_messages() {
        let secrets = ["hunter", "hunter\n2", "is"].map(String::from);
        assert_eq!(values(r#""hunter\n2" is bad"#, secrets.into()), r#""***" is bad"#);
        assert_eq!(urls("http://me:a/@b@c/v2: http://d e@f"), "http://***@c/v2: http://d e@f");
    }
}
