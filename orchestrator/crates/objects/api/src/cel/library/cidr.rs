//! Refuses a CIDR with leading zeros, which `kube-cel` would read.

use std::net::IpAddr;

use super::{Called, failed};
use crate::cel::Value;

pub(super) fn call(name: &str, args: &[Value]) -> Called {
    match (name, args) {
        ("isCIDR", [Value::String(text)]) if !is_strict(text) => Ok(Some(Value::Bool(false))),
        ("cidr" | "containsCIDR", [.., Value::String(text)]) if !is_strict(text) => Err(failed(
            format!("network address parse error during conversion from string: {text:?}"),
        )),
        _ => Ok(None),
    }
}

fn is_strict(text: &str) -> bool {
    text.split_once('/').is_some_and(|(address, bits)| {
        address.parse::<IpAddr>().is_ok() && (bits == "0" || !bits.starts_with('0'))
    })
}
