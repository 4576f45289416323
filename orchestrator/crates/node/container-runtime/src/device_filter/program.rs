//! The device filter's eBPF program, compiled from an allow list. Pure.
//!
//! The kernel runs it for each `open` and `mknod` of a device, with a `struct bpf_cgroup_dev_ctx`
//! in r1. It returns 1 to allow and 0 to refuse:
//!
//! ```text
//!       r2 = device type; r3 = access; r4 = major; r5 = minor
//!       if r2 != char          goto next      ┐
//!       if r3 & ~permissions   goto next      │ once for each rule,
//!       if r4 != 1             goto next      │ here for /dev/null
//!       if r5 != 3             goto next      │
//!       return 1                              ┘
//! next: …
//!       return 0
//! ```
//!
//! The instructions are those of RFC 9669. They are the same on every architecture, and all are
//! older than device programs themselves (Linux 4.15).

use pod_spec::devices::{DeviceRule, DeviceType, Permissions};

/// `dst = *(u32 *)(src + offset)`
const LOAD_WORD: u8 = 0x61;
/// `dst &= immediate`
const AND: u8 = 0x57;
/// `dst >>= immediate`
const SHIFT_RIGHT: u8 = 0x77;
/// `dst = immediate`
const MOVE: u8 = 0xb7;
/// `if dst != immediate`, skip `offset` instructions.
const JUMP_IF_NOT_EQUAL: u8 = 0x55;
/// `if dst & immediate`, skip `offset` instructions.
const JUMP_IF_ANY_SET: u8 = 0x45;
/// `return r0`
const EXIT: u8 = 0x95;

// Registers.
const RESULT: u8 = 0;
const CONTEXT: u8 = 1;
const TYPE: u8 = 2;
const ACCESS: u8 = 3;
const MAJOR: u8 = 4;
const MINOR: u8 = 5;

// `BPF_DEVCG_*` of linux/bpf.h.
const DEV_BLOCK: i32 = 1;
const DEV_CHAR: i32 = 2;
const ACC_MKNOD: i32 = 1;
const ACC_READ: i32 = 2;
const ACC_WRITE: i32 = 4;

/// `struct bpf_insn`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub(super) struct Instruction {
    opcode: u8,
    registers: u8,
    offset: i16,
    immediate: i32,
}

/// Where `dst` and `src` lie in [`Instruction::registers`]: C's bit fields follow the byte order.
const SHIFTS: (u8, u8) = if cfg!(target_endian = "little") { (0, 4) } else { (4, 0) };

/// The program that allows what one of `rules` allows, and refuses all else.
pub(super) fn compile(rules: &[DeviceRule]) -> Vec<Instruction> {
    // The context is three words: `access << 16 | type`, major and minor.
    let mut program = vec![
        load(TYPE, 0),
        instruction(AND, TYPE, 0xffff),
        load(ACCESS, 0),
        instruction(SHIFT_RIGHT, ACCESS, 16),
        load(MAJOR, 4),
        load(MINOR, 8),
    ];
    program.extend(rules.iter().flat_map(allow));
    program.extend(exit_with(0));
    program
}

/// The instructions for one rule. They return 1 if it matches, and otherwise jump past their end.
fn allow(rule: &DeviceRule) -> Vec<Instruction> {
    let kind = match rule.kind {
        DeviceType::Block => DEV_BLOCK,
        DeviceType::Char => DEV_CHAR,
    };
    let Permissions { read, write, mknod } = rule.permissions;
    let permitted =
        i32::from(read) * ACC_READ + i32::from(write) * ACC_WRITE + i32::from(mknod) * ACC_MKNOD;

    let mut block = vec![
        instruction(JUMP_IF_NOT_EQUAL, TYPE, kind),
        instruction(JUMP_IF_ANY_SET, ACCESS, !permitted & 0xffff),
    ];
    for (register, number) in [(MAJOR, rule.major), (MINOR, rule.minor)] {
        block.extend(
            number.map(|number| instruction(JUMP_IF_NOT_EQUAL, register, number.cast_signed())),
        );
    }

    // The last jump skips the two instructions of the exit, and each before it one more.
    for (jump, skipped) in block.iter_mut().rev().zip(2..) {
        jump.offset = skipped;
    }
    block.extend(exit_with(1));
    block
}

