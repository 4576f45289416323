//! Turns the recommended replica count into the desired count: stabilization windows, scaling
//! policies, bounds. *Pure.* Times are milliseconds of a monotonic clock.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use serde_json::Value;

use super::replicas::milli;
use api::validate::error::{list, text};

const DOWN_WINDOW_S: i64 = 300;
const TOLERANCE_MILLI: i64 = 100;
/// Enough for the longest window, an hour, at one entry per sync period.
const ENTRIES_MAX: usize = 512;

/// The reason and the message of a condition.
pub(super) type ConditionReason = (&'static str, &'static str);

const READY: ConditionReason = ("ReadyForNewScale", "recommended size matches current size");
const UP_STABILIZED: ConditionReason = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const DOWN_STABILIZED: ConditionReason = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent \
     recommendation",
);
pub(super) const WITHIN_RANGE: ConditionReason =
    ("DesiredWithinRange", "the desired count is within the acceptable range");
const UP_LIMIT: ConditionReason =
    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate");
const DOWN_LIMIT: ConditionReason = (
    "ScaleDownLimit",
    "the desired replica count is decreasing faster than the maximum scale rate",
);
const TOO_MANY: ConditionReason =
    ("TooManyReplicas", "the desired replica count is more than the maximum replica count");
const TOO_FEW: ConditionReason =
    ("TooFewReplicas", "the desired replica count is less than the minimum replica count");

/// Timestamped values, newest first.
#[derive(Default)]
struct Series(VecDeque<(i64, i64)>);

impl Series {
    fn push(&mut self, now: i64, number: i64) {
        self.0.truncate(ENTRIES_MAX - 1);
        self.0.push_front((now, number));
    }

    fn within(&self, seconds: i64, now: i64) -> impl Iterator<Item = i64> {
        self.0
            .iter()
            .take_while(move |(at, _)| now - at < seconds * 1000)
            .map(|(_, number)| *number)
    }
}

/// The past recommendations and scale events of one autoscaler.
#[derive(Default)]
pub(super) struct History {
    recommendations: Series,
    changes: Series,
}

/// `minReplicas` and `maxReplicas` of an autoscaler's spec.
pub(super) fn bounds(spec: &Value) -> (i64, i64) {
    (spec["minReplicas"].as_i64().unwrap_or(1), spec["maxReplicas"].as_i64().unwrap_or(1))
}

/// The range of usage-to-target ratios that causes no scaling.
pub(super) fn tolerance(spec: &Value) -> RangeInclusive<f64> {
    let of = |side: &str| {
        milli(&spec["behavior"][side]["tolerance"]).unwrap_or(TOLERANCE_MILLI) as f64 / 1e3
    };
    1.0 - of("scaleDown")..=1.0 + of("scaleUp")
}

impl History {
    pub(super) fn record_change(&mut self, by: i64, now: i64) {
        self.changes.push(now, by);
    }

    /// Applies the stabilization windows: scales only as far as all recommendations in them agree.
    pub(super) fn stabilize(
        &mut self,
        spec: &Value,
        current: i64,
        recommended: i64,
        now: i64,
    ) -> (i64, ConditionReason) {
        // Keeps a controller that has just started from scaling down at once.
        if self.recommendations.0.is_empty() {
            self.recommendations.push(now, current);
        }
        let recent = |side: &str, default| {
            let seconds = spec["behavior"][side]["stabilizationWindowSeconds"].as_i64();
            self.recommendations.within(seconds.unwrap_or(default), now)
        };
        let lowest = recent("scaleUp", 0).fold(recommended, i64::min);
        let highest = recent("scaleDown", DOWN_WINDOW_S).fold(recommended, i64::max);
        self.recommendations.push(now, recommended);
        let stable =
            if spec["behavior"].is_null() { highest } else { current.clamp(lowest, highest) };
        match stable.cmp(&recommended) {
            std::cmp::Ordering::Less => (stable, UP_STABILIZED),
            std::cmp::Ordering::Equal => (stable, READY),
            std::cmp::Ordering::Greater => (stable, DOWN_STABILIZED),
        }
    }

    /// Limits a change by the scaling policies and by `minReplicas` and `maxReplicas`.
    pub(super) fn limit(
        &self,
        spec: &Value,
        current: i64,
        recommended: i64,
        now: i64,
    ) -> (i64, ConditionReason) {
        let (min, max) = bounds(spec);
        let (floor, ceiling) = match spec.get("behavior") {
            None => (0, (current * 2).max(4)),
            Some(behavior) => (
                current - self.allowance(&behavior["scaleDown"], -1, current, now),
                current + self.allowance(&behavior["scaleUp"], 1, current, now),
            ),
        };
        let most = if ceiling < max { (ceiling.max(min), UP_LIMIT) } else { (max, TOO_MANY) };
        let least = if floor > min { (floor, DOWN_LIMIT) } else { (min, TOO_FEW) };
        match recommended {
            _ if recommended > most.0 => most,
            _ if recommended < least.0 => least,
            _ => (recommended, WITHIN_RANGE),
        }
    }

    /// How many more replicas the policies allow to add (`sign` 1) or remove (`sign` -1).
    fn allowance(&self, rules: &Value, sign: i64, current: i64, now: i64) -> i64 {
        let allowed = list(&rules["policies"]).iter().map(|policy| {
            let number = |field: &str| policy[field].as_i64().unwrap_or(0);
            let moved: i64 = self.changes.within(number("periodSeconds"), now).sum();
            let step = match text(policy, "type") {
                "Percent" => {
                    (current - moved).saturating_mul(number("value")).saturating_add(99) / 100
                }
                _ => number("value"),
            };
            step - sign * moved
        });
        let chosen = match text(rules, "selectPolicy") {
            "Disabled" => None,
            "Min" => allowed.min(),
            _ => allowed.max(),
        };
        chosen.unwrap_or(0).max(0)
    }
}
