//! Reads objects from files of YAML, JSON and Jsonnet.
