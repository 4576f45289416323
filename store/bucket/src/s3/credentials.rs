//! Credentials for S3, and AWS's credentials file.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;

/// A text that must not reach a log.
#[derive(Clone, PartialEq, Eq)]
pub struct Sensitive(pub String);

impl From<String> for Sensitive {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl std::fmt::Debug for Sensitive {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("…")
    }
}

/// An access key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessKey {
    pub id: String,
    pub secret: Sensitive,
    pub session_token: Option<Sensitive>,
}

impl AccessKey {
    /// Refuses a key that no HTTP header can carry, on which `object_store` would panic.
    pub(super) fn checked(self) -> anyhow::Result<Self> {
        let token = self.session_token.as_ref().map_or("", |token| &token.0);
        for (what, text) in [("access key id", &*self.id), ("session token", token)] {
            ensure!(
                !text.trim().contains(char::is_control),
                "the S3 {what} has a control character"
            );
        }
        Ok(self)
    }
}

/// Trims each part: a Secret that was made with `echo KEY | base64` ends with a newline.
impl From<AccessKey> for AwsCredential {
    fn from(AccessKey { id, secret, session_token }: AccessKey) -> Self {
        let token = session_token.map(|token| token.0.trim().to_owned());
        Self {
            key_id: id.trim().to_owned(),
            secret_key: secret.0.trim().to_owned(),
            token: token.filter(|token| !token.is_empty()),
        }
    }
}

/// One profile of a file in the format of `~/.aws/credentials`. Each request reads it, so its key
/// can be rotated.
#[derive(Debug, Clone)]
pub struct KeyFile {
    path: PathBuf,
    profile: String,
}

#[async_trait::async_trait]
impl CredentialProvider for KeyFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let file = self.clone();
        let key = tokio::task::spawn_blocking(move || file.read()).await?;
        let failed = |error: anyhow::Error| object_store::Error::Generic {
            store: "S3",
            source: error.into(),
        };
        Ok(Arc::new(key.map_err(failed)?.into()))
    }
}

impl KeyFile {
    /// Fails unless the file has a key now. The default profile is `default`.
    pub fn open(path: &Path, profile: Option<String>) -> anyhow::Result<Self> {
        let profile = profile.unwrap_or_else(|| "default".to_owned());
        let file = Self { path: path.to_owned(), profile };
        file.read().map(|_| file)
    }

    fn read(&self) -> anyhow::Result<AccessKey> {
        let Self { path, profile } = self;
        let bytes =
            std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
        let key = parse(&base::text::decode_lossy(&bytes), profile).with_context(|| {
            format!(
                "{} has no profile [{profile}] with aws_access_key_id and aws_secret_access_key",
                path.display()
            )
        })?;
        key.checked()
    }
}

/// Lines before the first heading belong to the profile `default`.
fn parse(text: &str, profile: &str) -> Option<AccessKey> {
    let mut section = "default";
    let mut fields = Vec::new();
    for line in text.lines().map(str::trim) {
        if let Some((heading, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            section = heading.trim().trim_start_matches("profile ").trim();
        } else if section == profile {
            fields.extend(line.split_once('='));
        }
    }
    let field = |name: &str| {
        let (_, value) = fields.iter().rfind(|(key, _)| key.trim().eq_ignore_ascii_case(name))?;
        // A comment may follow.
        Some(value.split_whitespace().next()?.trim_matches(['"', '\'']).to_owned())
    };
    Some(AccessKey {
        id: field("aws_access_key_id")?,
        secret: field("aws_secret_access_key")?.into(),
        session_token: field("aws_session_token").map(Sensitive),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_are_read_as_any_editor_saves_them() {
        let text = "\u{feff}[default]\r\naws_access_key_id = A\r\n# aws_access_key_id = old\r\n\
                    aws_secret_access_key=s/+= ; note\r\n[profile b]\r\nAWS_ACCESS_KEY_ID=B\r\n\
                    aws_secret_access_key=\"t\"\r\naws_session_token=u\r\n";
        let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes(), &little, &big] {
            let fields = |profile| {
                let key = parse(&base::text::decode_lossy(bytes), profile)?;
                Some(format!(
                    "{} {} {:?}",
                    key.id,
                    key.secret.0,
                    key.session_token.map(|token| token.0)
                ))
            };
            assert_eq!(fields("default").as_deref(), Some("A s/+= None"));
            assert_eq!(fields("b").as_deref(), Some("B t Some(\"u\")"));
            assert_eq!(fields("c"), None);
        }
    }
}
