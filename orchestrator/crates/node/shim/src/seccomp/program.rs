//! Assembling a profile to classic BPF.
//!
//! The program has a section for each ABI, which walks up the ranges of call numbers that share a
//! rule. Calls newer than any that a refusing profile names answer `ENOSYS`, as under runc, so that
//! C libraries fall back to older ones.

use std::collections::BTreeMap;

use libcontainer::oci_spec::runtime::LinuxSeccompOperator as Operator;
use nix::libc::{self, sock_filter};

use super::profile::{ALLOW, Condition, ENOSYS, Profile, Rule};
use super::{Abi, calls};

// Offsets in `struct seccomp_data`. All our ABIs are little-endian.
pub(super) const NUMBER: u32 = 0;
pub(super) const ARCH: u32 = 4;
pub(super) const ARGUMENTS: u32 = 16;

// Opcodes, each with a constant operand.
pub(super) const LOAD: u16 = 0x20;
pub(super) const AND: u16 = 0x54;
pub(super) const JUMP: u16 = 0x05;
pub(super) const IF_EQUAL: u16 = 0x15;
pub(super) const IF_GREATER: u16 = 0x25;
pub(super) const IF_AT_LEAST: u16 = 0x35;
pub(super) const RETURN: u16 = 0x06;

/// ARM's private calls, such as `set_tls`, have numbers from here on, far above all others.
const ARM_PRIVATE: u32 = 0xf_0000;
/// Numbers from here on belong to the x32 ABI, which no filter lets pass.
const X32: u32 = 0x4000_0000;
/// The bit of an `AUDIT_ARCH_*` value that marks an ABI of 64 bits.
const ARCH_64_BIT: u32 = 0x8000_0000;
/// The instructions of one [`test()`].
const TEST_LENGTH: usize = 8;

pub(super) fn assemble(profile: &Profile) -> Vec<sock_filter> {
    let mut program = vec![statement(LOAD, ARCH)];
    for abi in &profile.abis {
        let mut section = vec![statement(LOAD, NUMBER)];
        for (last, rule) in ranges(profile, *abi) {
            let decision = decide(&rule, *abi);
            section.extend([branch(IF_GREATER, last, 0, 1), jump(decision.len())]);
            section.extend(decision);
        }
        section.push(statement(RETURN, ENOSYS));
        program.extend([branch(IF_EQUAL, abi.arch as u32, 1, 0), jump(section.len())]);
        program.extend(section);
    }
    program.push(statement(RETURN, libc::SECCOMP_RET_KILL_PROCESS));
    program
}

/// The rules for all numbers below [`X32`], each with the last number of its range.
fn ranges(profile: &Profile, abi: Abi) -> Vec<(u32, Rule)> {
    let numbered =
        |call: super::Call| Some((call.numbers[abi.column]?, profile.rules.get(call.name)?));
    let rules: BTreeMap<u32, &Rule> = calls().filter_map(numbered).collect();
    let refuses = ![ALLOW, libc::SECCOMP_RET_LOG].contains(&profile.default);
    let unnamed = Rule::always(profile.default);
    let newer = Rule::always(if refuses { ENOSYS } else { profile.default });
    let mut ranges: Vec<(u32, Rule)> = Vec::new();
    let mut extend = |last, rule: &Rule| match ranges.last_mut() {
        Some(range) if range.1 == *rule => range.0 = last,
        _ => ranges.push((last, rule.clone())),
    };
    let mut next = 0;
    for (number, rule) in rules {
        if number > next {
            let is_newer = next < ARM_PRIVATE && number >= ARM_PRIVATE;
            extend(number - 1, if is_newer { &newer } else { &unnamed });
        }
        extend(number, rule);
        next = number + 1;
    }
    extend(X32 - 1, &newer);
    ranges
}

/// The code of one rule. Every path through it returns.
fn decide(rule: &Rule, abi: Abi) -> Vec<sock_filter> {
    let mut code = Vec::new();
    for (conditions, action) in &rule.cases {
        for (nth, condition) in conditions.iter().enumerate() {
            let rest_of_case = (conditions.len() - 1 - nth) * TEST_LENGTH + 1;
            code.extend(test(condition, abi, rest_of_case));
        }
        code.push(statement(RETURN, *action));
    }
    code.push(statement(RETURN, rule.otherwise));
    code
}

/// Compares an argument half by half, and skips `if_false` instructions unless the condition holds.
fn test(condition: &Condition, abi: Abi, if_false: usize) -> [sock_filter; TEST_LENGTH] {
    let halves = |value: u64| {
        let [a, b, c, d, e, f, g, h] = value.to_be_bytes();
        let high = if abi.arch as u32 & ARCH_64_BIT == 0 { [0; 4] } else { [a, b, c, d] };
        (u32::from_be_bytes(high), u32::from_be_bytes([e, f, g, h]))
    };
    let ((mask_high, mask_low), (high, low)) = (halves(condition.mask), halves(condition.value));
    let (comparison, negated) = match condition.operator {
        Operator::ScmpCmpEq | Operator::ScmpCmpMaskedEq => (IF_EQUAL, false),
        Operator::ScmpCmpNe => (IF_EQUAL, true),
        Operator::ScmpCmpGt => (IF_GREATER, false),
        Operator::ScmpCmpLe => (IF_GREATER, true),
        Operator::ScmpCmpGe => (IF_AT_LEAST, false),
        Operator::ScmpCmpLt => (IF_AT_LEAST, true),
    };
    // Where the comparison leads: to the jump at position 7, or past it. A branch at position N
    // reaches position P by skipping P - (N + 1) instructions.
    let (yes, no) = if negated { (7, 8) } else { (8, 7) };
    let if_higher = if comparison == IF_EQUAL { no } else { yes };
    let offset = ARGUMENTS + 8 * condition.argument;
    [
        statement(LOAD, offset + 4),
        statement(AND, mask_high),
        branch(IF_GREATER, high, if_higher - 3, 0),
        branch(IF_EQUAL, high, 0, no - 4),
        statement(LOAD, offset),
        statement(AND, mask_low),
        branch(comparison, low, yes - 7, no - 7),
        jump(if_false),
    ]
}

fn statement(code: u16, k: u32) -> sock_filter {
    branch(code, k, 0, 0)
}

fn jump(skipped: usize) -> sock_filter {
    statement(JUMP, u32::try_from(skipped).expect("a request is at most a megabyte"))
}

/// A comparison that skips `jt` instructions if it is true, and `jf` if not.
fn branch(code: u16, k: u32, jt: u8, jf: u8) -> sock_filter {
    sock_filter { code, jt, jf, k }
}
