//! What a connection remembers about its last user, so that the next request searches no rules.
//!
//! A value is found only for the same verified credential and the same generation of the rules. The
//! generation must be read before the value is computed: a change in between then outdates it.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use registry::Actor;

/// One value, with the user and the generation of the rules from which it was computed.
pub(crate) struct Memo<T>(Mutex<Option<(Arc<Actor>, u64, T)>>);

impl<T> Memo<T> {
    /// Calls `look` with the value, if that was set for this user and generation.
    pub(crate) fn with<R>(
        &self,
        user: &Arc<Actor>,
        generation: u64,
        look: impl FnOnce(&T) -> R,
    ) -> Option<R> {
        let known = self.0.lock();
        let (known_user, known_generation, value) = known.as_ref()?;
        (Arc::ptr_eq(known_user, user) && *known_generation == generation).then(|| look(value))
    }

    pub(crate) fn set(&self, user: &Arc<Actor>, generation: u64, value: T) {
        *self.0.lock() = Some((Arc::clone(user), generation, value));
    }
}

impl<T> Default for Memo<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> fmt::Debug for Memo<T> {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.debug_struct("Memo").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_found_only_for_its_credential_and_generation() {
        let user = Arc::new(Actor::new("ann", &["admins"]));
        let namesake = Arc::new(Actor::new("ann", &[]));
        let memo = Memo::default();
        memo.set(&user, 1, 'x');

        assert_eq!(memo.with(&user, 1, |value| *value), Some('x'));
        assert_eq!(memo.with(&user, 2, |value| *value), None);
        assert_eq!(memo.with(&namesake, 1, |value| *value), None);
    }
}
