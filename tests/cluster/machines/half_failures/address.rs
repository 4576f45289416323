//! Machines whose addresses change, and settings that all masters share.