fn exit_with(result: i32) -> [Instruction; 2] {
    [instruction(MOVE, RESULT, result), instruction(EXIT, 0, 0)]
}

fn load(dst: u8, offset: i16) -> Instruction {
    let registers = (dst << SHIFTS.0) | (CONTEXT << SHIFTS.1);
    Instruction { opcode: LOAD_WORD, registers, offset, immediate: 0 }
}

fn instruction(opcode: u8, dst: u8, immediate: i32) -> Instruction {
    Instruction { opcode, registers: dst << SHIFTS.0, offset: 0, immediate }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pod_spec::devices::ALLOWED_DEVICES;

    /// Interprets the program for one request, as the kernel would.
    fn allows(program: &[Instruction], kind: i32, access: i32, (major, minor): (i32, i32)) -> bool {
        let context = [(access << 16) | kind, major, minor];
        let (mut registers, mut next) = ([0; 6], 0);
        loop {
            let Instruction { opcode, registers: both, offset, immediate } = program[next];
            let offset = usize::try_from(offset).expect("nothing points backwards");
            let dst = &mut registers[usize::from((both >> SHIFTS.0) & 0xf)];
            next += 1;
            match opcode {
                LOAD_WORD if (both >> SHIFTS.1) & 0xf == CONTEXT => *dst = context[offset / 4],
                AND => *dst &= immediate,
                SHIFT_RIGHT => *dst >>= immediate,
                MOVE => *dst = immediate,
                JUMP_IF_NOT_EQUAL if *dst != immediate => next += offset,
                JUMP_IF_ANY_SET if *dst & immediate != 0 => next += offset,
                JUMP_IF_NOT_EQUAL | JUMP_IF_ANY_SET => {}
                EXIT => return registers[usize::from(RESULT)] == 1,
                _ => panic!("unknown instruction {:?}", program[next - 1]),
            }
        }
    }

    #[test]
    fn every_node_can_be_made_and_only_the_default_devices_opened() {
        let program = compile(&ALLOWED_DEVICES);
        let harmless = [(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0), (5, 2), (10, 200)];
        let minors = || (0..10).chain([200, 256 + 3, 65_536 + 3]);
        for number in (0..300).flat_map(|major| minors().map(move |minor| (major, minor))) {
            for kind in [DEV_BLOCK, DEV_CHAR] {
                assert!(allows(&program, kind, ACC_MKNOD, number), "{kind} {number:?}");
                let opens = kind == DEV_CHAR && (harmless.contains(&number) || number.0 == 136);
                for access in [ACC_READ, ACC_WRITE, ACC_READ | ACC_WRITE, ACC_READ | ACC_MKNOD] {
                    let allowed = allows(&program, kind, access, number);
                    assert_eq!(allowed, opens, "{kind} {access} {number:?}");
                }
            }
        }
    }

    #[test]
    fn a_granted_device_opens_only_as_it_was_granted() {
        let permissions = Permissions::parse("r").expect("is valid");
        let (major, minor) = (Some(259), Some(65_536 + 3));
        let program = compile(&[DeviceRule { kind: DeviceType::Block, major, minor, permissions }]);
        assert!(allows(&program, DEV_BLOCK, ACC_READ, (259, 65_536 + 3)));
        assert!(!allows(&program, DEV_BLOCK, ACC_READ | ACC_WRITE, (259, 65_536 + 3)));
        assert!(!allows(&program, DEV_BLOCK, ACC_READ, (259, 3)));
    }

    #[test]
    fn without_rules_everything_is_refused() {
        assert!(!allows(&compile(&[]), DEV_CHAR, ACC_MKNOD, (1, 3)));
    }
}
