//! Quantities in expressions.
//!
//! [`crate::Quantity`] cannot serve here: a rule must be able to compare `1e100`, and upstream's
//! `isInteger` depends on how an amount was written. It is true of `1`, and false of `1000m`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kube_cel::cel::objects::Opaque;

use super::decimal::Decimal;
use super::{Called, failed};
use crate::cel::value::downcast;
use crate::cel::{Error, Value};

const MALFORMED: &str =
    "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'";
const BAD_SUFFIX: &str = "unable to parse quantity's suffix";
const NO_DIGITS: &str = "unable to parse numeric part of quantity";
/// The exponent of the smallest amount.
const NANO: i64 = -9;

#[derive(Debug)]
struct Quantity {
    amount: Decimal,
    /// Upstream would count the amount in units of `10^scale`.
    scale: i64,
    /// Upstream would hold the amount as a big decimal, which it never calls an integer.
    /// Upstream's `compareTo` and its like convert their receiver in place if the argument is big.
    is_big: AtomicBool,
    /// The result of `add` or `sub`, which upstream does not accept on the right side of `==`.
    is_sum: bool,
}

pub(super) fn call(name: &str, args: &[Value]) -> Called {
    match (name, args) {
        ("quantity", [Value::String(text)]) => {
            Ok(Some(Value::Opaque(Arc::new(parse(text).map_err(failed)?))))
        }
        ("isQuantity", [Value::String(text)]) => Ok(Some(Value::Bool(parse(text).is_ok()))),
        (_, [receiver, rest @ ..]) => match downcast::<Quantity>(receiver) {
            Some(quantity) => method(name, quantity, rest),
            None => Ok(None),
        },
        _ => Ok(None),
    }
}

pub(in crate::cel) fn is_sum(value: &Value) -> bool {
    downcast::<Quantity>(value).is_some_and(|quantity| quantity.is_sum)
}

/// The cost of reading a value, if it is a quantity.
pub(in crate::cel) fn digit_count(value: &Value) -> usize {
    downcast::<Quantity>(value).map_or(0, |quantity| quantity.amount.digit_count())
}

/// The cost of `add` and `sub` beyond reading their arguments.
pub(in crate::cel) fn cost_of_sum(a: &Value, b: &Value) -> usize {
    operand(a).zip(operand(b)).map_or(0, |(a, b)| a.amount.columns_of_sum(&b.amount))
}

fn operand(value: &Value) -> Option<Quantity> {
    match value {
        Value::Int(number) => Some(Quantity::new(Decimal::whole(*number), 0, false)),
        other => downcast::<Quantity>(other)
            .map(|one| Quantity::new(one.amount.clone(), one.scale, one.is_big())),
    }
}

fn method(name: &str, this: &Quantity, args: &[Value]) -> Called {
    let compare = |other: &Value| {
        let other = downcast::<Quantity>(other).ok_or(Error::Overload)?;
        this.is_big.fetch_or(other.is_big(), Ordering::Relaxed);
        Ok::<_, Error>(this.amount.compare(&other.amount))
    };
    Ok(Some(match (name, args) {
        ("sign", []) => Value::Int(this.amount.sign().into()),
        ("isInteger", []) => Value::Bool(this.integer().is_some()),
        ("asInteger", []) => {
            Value::Int(this.integer().ok_or_else(|| failed("cannot convert value to integer"))?)
        }
        ("asApproximateFloat", []) => Value::Float(this.approximate()),
        ("compareTo", [other]) => Value::Int(compare(other)? as i64),
        ("isLessThan", [other]) => Value::Bool(compare(other)?.is_lt()),
        ("isGreaterThan", [other]) => Value::Bool(compare(other)?.is_gt()),
        ("add" | "sub", [other]) => {
            let mut other = operand(other).ok_or(Error::Overload)?;
            other.amount = other.amount.negated_if(name == "sub");
            Value::Opaque(Arc::new(this.plus(&other)))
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
    let exponent = exponent - fraction.len() as i64;
    // Upstream estimates from the text whether 64 bits are enough.
    let length = whole.len().max(1) + fraction.len();
    let is_big = match bits {
        0 => length > 18 || exponent < NANO,
        _ => !fraction.is_empty() || length + bits * 3 / 10 > 14,
    };
    if is_big && fraction.is_empty() && split_digits(unsigned).0.is_empty() {
        return Err(NO_DIGITS);
    }

    // An amount is rounded away from zero to billionths, and a binary one is capped.
    let written = Decimal::new(&format!("{whole}{fraction}"), exponent);
    let mut amount = written.times(1 << bits).round_up(NANO);
    let mut scale = if is_big && amount.sign() != 0 { NANO } else { exponent };
    if bits > 0 && amount.compare(&Decimal::whole(i64::MAX)).is_gt() {
        amount = Decimal::whole(i64::MAX);
        scale = 0;
    }
    Ok(Quantity::new(amount.negated_if(text.starts_with('-')), scale, is_big))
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
        // Upstream reads 64 bits and keeps the lower 32.
        None => (suffix.strip_prefix(['e', 'E'])?.parse::<i64>().ok()? << 32) >> 32,
    };
    Some((exponent, 0))
}

/// Rounds as Go's `math.Pow10`, which combines two powers.
fn ten_to(power: i64) -> f64 {
    let nearest = |power: i64| Decimal::new("1", power).approximate_units(0);
    let coarse = nearest(power - power % 32);
    let fine = nearest(power.abs() % 32);
    if power < 0 { coarse / fine } else { coarse * fine }
}

impl Quantity {
    fn new(amount: Decimal, scale: i64, is_big: bool) -> Self {
        Self { amount, scale, is_big: is_big.into(), is_sum: false }
    }

    fn is_big(&self) -> bool {
        self.is_big.load(Ordering::Relaxed)
    }

    fn integer(&self) -> Option<i64> {
        if self.is_big() || self.scale < 0 {
            return None;
        }
        self.amount.units(0)
    }

    /// Rounds at the same steps as upstream.
    fn approximate(&self) -> f64 {
        self.amount.approximate_units(self.scale) * ten_to(self.scale)
    }

    fn plus(&self, other: &Self) -> Self {
        let is_big = self.is_big() || other.is_big();
        let scale = match (self.amount.sign(), other.amount.sign()) {
            (_, 0) if !is_big => self.scale,
            (0, _) if !is_big => other.scale,
            _ => self.scale.min(other.scale),
        };

        let amount = self.amount.plus(&other.amount);
        let overflows =
            [&self.amount, &other.amount, &amount].iter().any(|part| part.units(scale).is_none());
        Self { is_sum: true, ..Self::new(amount, scale, is_big || overflows) }
    }
}

impl PartialEq for Quantity {
    fn eq(&self, other: &Self) -> bool {
        self.amount == other.amount
    }
}

impl Eq for Quantity {}

impl Opaque for Quantity {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.Quantity"
    }
}
