//! `orchestrator::apiserver` as it was released.

pub use ::apiserver::{
    AdminPath, Audit, BadTls, Config, Error, FrontProxy, Guard, Oidc, OidcConfig, Options, Pem,
    StaticToken, VERSION, run, run_guarded, run_with,
};
