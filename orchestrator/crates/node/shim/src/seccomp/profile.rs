//! What a profile says about each system call.
//!
//! The default profile is containerd's. It allows calls as `calls.txt` says and answers the others
//! with `EPERM`. Four calls have rules of their own:
//!
//! | call | rule |
//! |---|---|
//! | `clone` | makes no namespace without `CAP_SYS_ADMIN` |
//! | `clone3` | `ENOSYS` without that capability: a filter cannot read its flags |
//! | `socket` | neither `AF_VSOCK` nor `AF_ALG` |
//! | `personality` | only queries and plain layouts |

use std::collections::{BTreeMap, BTreeSet};

use libcontainer::oci_spec::runtime::{
    LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArg, LinuxSeccompFilterFlag,
    LinuxSeccompOperator as Operator,
};
use nix::libc::{self, c_ulong};

use super::{Abi, calls};

pub(super) const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;
pub(super) const EPERM: u32 = libc::SECCOMP_RET_ERRNO | libc::EPERM.cast_unsigned();
pub(super) const ENOSYS: u32 = libc::SECCOMP_RET_ERRNO | libc::ENOSYS.cast_unsigned();

/// The `CLONE_NEW*` flags.
const NEW_NAMESPACES: u64 = 0x7e02_0000;
/// `AF_ALG` and `AF_VSOCK`.
const REFUSED_FAMILIES: [u64; 2] = [38, 40];
/// `PER_LINUX` and `PER_LINUX32`, each with and without `UNAME26`, and the query.
const PERSONALITIES: [u64; 5] = [0x0, 0x8, 0x2_0000, 0x2_0008, 0xffff_ffff];
/// The kernel ignores the upper half of an argument of type `int`.
const INT: u64 = 0xffff_ffff;
const ARGUMENTS: u32 = 6;

/// A policy. Actions are `SECCOMP_RET_*` values.
pub(super) struct Profile {
    /// A call by any other ABI kills the process.
    pub(super) abis: Vec<Abi>,
    /// By the name of the call.
    pub(super) rules: BTreeMap<String, Rule>,
    /// The action for calls without a rule.
    pub(super) default: u32,
    /// `SECCOMP_FILTER_FLAG_*`.
    pub(super) flags: c_ulong,
}

/// The action of the first case whose conditions all hold, or else `otherwise`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rule {
    pub(super) cases: Vec<(Vec<Condition>, u32)>,
    pub(super) otherwise: u32,
}

/// `argument & mask`, compared with `value`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Condition {
    pub(super) argument: u32,
    pub(super) mask: u64,
    pub(super) operator: Operator,
    pub(super) value: u64,
}

impl Rule {
    pub(super) fn always(action: u32) -> Self {
        Self { cases: Vec::new(), otherwise: action }
    }

    /// `action` if the masked first argument is one of `values`.
    fn by_first_argument(mask: u64, values: &[u64], action: u32, otherwise: u32) -> Self {
        let equals = |value| Condition { argument: 0, mask, operator: Operator::ScmpCmpEq, value };
        Self {
            cases: values.iter().map(|value| (vec![equals(*value)], action)).collect(),
            otherwise,
        }
    }
}

impl Profile {
    /// The default profile of a container with these capabilities, named as in `CAP_SYS_ADMIN`.
    pub(super) fn runtime_default(capabilities: &[String], abis: [Abi; 2]) -> Self {
        let has =
            |name: &str| capabilities.iter().any(|held| held.strip_prefix("CAP_") == Some(name));
        let rules = calls().filter_map(|call| {
            let rule = match call.name {
                "clone" if !has("SYS_ADMIN") => {
                    Rule::by_first_argument(NEW_NAMESPACES, &[0], ALLOW, EPERM)
                }
                "clone3" if !has("SYS_ADMIN") => Rule::always(ENOSYS),
                "socket" => Rule::by_first_argument(INT, &REFUSED_FAMILIES, EPERM, ALLOW),
                "personality" => Rule::by_first_argument(INT, &PERSONALITIES, ALLOW, EPERM),
                _ if call
                    .allowed
                    .iter()
                    .any(|condition| *condition == "always" || has(condition)) =>
                {
                    Rule::always(ALLOW)
                }
                _ => return None,
            };
            Some((call.name.to_owned(), rule))
        });
        Self { abis: abis.into(), rules: rules.collect(), default: EPERM, flags: 0 }
    }

