//! Applies a folder of manifests to the cluster.
