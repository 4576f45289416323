//! Quantities in expressions.
//!
//! [`crate::Quantity`] cannot serve here: a rule must be able to compare `1e100`, and upstream's
//! `isInteger` depends on how an amount was written. It is true of `1`, and false of `1000m`.

use std::cmp::Ordering;
use std::sync::Arc;

use kube_cel::cel::objects::Opaque;

use super::{Called, failed};
use crate::cel::value::downcast;
use crate::cel::{Error, Value};

const MALFORMED: &str =
    "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'";
const BAD_SUFFIX: &str = "unable to parse quantity's suffix";
const TOO_LONG: &str = "quantities of more than 38 digits are not supported";
/// The exponent of the smallest amount.
const NANO: i64 = -9;

/// The amount `digits · 10^exponent`.
#[derive(Debug, Clone, Copy)]
struct Quantity {
    digits: i128,
    exponent: i64,
    /// Upstream would hold the amount as a big decimal, which it never calls an integer.
    is_big: bool,
}

pub(super) fn call(name: &str, args: &[Value]) -> Called {
    match (name, args) {
        ("quantity", [Value::String(text)]) => {
            Ok(Some(Value::Opaque(Arc::new(parse(text).map_err(failed)?))))
        }
        ("isQuantity", [Value::String(text)]) => {
            Ok(Some(Value::Bool(matches!(parse(text), Ok(_) | Err(TOO_LONG)))))
        }
        (_, [receiver, rest @ ..]) => match downcast::<Quantity>(receiver) {
            Some(quantity) => method(name, *quantity, rest),
            None => Ok(None),
        },
        _ => Ok(None),
    }
}

fn method(name: &str, this: Quantity, args: &[Value]) -> Called {
    let quantity = |value: &Value| downcast::<Quantity>(value).copied().ok_or(Error::Overload);
    Ok(Some(match (name, args) {
        ("sign", []) => Value::Int(this.digits.cmp(&0) as i64),
        ("isInteger", []) => Value::Bool(this.integer().is_some()),
        ("asInteger", []) => {
            Value::Int(this.integer().ok_or_else(|| failed("cannot convert value to integer"))?)
        }
        ("asApproximateFloat", []) => Value::Float(this.approximate()),
        ("compareTo", [other]) => Value::Int(this.compare(quantity(other)?) as i64),
        ("isLessThan", [other]) => Value::Bool(this.compare(quantity(other)?).is_lt()),
        ("isGreaterThan", [other]) => Value::Bool(this.compare(quantity(other)?).is_gt()),
        ("add" | "sub", [other]) => {
            let mut other = match other {
                Value::Int(number) => Quantity::whole(*number),
                other => quantity(other)?,
            };
            if name == "sub" {
                other.digits = other.digits.checked_neg().ok_or_else(|| failed(TOO_LONG))?;
            }
            Value::Opaque(Arc::new(this.plus(other).ok_or_else(|| failed(TOO_LONG))?))
        }
        _ => return Ok(None),
    }))
}

fn parse(text: &str) -> Result<Quantity, &'static str> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (whole, rest) = split_digits(unsigned.trim_start_matches('0'));
    let (fraction, suffix) = rest.strip_prefix('.').map_or(("", rest), split_digits);
    let power = suffix.trim_start_matches(|letter: char| "eEinumkKMGTP".contains(letter));
    let (_, surplus) = split_digits(power.strip_prefix(['+', '-']).unwrap_or(power));
    if text.is_empty() || !surplus.is_empty() {
        return Err(MALFORMED);
    }

    let (exponent, bits) = parse_suffix(suffix).ok_or(BAD_SUFFIX)?;
    let exponent = exponent - i64::try_from(fraction.len()).map_err(|_| TOO_LONG)?;
    let digits = format!("0{whole}{fraction}").parse::<i128>().ok();
    let digits = digits.and_then(|digits| digits.checked_mul(1 << bits)).ok_or(TOO_LONG)?;
    // Upstream estimates from the text whether 64 bits are enough.
    let length = whole.len().max(1) + fraction.len();
    let is_big = match bits {
        0 => length > 18 || exponent < NANO,
        _ => !fraction.is_empty() || length + bits * 3 / 10 > 14,
    };
    let mut amount = Quantity { digits, exponent, is_big };

    // An amount is rounded away from zero to billionths, and a binary one is capped.
    if exponent < NANO {
        let unit = ten_to(NANO - exponent).unwrap_or(i128::MAX);
        amount.digits = digits / unit + i128::from(digits % unit != 0);
        amount.exponent = NANO;
    }
    let cap = Quantity { is_big: true, ..Quantity::whole(i64::MAX) };
    if bits > 0 && amount.compare(cap).is_gt() {
        amount = cap;
    }
    if text.starts_with('-') {
        amount.digits = -amount.digits;
    }
    Ok(amount)
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

