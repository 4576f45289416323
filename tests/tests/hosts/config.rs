//! The configuration file, the manifests folder, `check` and `status`.
