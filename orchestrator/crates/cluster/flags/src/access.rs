//! The flags for sign-in by OpenID Connect, and for the audit log.

use std::path::PathBuf;

/// Outside users and the audit log, by the flags of kube-apiserver.
#[derive(Debug, Clone, clap::Args)]
pub struct Access {
    /// OpenID Connect provider whose ID tokens are accepted
    #[arg(long, value_name = "URL", requires = "oidc_client_id")]
    pub oidc_issuer_url: Option<String>,
    /// Audience that those tokens must have
    #[arg(long, value_name = "ID", requires = "oidc_issuer_url")]
    pub oidc_client_id: Option<String>,
    /// CA that signed the provider's certificate (PEM) [default: those of this host]
    #[arg(long, value_name = "FILE", requires = "oidc_issuer_url")]
    pub oidc_ca_file: Option<PathBuf>,
    /// Claim that names the user
    #[arg(long, value_name = "CLAIM", requires = "oidc_issuer_url", default_value = "sub")]
    pub oidc_username_claim: String,
    /// Prefix of user names; - for none [default: the provider's URL and #; none for the claim email]
    #[arg(long, value_name = "TEXT", requires = "oidc_issuer_url")]
    pub oidc_username_prefix: Option<String>,
    /// Claim that names the groups
    #[arg(long, value_name = "CLAIM", requires = "oidc_issuer_url")]
    pub oidc_groups_claim: Option<String>,
    /// Prefix of group names
    #[arg(long, value_name = "TEXT", requires = "oidc_issuer_url")]
    pub oidc_groups_prefix: Option<String>,
    /// Claim that every token must have; may be repeated
    #[arg(long, value_name = "CLAIM=VALUE", requires = "oidc_issuer_url")]
    pub oidc_required_claim: Vec<String>,
    /// Accepted signing algorithms, separated by commas
    #[arg(long, value_name = "NAMES",
        requires = "oidc_issuer_url", default_value = "RS256", value_delimiter = ',',
        value_parser = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384"])]
    pub oidc_signing_algs: Vec<String>,
    /// Which requests are recorded: a Policy of audit.k8s.io/v1 [default: all but heartbeats and
    /// discovery, without bodies]
    #[arg(long, value_name = "FILE")]
    pub audit_policy_file: Option<PathBuf>,
    /// File in which requests are recorded; - is standard output [default: none; with a policy or
    /// the profile hardened, DATA_DIR/audit.log]
    #[arg(long, value_name = "FILE")]
    pub audit_log_path: Option<PathBuf>,
    /// Size at which the audit log is renamed to FILE.1 and begun anew
    #[arg(long, value_name = "MIB", default_value = "100")]
    pub audit_log_maxsize: std::num::NonZeroU32,
}
