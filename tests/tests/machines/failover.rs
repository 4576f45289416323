//! Masters fail and are upgraded.
