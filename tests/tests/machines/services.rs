//! Services, names and policies across nodes.
