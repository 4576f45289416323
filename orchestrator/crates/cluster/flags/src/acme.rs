//! The flags that name an issuer of certificates.

use std::path::PathBuf;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Half of what Let's Encrypt gives to one domain in a week.
const NAMESPACE_LIMIT: u16 = 25;

/// Certificates by ACME.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct AcmeFlags {
    /// Get certificates from Let's Encrypt: order and renew those of Ingresses and Gateways, with
    /// this contact for the issuer. This accepts the issuer's terms of service
    #[arg(long, value_name = "ADDRESS", value_parser = email)]
    pub acme_email: Option<String>,
    /// The issuer's ACME directory; for experiments use
    /// https://acme-staging-v02.api.letsencrypt.org/directory [default: that of Let's Encrypt]
    #[allow(rustdoc::bare_urls, reason = "this is the text of --help")]
    #[arg(long, value_name = "URL", requires = "acme_email", value_parser = directory)]
    pub acme_directory: Option<String>,
    /// CA that signed the certificate of that URL (PEM) [default: those of this host]
    #[arg(long, value_name = "FILE", requires = "acme_directory")]
    pub acme_ca_file: Option<PathBuf>,
    /// New certificates that one namespace gets in a week; renewals do not count [default: 25]
    #[arg(long, value_name = "COUNT", requires = "acme_email",
        value_parser = clap::value_parser!(u16).range(1..=200))]
    pub acme_namespace_limit: Option<u16>,
    /// The certificates of the cluster's `--acme-ca-file`, which another master may have been given.
    #[arg(skip)]
    #[doc(hidden)]
    pub ca: String,
}

impl AcmeFlags {
    /// The URL of the directory.
    pub fn directory(&self) -> &str {
        self.acme_directory.as_deref().unwrap_or(LETS_ENCRYPT)
    }

    /// The new certificates that one namespace gets in a week.
    pub fn namespace_limit(&self) -> u16 {
        self.acme_namespace_limit.unwrap_or(NAMESPACE_LIMIT)
    }
}

fn email(text: &str) -> Result<String, &'static str> {
    let is_part = |part: &str| {
        !part.is_empty() && part.chars().all(|c| c.is_ascii_graphic() && !"@,:<>?".contains(c))
    };
    let is_address =
        text.split_once('@').is_some_and(|(user, host)| is_part(user) && is_part(host));
    is_address.then(|| text.to_owned()).ok_or("it is not one address, such as me@example.org")
}

fn directory(text: &str) -> Result<String, &'static str> {
    let url = url::Url::parse(text).ok().filter(|url| url.scheme() == "https");
    url.map(String::from).ok_or("it is not an https URL")
}
