//! The Kubernetes API with the user's kubeconfig, for the command line and the dashboard.
