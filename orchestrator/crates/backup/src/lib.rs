//! Snapshots of a cluster, in a folder or in S3.
