//! A client of the Kubernetes API that fails over between API servers.
