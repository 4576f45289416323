//! The flags by which a machine joins, and by which a master admits it.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;

use crate::api_server::DEFAULT_API_PORT;
use crate::duration;
use bucket::s3::Sensitive;
use join::Token;

/// The flags by which a machine joins.
#[derive(Debug, Clone, clap::Args)]
pub struct JoinFlags {
    /// Join the cluster of this master, e.g. https://192.0.2.1:6443; later starts need neither this
    /// flag nor the token
    #[arg(long, value_name = "URL", value_parser = server)]
    pub join: Option<String>,
    /// What `orchestrator token create` has printed on a master; other users can read a command
    /// line, so prefer --token-file or the variable
    #[arg(long, value_name = "TOKEN", env = "ORCHESTRATOR_TOKEN", hide_env_values = true)]
    pub token: Option<Sensitive>,
    /// File that holds the token
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}

impl JoinFlags {
    /// The token of the flags. A machine that `has_joined` may have deleted the file.
    pub fn token(&self, has_joined: bool) -> anyhow::Result<Option<Token>> {
        let (flag, text) = match (&self.token, &self.token_file) {
            (Some(token), _) => ("--token".to_owned(), token.0.clone()),
            (None, Some(path)) if !has_joined || path.exists() => {
                let flag = format!("--token-file {}", path.display());
                let text = std::fs::read_to_string(path).with_context(|| flag.clone())?;
                (flag, text)
            }
            (None, _) => return Ok(None),
        };
        text.parse().map(Some).map_err(anyhow::Error::msg).context(flag)
    }
}

/// `HOST:PORT` of a URL, which may lack scheme and port.
pub fn server(text: &str) -> Result<String, &'static str> {
    const EXPECTED: &str = "expected https://HOST:PORT, the address of a master's API server";
    let rest = text.strip_prefix("https://").unwrap_or(text);
    // With a scheme that has no default port, `:443` is kept.
    let url = url::Url::parse(&format!("api://{rest}")).map_err(|_| EXPECTED)?;
    let is_bare = ["", "/"].contains(&url.path()) && url.username().is_empty();
    let host = url.host_str().filter(|host| is_bare && !host.is_empty()).ok_or(EXPECTED)?;
    Ok(format!("{host}:{}", url.port().unwrap_or(DEFAULT_API_PORT)))
}

const SIGNING_DURATION: &str = "8760h";

/// The flag of the certificates that the API server and the controllers issue.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct SigningFlags {
    /// Life of the certificates that a master issues to nodes, which renew them by themselves, and
    /// the longest life for a CertificateSigningRequest
    #[arg(long, value_name = "DURATION", default_value = SIGNING_DURATION, value_parser = duration::certificate_life)]
    pub cluster_signing_duration: Duration,
}

impl Default for SigningFlags {
    fn default() -> Self {
        let life = duration::certificate_life(SIGNING_DURATION);
        Self { cluster_signing_duration: life.expect("the default is valid") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_master_is_named_by_host_and_port() {
        for (text, expected) in [
            ("https://192.0.2.1:6444/", "192.0.2.1:6444"),
            ("https://k8s.example:443", "k8s.example:443"),
            ("k8s.example", "k8s.example:6443"),
            ("[2001:db8::1]:1", "[2001:db8::1]:1"),
        ] {
            assert_eq!(server(text).as_deref(), Ok(expected));
        }
        for text in ["", "http://a:6443", "https://a/api", "https://u@a", "a:port"] {
            assert!(server(text).is_err(), "{text}");
        }
        assert_eq!(
            duration::certificate_life("8760h"),
            Ok(SigningFlags::default().cluster_signing_duration)
        );
    }
}