/// The powers of ten and of two that a suffix stands for.
fn parse_suffix(suffix: &str) -> Option<(i64, usize)> {
    const BINARY: [&str; 6] = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
    const DECIMAL: [&str; 10] = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"];
    if let Some(nth) = BINARY.iter().position(|known| *known == suffix) {
        return Some((0, 10 * (nth + 1)));
    }
    let exponent = match DECIMAL.iter().position(|known| *known == suffix) {
        Some(nth) => NANO + 3 * i64::try_from(nth).ok()?,
        None => i64::from(suffix.strip_prefix(['e', 'E'])?.parse::<i32>().ok()?),
    };
    Some((exponent, 0))
}

fn ten_to(power: i64) -> Option<i128> {
    10_i128.checked_pow(u32::try_from(power).ok()?)
}

impl Quantity {
    fn whole(number: i64) -> Self {
        Self { digits: number.into(), exponent: 0, is_big: false }
    }

    /// The digits for the same or a lower exponent, if they fit.
    fn digits_at(self, exponent: i64) -> Option<i128> {
        if self.digits == 0 {
            return Some(0);
        }
        self.digits.checked_mul(ten_to(self.exponent - exponent)?)
    }

    fn integer(self) -> Option<i64> {
        if self.is_big || self.exponent < 0 {
            return None;
        }
        i64::try_from(self.digits_at(0)?).ok()
    }

    /// Rounds at the same steps as upstream, whose big decimals count billionths.
    fn approximate(self) -> f64 {
        let double = |digits: i128, power: i64| {
            format!("{digits}e{power}").parse::<f64>().expect("this is a double's syntax")
        };
        let exponent = if self.is_big { NANO } else { self.exponent };
        let factor = double(1, exponent.abs());
        let factor = if exponent < 0 { factor.recip() } else { factor };
        double(self.digits, self.exponent - exponent) * factor
    }

    fn compare(self, other: Self) -> Ordering {
        let exponent = self.exponent.min(other.exponent);
        match (self.digits_at(exponent), other.digits_at(exponent)) {
            (Some(ours), Some(theirs)) => ours.cmp(&theirs),
            // The amount that overflows is further from zero.
            (None, _) => self.digits.cmp(&0),
            (_, None) => other.digits.cmp(&0).reverse(),
        }
    }

    fn plus(self, other: Self) -> Option<Self> {
        let exponent = match (self.digits, other.digits) {
            (_, 0) => self.exponent,
            (0, _) => other.exponent,
            _ => self.exponent.min(other.exponent),
        };
        let (ours, theirs) = (self.digits_at(exponent)?, other.digits_at(exponent)?);
        let digits = ours.checked_add(theirs)?;
        let overflows = [ours, theirs, digits].iter().any(|part| i64::try_from(*part).is_err());
        let is_big = self.is_big || other.is_big || overflows;
        Some(Self { digits, exponent, is_big })
    }
}

impl PartialEq for Quantity {
    fn eq(&self, other: &Self) -> bool {
        self.compare(*other).is_eq()
    }
}

impl Eq for Quantity {}

impl Opaque for Quantity {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.Quantity"
    }
}
