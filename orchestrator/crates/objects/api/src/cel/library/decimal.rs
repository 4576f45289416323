//! Decimal numbers of any length, for quantities.
//!
//! The digits stay in base ten, so that each operation takes time in proportion to their number,
//! as its cost does. A binary big integer takes quadratic time to parse and to scale.

use std::cmp::Ordering;

/// The number `sign · digits · 10^exponent`. The default is zero.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Decimal {
    sign: i8,
    /// Neither the first nor the last digit is zero, so each number has one form.
    digits: String,
    exponent: i64,
}

impl Decimal {
    /// The number `digits · 10^exponent`. `digits` has only ASCII digits.
    pub(super) fn new(digits: &str, exponent: i64) -> Self {
        let significant = digits.trim_matches('0');
        if significant.is_empty() {
            return Self::default();
        }
        let zeros = digits.len() - digits.trim_end_matches('0').len();
        Self { sign: 1, digits: significant.to_owned(), exponent: exponent + zeros as i64 }
    }

    pub(super) fn whole(number: i64) -> Self {
        Self::new(&number.unsigned_abs().to_string(), 0).negated_if(number < 0)
    }

    pub(super) fn negated_if(self, condition: bool) -> Self {
        if condition { Self { sign: -self.sign, ..self } } else { self }
    }

    pub(super) fn sign(&self) -> i8 {
        self.sign
    }

    pub(super) fn digit_count(&self) -> usize {
        self.digits.len()
    }

    /// The number of units of `10^scale`, if that is whole and fits.
    pub(super) fn units(&self, scale: i64) -> Option<i64> {
        if self.sign == 0 {
            return Some(0);
        }
        let factor = 10_i128.checked_pow(u32::try_from(self.exponent - scale).ok()?)?;
        let units = self.digits.parse::<i128>().ok()?.checked_mul(factor)?;
        i64::try_from(units * i128::from(self.sign)).ok()
    }

    /// The double nearest to the number of units of `10^scale`.
    pub(super) fn approximate_units(&self, scale: i64) -> f64 {
        let text = format!("0{}e{}", self.digits, self.exponent - scale);
        f64::from(self.sign) * text.parse::<f64>().expect("this is a double's syntax")
    }

    pub(super) fn compare(&self, other: &Self) -> Ordering {
        let by_magnitude = self.magnitude().cmp(&other.magnitude());
        let within_sign = if self.sign < 0 { by_magnitude.reverse() } else { by_magnitude };
        self.sign.cmp(&other.sign).then(within_sign)
    }

    /// How many columns [`Self::plus`] adds up. Two short numbers can be far apart.
    pub(super) fn columns_of_sum(&self, other: &Self) -> usize {
        if self.sign == 0 || other.sign == 0 {
            return 0;
        }
        let columns = self.end().max(other.end()) - self.exponent.min(other.exponent);
        usize::try_from(columns).unwrap_or(usize::MAX)
    }

    pub(super) fn plus(&self, other: &Self) -> Self {
        let (large, small) = match (self.sign, other.sign) {
            (_, 0) => return self.clone(),
            (0, _) => return other.clone(),
            _ if self.magnitude() < other.magnitude() => (other, self),
            _ => (self, other),
        };
        let sign = i128::from(large.sign * small.sign);
        let lowest = large.exponent.min(small.exponent);
        large.map_digits(lowest, |power, digit| digit + sign * small.digit(power))
    }

    pub(super) fn times(&self, factor: u64) -> Self {
        self.map_digits(self.exponent, |_, digit| digit * i128::from(factor))
    }

    /// Rounds away from zero to a multiple of `10^scale`.
    pub(super) fn round_up(self, scale: i64) -> Self {
        if self.sign == 0 || self.exponent >= scale {
            return self;
        }
        self.map_digits(scale, |power, digit| digit + i128::from(power == scale))
    }

    /// The power of ten above the first digit.
    fn end(&self) -> i64 {
        self.exponent + self.digits.len() as i64
    }

    /// Orders the numbers other than zero by their distance from zero.
    fn magnitude(&self) -> (i64, &str) {
        (self.end(), self.digits.as_str())
    }

    fn digit(&self, power: i64) -> i128 {
        let nth = usize::try_from(self.end() - 1 - power).ok();
        let digit = nth.and_then(|nth| self.digits.as_bytes().get(nth));
        digit.map_or(0, |digit| i128::from(digit - b'0'))
    }

    /// Replaces each digit from the power `lowest` up with `column(power, digit)`, and carries.
    /// The total of the columns must not be negative.
    fn map_digits(&self, lowest: i64, column: impl Fn(i64, i128) -> i128) -> Self {
        let mut reversed = Vec::new();
        let mut carry = 0_i128;
        for power in lowest..self.end().max(lowest + 1) {
            carry += column(power, self.digit(power));
            reversed.push(b'0' + u8::try_from(carry.rem_euclid(10)).expect("it is below ten"));
            carry = carry.div_euclid(10);
        }

        let mut digits = carry.to_string();
        digits.extend(reversed.into_iter().rev().map(char::from));
        Self::new(&digits, lowest).negated_if(self.sign < 0)
    }
}

#[cfg(test)]
mod tests {
    use super::Decimal;

    #[test]
    fn arithmetic_agrees_with_integers() {
        let numbers = [-1000_i64, -999, -101, -10, -1, 0, 1, 9, 10, 11, 100, 999, 1000];
        for a in numbers {
            let ours = Decimal::whole(a);
            assert_eq!(ours.times(1024).units(0), Some(a * 1024));
            assert_eq!(ours.clone().round_up(2).units(2), Some(a / 100 + (a % 100).signum()));
            for b in numbers {
                assert_eq!(ours.plus(&Decimal::whole(b)), Decimal::whole(a + b), "{a} + {b}");
                assert_eq!(ours.compare(&Decimal::whole(b)), a.cmp(&b), "{a} and {b}");
            }
        }
    }
}
