//! Snapshots, restores and encrypted Secrets.
