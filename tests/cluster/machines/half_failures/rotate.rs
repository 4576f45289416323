//! Rotation of the CA, credentials and keys.
