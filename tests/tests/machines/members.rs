//! Masters join, move, leave and are restored.
