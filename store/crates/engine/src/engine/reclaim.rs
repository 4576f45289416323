//! Lets the program's allocator reclaim the freed memory of the engine's threads.
//!
//! They allocate large blocks, which other threads often free, and then sleep for long. An
//! allocator with a heap for each thread keeps those blocks until their thread calls it.

use std::sync::OnceLock;

static HOOK: OnceLock<fn()> = OnceLock::new();

/// Sets a function that the background threads of every engine call every few seconds while they
/// have little to do. Only the first call in a process has an effect.
pub fn set_reclaim_hook(hook: fn()) {
    HOOK.get_or_init(|| hook);
}

/// Calls the hook, if one is set.
pub(super) fn reclaim() {
    if let Some(hook) = HOOK.get() {
        hook();
    }
}
