//! The filters of both architectures, run by an interpreter on any machine.

use std::collections::BTreeMap;

use serde_json::json;

use super::profile::{ALLOW, ENOSYS, EPERM};
use super::program::*;
use super::*;

/// The action of `program` for a call whose first two arguments are given.
fn run(program: &[sock_filter], abi: Abi, number: u32, arguments: [u64; 2]) -> u32 {
    let bytes = arguments.map(u64::to_le_bytes).concat();
    let (mut next, mut register) = (0, 0);
    loop {
        let sock_filter { code, jt, jf, k } = program[next];
        let skip = |holds: bool| usize::from(if holds { jt } else { jf });
        next += 1;
        match (code, k) {
            (LOAD, ARCH) => register = abi.arch as u32,
            (LOAD, NUMBER) => register = number,
            (LOAD, _) => {
                register = u32::from_le_bytes(bytes.as_chunks().0[(k - ARGUMENTS) as usize / 4])
            }
            (AND, _) => register &= k,
            (JUMP, _) => next += k as usize,
            (IF_EQUAL, _) => next += skip(register == k),
            (IF_GREATER, _) => next += skip(register > k),
            (IF_AT_LEAST, _) => next += skip(register >= k),
            (RETURN, _) => return k,
            _ => panic!("unknown instruction {code:#x} {k:#x}"),
        }
    }
}

fn number(name: &str, abi: Abi) -> u32 {
    calls().find(|call| call.name == name).and_then(|call| call.numbers[abi.column]).expect("known")
}

fn own(profile: Value) -> Result<Vec<sock_filter>, String> {
    let profile = serde_json::from_value(profile).expect("a profile");
    Ok(assemble(&Profile::from_oci(&profile, X86)?))
}

#[test]
fn every_abi_follows_one_policy() {
    let new_user = u64::from(libc::CLONE_NEWUSER.cast_unsigned());
    for (capability, name, argument, action) in [
        ("CAP_KILL", "read", 0, ALLOW),
        ("CAP_KILL", "fchmodat2", 0, ALLOW),
        ("CAP_KILL", "mount", 0, EPERM),
        ("CAP_SYS_ADMIN", "mount", 0, ALLOW),
        ("CAP_SYS_ADMIN", "reboot", 0, EPERM),
        ("CAP_BPF", "bpf", 0, ALLOW),
        ("CAP_SYS_ADMIN", "bpf", 0, ALLOW),
        ("CAP_SYS_NICE", "mbind", 0, ALLOW),
        ("CAP_KILL", "clone", 17, ALLOW),
        ("CAP_KILL", "clone", new_user | 17, EPERM),
        ("CAP_SYS_ADMIN", "clone", new_user, ALLOW),
        ("CAP_KILL", "clone3", 0, ENOSYS),
        ("CAP_SYS_ADMIN", "clone3", 0, ALLOW),
        ("CAP_KILL", "socket", 2, ALLOW),
        ("CAP_SYS_ADMIN", "socket", 40, EPERM),
        ("CAP_KILL", "socket", (1 << 32) + 40, EPERM),
        ("CAP_KILL", "io_uring_setup", 0, EPERM),
        ("CAP_KILL", "personality", 8, ALLOW),
        ("CAP_KILL", "personality", 0x4_0000, EPERM),
    ] {
        for abis in [X86, ARM] {
            let program = assemble(&Profile::runtime_default(&[capability.to_owned()], abis));
            for abi in abis {
                let found = run(&program, abi, number(name, abi), [argument, 0]);
                assert_eq!(found, action, "{name}({argument}) with {capability} on {abi:?}");
            }
        }
    }
}

#[test]
fn only_listed_calls_are_allowed() {
    for (abis, foreign) in [(X86, ARM[0]), (ARM, X86[0])] {
        let program = assemble(&Profile::runtime_default(&[], abis));
        assert!(program.len() <= 4096, "the kernel's limit");
        for abi in abis {
            let listed = calls().filter(|call| call.allowed == ["always"]);
            let listed: Vec<u32> = listed.filter_map(|call| call.numbers[abi.column]).collect();
            for number in (0..1024).chain(0xf_0000..0xf_0008) {
                let allowed = run(&program, abi, number, [0, 0]) == ALLOW;
                assert_eq!(allowed, listed.contains(&number), "{number} on {abi:?}");
            }
            // A call of a future kernel, and one of x32.
            assert_eq!(
                [600, 0x4000_0001].map(|call| run(&program, abi, call, [0, 0])),
                [ENOSYS; 2]
            );
        }
        assert_eq!(run(&program, foreign, 0, [0, 0]), libc::SECCOMP_RET_KILL_PROCESS);
    }
}

