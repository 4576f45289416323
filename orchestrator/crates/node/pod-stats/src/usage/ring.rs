//! A bounded run of evenly spaced values. Pure.
//!
//! Time is counted in slots: the seconds since 1970, divided by the step. A ring holds only the
//! slots from its first value to its last, so a short-lived container costs a few bytes.

use prost::Message;

/// How far a ring reaches back, and how finely.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Range {
    /// Seconds between two values.
    pub(super) step: i64,
    slots: i64,
}

impl Range {
    pub(super) const HOUR: Self = Self { step: 15, slots: 240 };
    /// The last minute of [`Self::HOUR`].
    pub(super) const MINUTE: Self = Self { slots: 4, ..Self::HOUR };
    pub(super) const DAY: Self = Self { step: 300, slots: 288 };

    pub(super) fn slot(self, time: i64) -> i64 {
        time.div_euclid(self.step)
    }

    /// The slots that are kept at the time `now`.
    pub(super) fn window(self, now: i64) -> std::ops::Range<i64> {
        let end = self.slot(now) + 1;
        end - self.slots..end
    }

    /// The whole number of slots that is nearest to a span of time.
    pub(super) fn nearest(self, seconds: i64) -> i64 {
        self.slot(seconds + self.step / 2)
    }
}

/// Values by slot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Ring {
    /// The slot of the first value.
    #[prost(sint64, tag = "1")]
    first: i64,
    /// One value for each slot; NaN where there was no sample.
    #[prost(float, repeated, tag = "2")]
    values: Vec<f32>,
}

impl Ring {
    pub(super) fn get(&self, slot: i64) -> Option<f32> {
        let index = usize::try_from(slot - self.first).ok()?;
        self.values.get(index).copied().filter(|value| !value.is_nan())
    }

    /// Sets the value at the time `now`, and forgets those that are then out of range.
    pub(super) fn set(&mut self, range: Range, now: i64, value: f32) {
        self.expire(range, now);
        let slot = range.slot(now);
        if self.values.is_empty() {
            self.first = slot;
        }

        let Ok(index) = usize::try_from(slot - self.first) else { return };
        if let Some(missing) = (index + 1).checked_sub(self.values.len()) {
            // Doubling would nearly double the memory of a full day.
            self.values.reserve_exact(missing);
            self.values.resize(index + 1, f32::NAN);
        }
        self.values[index] = value;
    }

    /// Forgets the values that are out of range at the time `now`.
    pub(super) fn expire(&mut self, range: Range, now: i64) {
        let old = (range.window(now).start - self.first).max(0);
        match usize::try_from(old) {
            Ok(count) if count < self.values.len() => {
                self.values.drain(..count);
                self.first += old;
            }
            _ => self.values = Vec::new(),
        }
    }

    /// Moves all values in time.
    pub(super) fn shift(&mut self, range: Range, seconds: i64) {
        self.first += range.nearest(seconds);
    }

    /// The bytes that the values take.
    pub(super) fn bytes(&self) -> usize {
        self.values.capacity() * size_of::<f32>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOUR: Range = Range { step: 10, slots: 4 };

    fn seen(ring: &Ring, now: i64) -> Vec<Option<f32>> {
        FOUR.window(now).map(|slot| ring.get(slot)).collect()
    }

    #[test]
    fn a_slot_without_a_value_is_a_gap() {
        let mut ring = Ring::default();
        ring.set(FOUR, 100, 1.0);
        ring.set(FOUR, 129, 3.0);
        assert_eq!(seen(&ring, 130), [Some(1.0), None, Some(3.0), None]);
    }

    #[test]
    fn it_never_outgrows_its_range() {
        let mut ring = Ring::default();
        for now in (0..1000).step_by(7).chain([1 << 40]) {
            ring.set(FOUR, now, 1.0);
            assert!(ring.bytes() <= 16, "{ring:?}");
        }
        assert_eq!(seen(&ring, 1 << 40), [None, None, None, Some(1.0)]);
        ring.expire(FOUR, 1 << 41);
        assert_eq!(ring.bytes(), 0);
    }
}
