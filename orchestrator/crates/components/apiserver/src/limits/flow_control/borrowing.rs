//! How priority levels lend and borrow seats. Pure.
//!
//! After each period a level first gets back the nominal seats that it wanted at its peak. The rest
//! is divided in proportion to smoothed demand, within each level's bounds.

use super::spec::Shares;

/// The part of the smoothed demand that survives a period: half is gone after thirty.
const SMOOTHING: f64 = 0.977;

/// The seats that a level's requests used or waited for in the current period.
#[derive(Debug, Default)]
pub(super) struct Demand {
    seconds: f64,
    sum: f64,
    sum_of_squares: f64,
    peak: usize,
    smoothed: f64,
}

impl Demand {
    /// Records that the demand was `seats` for `seconds`.
    pub(super) fn observe(&mut self, seats: usize, seconds: f64) {
        self.peak = self.peak.max(seats);
        self.seconds += seconds;
        self.sum += seats as f64 * seconds;
        self.sum_of_squares += (seats as f64).powi(2) * seconds;
    }

    /// Ends the period, and returns its peak and the smoothed demand, which rises at once.
    pub(super) fn end_period(&mut self) -> (usize, f64) {
        let Self { seconds, sum, sum_of_squares, peak, mut smoothed } = std::mem::take(self);
        if seconds > 0.0 {
            let mean = sum / seconds;
            let variance = (sum_of_squares / seconds - mean.powi(2)).max(0.0);
            let envelope = mean + variance.sqrt();
            smoothed = envelope.max(SMOOTHING * smoothed + (1.0 - SMOOTHING) * envelope);
        }
        self.smoothed = smoothed;
        (peak, smoothed)
    }
}

/// A level's seats: its own, when it has lent all it may, and when it has borrowed all it may.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) nominal: usize,
    pub(super) lower: usize,
    pub(super) upper: usize,
}

impl Bounds {
    pub(super) fn new(shares: Shares, all_shares: usize, all_seats: usize) -> Self {
        let nominal = (all_seats * shares.nominal_concurrency_shares).div_ceil(all_shares.max(1));
        let part = |percent: usize| (nominal * percent + 50) / 100;
        Self {
            nominal,
            lower: nominal.saturating_sub(part(shares.lendable_percent)),
            upper: nominal + shares.borrowing_limit_percent.map_or(all_seats, part),
        }
    }
}

/// A level's bounds, and its demand in the last period.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Claim {
    pub(super) bounds: Bounds,
    pub(super) is_exempt: bool,
    pub(super) peak: usize,
    pub(super) smoothed: f64,
}

impl Claim {
    /// The seats that the level gets before any other borrows.
    fn due(&self) -> f64 {
        let wanted = if self.is_exempt { self.peak } else { self.peak.min(self.bounds.nominal) };
        wanted.max(self.bounds.lower) as f64
    }

    /// The level's seats. They grow with `supply`: from the lower bound at -1 to the due seats at
    /// 0, and then in proportion to demand.
    fn seats(&self, supply: f64) -> f64 {
        let due = self.due();
        if self.is_exempt {
            due
        } else if supply < 0.0 {
            due + supply * (due - self.bounds.lower as f64)
        } else {
            (supply * self.smoothed.max(due)).clamp(due, self.bounds.upper as f64)
        }
    }
}

/// The limit of each level for the next period. Exempt requests take only lendable seats.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "within the bounds")]
pub(super) fn allocate(claims: &[Claim]) -> Vec<usize> {
    let all_seats: f64 = claims.iter().map(|claim| claim.bounds.nominal as f64).sum();

    // Bisects for the supply that hands out all seats.
    let mut low = -1.0;
    let mut high = all_seats;
    for _ in 0..50 {
        let supply = f64::midpoint(low, high);
        if claims.iter().map(|claim| claim.seats(supply)).sum::<f64>() > all_seats {
            high = supply;
        } else {
            low = supply;
        }
    }

    claims.iter().map(|claim| claim.seats(low).round() as usize).collect()
}
