//! The devices that every container may use: runc's `AllowedDevices`.
//!
//! Cgroup v1 gets these rules through the OCI configuration, cgroup v2 as an eBPF program.

use serde_json::{Value, json};

/// The type of a device node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeviceType {
    Block,
    Char,
}

impl DeviceType {
    pub fn letter(self) -> &'static str {
        match self {
            Self::Block => "b",
            Self::Char => "c",
        }
    }
}

/// What a rule allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Permissions {
    pub read: bool,
    pub write: bool,
    pub mknod: bool,
}

impl Permissions {
    const MKNOD: Self = Self { read: false, write: false, mknod: true };
    const ALL: Self = Self { read: true, write: true, mknod: true };

    /// Parses some of the letters `rwm`; `None` if there is any other letter.
    pub fn parse(letters: &str) -> Option<Self> {
        let [read, write, mknod] = ['r', 'w', 'm'].map(|letter| letters.contains(letter));
        letters.chars().all(|letter| "rwm".contains(letter)).then_some(Self { read, write, mknod })
    }

    fn letters(self) -> String {
        let all = [(self.read, 'r'), (self.write, 'w'), (self.mknod, 'm')];
        all.into_iter().filter_map(|(is_set, letter)| is_set.then_some(letter)).collect()
    }
}

/// One entry of the allow list. A number that is absent matches any.
#[derive(Debug, Clone, Copy)]
pub struct DeviceRule {
    pub kind: DeviceType,
    pub major: Option<u32>,
    pub minor: Option<u32>,
    pub permissions: Permissions,
}

/// The allow list of every unprivileged container. Whatever no rule allows is refused.
pub const ALLOWED_DEVICES: [DeviceRule; 11] = [
    mknod(DeviceType::Char),
    mknod(DeviceType::Block),
    char_device(1, Some(3)),    // /dev/null
    char_device(1, Some(5)),    // /dev/zero
    char_device(1, Some(7)),    // /dev/full
    char_device(1, Some(8)),    // /dev/random
    char_device(1, Some(9)),    // /dev/urandom
    char_device(5, Some(0)),    // /dev/tty
    char_device(5, Some(2)),    // /dev/ptmx
    char_device(136, None),     // /dev/pts/*
    char_device(10, Some(200)), // /dev/net/tun
];

const fn mknod(kind: DeviceType) -> DeviceRule {
    DeviceRule { kind, major: None, minor: None, permissions: Permissions::MKNOD }
}

const fn char_device(major: u32, minor: Option<u32>) -> DeviceRule {
    DeviceRule { kind: DeviceType::Char, major: Some(major), minor, permissions: Permissions::ALL }
}

/// `linux.resources.devices` of a container's OCI configuration.
pub(crate) fn oci_rules(privileged: bool) -> Vec<Value> {
    // The first rule matches all devices, and later rules override it.
    let mut rules = vec![json!({"allow": privileged, "access": "rwm"})];
    if !privileged {
        rules.extend(ALLOWED_DEVICES.iter().map(oci_rule));
    }
    rules
}

/// A rule as an entry of `linux.resources.devices`.
pub fn oci_rule(rule: &DeviceRule) -> Value {
    let kind = rule.kind.letter();
    let access = rule.permissions.letters();
    let mut value = json!({"allow": true, "type": kind, "access": access});
    for (name, number) in [("major", rule.major), ("minor", rule.minor)] {
        if let Some(number) = number {
            value[name] = number.into();
        }
    }
    value
}
