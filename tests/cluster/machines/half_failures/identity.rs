//! Cloned machines.
