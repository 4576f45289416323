//! The signatures by which both the store and the orchestrator authenticate clients: those of JSON
//! Web Tokens, and those of X.509 version 1 certificates, which rustls does not verify.

pub mod jwt;
pub mod x509_v1;