    /// A profile in the format of the OCI runtime spec, read as runc and libseccomp read it.
    pub(super) fn from_oci(oci: &LinuxSeccomp, [native, compat]: [Abi; 2]) -> Result<Self, String> {
        let default = action(oci.default_action(), oci.default_errno_ret())?;
        let mut rules: BTreeMap<String, Rule> = BTreeMap::new();
        for entry in oci.syscalls().iter().flatten() {
            let action = action(entry.action(), entry.errno_ret())?;
            let alternatives = alternatives(entry.args().as_deref().unwrap_or_default())?;
            for name in entry.names() {
                let rule = rules.entry(name.clone()).or_insert_with(|| Rule::always(default));
                // An entry without conditions decides alone; of several, the first.
                if action == default || rule.otherwise != default {
                    continue;
                }
                if alternatives.is_empty() {
                    *rule = Rule::always(action);
                }
                rule.cases.extend(alternatives.iter().map(|all| (all.clone(), action)));
            }
        }
        let flags = oci.flags().iter().flatten().map(|flag| match flag {
            LinuxSeccompFilterFlag::SeccompFilterFlagLog => libc::SECCOMP_FILTER_FLAG_LOG,
            LinuxSeccompFilterFlag::SeccompFilterFlagSpecAllow => {
                libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW
            }
            // These concern other threads and listeners, and there are none.
            LinuxSeccompFilterFlag::SeccompFilterFlagTsync
            | LinuxSeccompFilterFlag::SeccompFilterFlagWaitKillableRecv => 0,
        });
        let listed = oci.architectures().iter().flatten().any(|arch| *arch == compat.arch);
        let abis = if listed { vec![native, compat] } else { vec![native] };
        Ok(Self { abis, rules, default, flags: flags.fold(0, |all, flag| all | flag) })
    }
}

fn action(action: LinuxSeccompAction, errno: Option<u32>) -> Result<u32, String> {
    match action {
        LinuxSeccompAction::ScmpActNotify => Err("SCMP_ACT_NOTIFY is not supported".to_owned()),
        _ => Ok(action.as_u32(errno.map(|errno| errno & libc::SECCOMP_RET_DATA))),
    }
}

/// The lists of conditions of which one must hold. An entry's conditions must all hold, unless two
/// are about the same argument: then any one is enough.
fn alternatives(args: &[LinuxSeccompArg]) -> Result<Vec<Vec<Condition>>, String> {
    let condition = |arg: &LinuxSeccompArg| {
        let argument = u32::try_from(arg.index()).ok().filter(|index| *index < ARGUMENTS);
        let argument =
            argument.ok_or_else(|| format!("no call has an argument {}", arg.index()))?;
        let (mask, value) = match arg.op() {
            Operator::ScmpCmpMaskedEq => (arg.value(), arg.value_two().unwrap_or(0) & arg.value()),
            _ => (u64::MAX, arg.value()),
        };
        Ok(Condition { argument, mask, operator: arg.op(), value })
    };
    let all: Vec<Condition> = args.iter().map(condition).collect::<Result<_, String>>()?;
    let arguments: BTreeSet<u32> = all.iter().map(|condition| condition.argument).collect();
    if all.is_empty() || arguments.len() < all.len() {
        return Ok(all.into_iter().map(|condition| vec![condition]).collect());
    }
    Ok(vec![all])
}
