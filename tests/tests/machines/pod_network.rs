//! Pods on several nodes reach each other.
