//! What a member reports about itself with each keepalive. Pure.

use std::collections::BTreeSet;

/// Times are in ticks of the watchdog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Vitals {
    /// How long its log, its apply or its large messages have stood still.
    pub(super) waiting: usize,
    /// The time until it counts as working again, after it was slow.
    pub(super) recovering: usize,
    /// The time since its log last completed a sync.
    pub(super) since_sync: usize,
    /// The index of its last entry.
    pub(super) last: u64,
    /// The peers whose large messages do not arrive, though their small ones do.
    pub(super) unheard: BTreeSet<u64>,
}

impl Vitals {
    pub(super) fn encode(&self) -> String {
        let Self { waiting, recovering, since_sync, last, unheard } = self;
        let unheard: Vec<_> = unheard.iter().map(|id| format!("{id:x}")).collect();
        format!("{waiting};{recovering};{since_sync};{last};{}", unheard.join(","))
    }

    /// Ignores further fields, which a later release may add.
    pub(super) fn decode(text: &str) -> Option<Self> {
        let mut fields = text.split(';');
        let id = |id| u64::from_str_radix(id, 16).ok();
        Some(Self {
            waiting: fields.next()?.parse().ok()?,
            recovering: fields.next()?.parse().ok()?,
            since_sync: fields.next()?.parse().ok()?,
            last: fields.next()?.parse().ok()?,
            unheard: fields.next()?.split_terminator(',').map(id).collect::<Option<_>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable_and_may_grow() {
        let unheard = [10, 11].into();
        let vitals = Vitals { waiting: 1, recovering: 2, since_sync: 3, last: 40, unheard };
        assert_eq!(vitals.encode(), "1;2;3;40;a,b");
        assert_eq!(Vitals::decode("1;2;3;40;a,b;more"), Some(vitals));
        assert_eq!(Vitals::decode("0;0;0;0;"), Some(Vitals::default()));
        assert_eq!(Vitals::decode("1;2"), None);
    }
}