#[test]
fn arguments_are_compared_in_all_their_bits() {
    let values = [0, 5, 6, 1 << 32, (1 << 32) + 5, (1 << 32) + 6, (2 << 32) + 5, u64::MAX];
    for (operator, holds) in [
        ("EQ", u64::eq as fn(&u64, &u64) -> bool),
        ("NE", u64::ne),
        ("LT", u64::lt),
        ("LE", u64::le),
        ("GT", u64::gt),
        ("GE", u64::ge),
        ("MASKED_EQ", |argument, mask| argument & mask == 0),
    ] {
        for value in values {
            let args = json!([{"index": 1, "op": format!("SCMP_CMP_{operator}"), "value": value}]);
            let entry = json!({"names": ["read"], "action": "SCMP_ACT_ERRNO", "args": args});
            let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [entry]});
            let program = own(profile).expect("is supported");
            for argument in values {
                let refused = run(&program, X86[0], 0, [0, argument]) == EPERM;
                assert_eq!(refused, holds(&argument, &value), "{argument} {operator} {value}");
            }
        }
    }
}

#[test]
fn a_profile_is_read_as_runc_reads_it() {
    let equals =
        |index: u8, value: u8| json!({"index": index, "op": "SCMP_CMP_EQ", "value": value});
    let allow = |name: &str, args: &[Value]| {
        json!({
            "names": [name, "no_such_call"], "action": "SCMP_ACT_ALLOW", "args": args,
        })
    };
    let entries = [
        allow("read", &[equals(0, 1), equals(1, 2)]),
        allow("write", &[equals(0, 1), equals(0, 2)]),
        allow("close", &[equals(0, 1)]),
        allow("close", &[]),
    ];
    let profile =
        json!({"defaultAction": "SCMP_ACT_ERRNO", "defaultErrnoRet": 13, "syscalls": entries});
    let program = own(profile).expect("is supported");
    let refused = libc::SECCOMP_RET_ERRNO | 13;
    for (name, arguments, action) in [
        ("read", [1, 2], ALLOW),
        ("read", [1, 0], refused),
        ("read", [0, 2], refused),
        ("write", [2, 0], ALLOW),
        ("write", [3, 0], refused),
        ("close", [9, 0], ALLOW),
        ("open", [0, 0], refused),
        ("openat2", [0, 0], ENOSYS),
    ] {
        assert_eq!(run(&program, X86[0], number(name, X86[0]), arguments), action, "{name}");
    }
    assert_eq!(run(&program, X86[1], 3, [1, 2]), libc::SECCOMP_RET_KILL_PROCESS, "is not listed");
    let notify = own(json!({"defaultAction": "SCMP_ACT_NOTIFY"}));
    assert!(notify.is_err_and(|error| error.contains("SCMP_ACT_NOTIFY")));
}

/// The headers are those of `linux-libc-dev`, which comes with every C toolchain.
#[test]
fn numbers_are_the_kernels() {
    let mut compared = 0;
    for (abi, header) in [
        (X86[0], "x86_64-linux-gnu/asm/unistd_64.h"),
        (X86[1], "x86_64-linux-gnu/asm/unistd_32.h"),
        (ARM[0], "asm-generic/unistd.h"),
    ] {
        let text = std::fs::read_to_string(format!("/usr/include/{header}")).unwrap_or_default();
        let defined = text.lines().filter_map(|line| {
            let (name, number) = line.strip_prefix("#define __NR_")?.split_once(' ')?;
            Some((name, number.trim().parse::<u32>().ok()?))
        });
        let defined: BTreeMap<&str, u32> = defined.collect();
        for call in calls().filter(|call| defined.contains_key(call.name)) {
            let (name, Some(number)) = (call.name, call.numbers[abi.column]) else { continue };
            assert_eq!(defined[name], number, "{name} in {header}");
            compared += 1;
        }
    }
    assert!(compared > 200, "the kernel's headers are not installed");
}
