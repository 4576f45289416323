//! The commands of bpf(2) that load a device program and attach it to a cgroup.
//!
//! Each command's structure is its member of `union bpf_attr` in linux/bpf.h, as far as it is used.
//! None has padding, and addresses are 64 bits wide, so the layout is the same on every architecture.

use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::libc;

use super::program::Instruction;

const PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const ATTACH_TYPE_CGROUP_DEVICE: u32 = 6;
const F_ALLOW_MULTI: u32 = 2;
/// `BPF_CGROUP_MAX_PROGS`: the kernel attaches no more programs of one type to a cgroup.
const PROGRAMS_MAX: u32 = 64;

/// A program's name, filled up with zeros.
pub(super) type Name = [u8; 16];

/// A command that the kernel has refused.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("{}: {}", .command.name, .errno.desc())]
pub struct BpfError {
    command: Command,
    pub(super) errno: Errno,
}

#[derive(Debug, Clone, Copy)]
struct Command {
    number: libc::c_long,
    name: &'static str,
}

const PROG_LOAD: Command = Command { number: 5, name: "BPF_PROG_LOAD" };
const PROG_ATTACH: Command = Command { number: 8, name: "BPF_PROG_ATTACH" };
const PROG_GET_FD_BY_ID: Command = Command { number: 13, name: "BPF_PROG_GET_FD_BY_ID" };
const OBJ_GET_INFO_BY_FD: Command = Command { number: 15, name: "BPF_OBJ_GET_INFO_BY_FD" };
const PROG_QUERY: Command = Command { number: 16, name: "BPF_PROG_QUERY" };

/// Has the kernel verify and load a device program.
#[expect(unsafe_code, reason = "bpf(2) has no safe wrapper")]
pub(super) fn load(program: &[Instruction], name: Name) -> Result<OwnedFd, BpfError> {
    #[repr(C)]
    struct Load {
        prog_type: u32,
        insn_cnt: u32,
        insns: u64,
        license: u64,
        log_and_flags: [u64; 3],
        prog_name: Name,
    }

    let load = Load {
        prog_type: PROG_TYPE_CGROUP_DEVICE,
        insn_cnt: u32::try_from(program.len()).expect("the program is short"),
        insns: address(program.as_ptr()),
        // Only programs that call the kernel's helpers need a license.
        license: address(c"".as_ptr()),
        log_and_flags: [0; 3],
        prog_name: name,
    };
    // SAFETY: the kernel reads `insn_cnt` instructions and one C string, and returns a new descriptor.
    unsafe { bpf(PROG_LOAD, load).map(|(fd, _)| OwnedFd::from_raw_fd(fd)) }
}

/// Attaches a device program to a cgroup, for as long as that exists.
///
/// With `BPF_F_ALLOW_MULTI`, programs on cgroups below can only refuse more, and detaching takes the
/// program's descriptor. Without it, the cgroup's directory would do, which a container can open.
#[expect(unsafe_code, reason = "bpf(2) has no safe wrapper")]
pub(super) fn attach(program: BorrowedFd<'_>, cgroup: BorrowedFd<'_>) -> Result<(), BpfError> {
    #[repr(C)]
    struct Attach {
        target_fd: RawFd,
        attach_bpf_fd: RawFd,
        attach_type: u32,
        attach_flags: u32,
    }

    let attach = Attach {
        target_fd: cgroup.as_raw_fd(),
        attach_bpf_fd: program.as_raw_fd(),
        attach_type: ATTACH_TYPE_CGROUP_DEVICE,
        attach_flags: F_ALLOW_MULTI,
    };
    // SAFETY: the structure holds no address.
    unsafe { bpf(PROG_ATTACH, attach) }.map(drop)
}

/// The ids of the device programs that are attached to this very cgroup.
#[expect(unsafe_code, reason = "bpf(2) has no safe wrapper")]
pub(super) fn attached(cgroup: BorrowedFd<'_>) -> Result<Vec<u32>, BpfError> {
    #[repr(C)]
    struct Query {
        target_fd: RawFd,
        attach_type: u32,
        flags: [u32; 2],
        prog_ids: u64,
        prog_cnt: u32,
        reserved: u32,
    }

    let mut ids = vec![0_u32; PROGRAMS_MAX as usize];
    let query = Query {
        target_fd: cgroup.as_raw_fd(),
        attach_type: ATTACH_TYPE_CGROUP_DEVICE,
        flags: [0; 2],
        prog_ids: address(ids.as_mut_ptr()),
        prog_cnt: PROGRAMS_MAX,
        reserved: 0,
    };
    // SAFETY: the kernel writes at most `prog_cnt` ids, which `ids` has room for.
    let (_, result) = unsafe { bpf(PROG_QUERY, query) }?;
    ids.truncate(result.prog_cnt as usize);
    Ok(ids)
}

/// The name that a program was loaded with.
#[expect(unsafe_code, reason = "bpf(2) has no safe wrapper")]
pub(super) fn name_of(id: u32) -> Result<Name, BpfError> {
    #[repr(C)]
    struct GetInfo {
        bpf_fd: RawFd,
        info_len: u32,
        info: u64,
    }
    /// The beginning of `struct bpf_prog_info`.
    #[derive(Default)]
    #[repr(C)]
    struct Info {
        before_name: [u64; 8],
        name: Name,
    }

    // SAFETY: the structure is the id and a zero, and the kernel returns a new descriptor.
    let program = unsafe { OwnedFd::from_raw_fd(bpf(PROG_GET_FD_BY_ID, [id, 0])?.0) };

    let mut info = Info::default();
    let get = GetInfo {
        bpf_fd: program.as_raw_fd(),
        info_len: u32::try_from(size_of::<Info>()).expect("it is small"),
        info: address(&raw mut info),
    };
    // SAFETY: the kernel writes at most `info_len` bytes to `info`, whose own addresses are null.
    unsafe { bpf(OBJ_GET_INFO_BY_FD, get) }?;
    Ok(info.name)
}

fn address<T>(pointer: *const T) -> u64 {
    pointer.expose_provenance() as u64
}

/// Runs a command. Returns its result, and `fields` as the kernel has left them.
///
/// # Safety
///
/// `fields` is the command's structure, of integers only, and every address in it is valid for what
/// the command does with it.
#[expect(unsafe_code, reason = "the kernel follows the addresses in the structure")]
unsafe fn bpf<T>(command: Command, fields: T) -> Result<(i32, T), BpfError> {
    /// The kernel takes zeros for the fields that are left out, and may write to later ones.
    #[repr(C)]
    struct Attr<T> {
        fields: T,
        rest: [u8; 128],
    }

    let mut attr = Attr { fields, rest: [0; 128] };
    loop {
        // SAFETY: `attr` is writable and of the size given; the caller answers for its addresses.
        let result = unsafe {
            libc::syscall(libc::SYS_bpf, command.number, &raw mut attr, size_of_val(&attr))
        };
        match Errno::result(result) {
            Ok(result) => return Ok((i32::try_from(result).expect("it is an int"), attr.fields)),
            // The verifier gives up when a signal arrives.
            Err(Errno::EAGAIN) if command.number == PROG_LOAD.number => {}
            Err(errno) => return Err(BpfError { command, errno }),
        }
    }
}
