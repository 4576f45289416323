//! The functions of the C library by which a thread blocks, starts another, or learns of time and chance.
//!
//! This program defines them itself, so the linker gives them to the standard library, tokio and
//! everybody else. Simulated threads are served by the [`scheduler`]; all others get the originals.
//! Every function has the contract of its original, and that is what makes its pointers valid.

#![expect(unsafe_code, reason = "functions of the C library are replaced")]

use std::ffi::{c_int, c_long, c_uint, c_void};
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::{self, clockid_t, pthread_t, timespec};
use nix::sys::socket::{self, SockaddrIn, SockaddrLike as _, UnixAddr};
use nix::sys::time::TimeSpec;
use rand::Rng as _;

use crate::network;
use crate::scheduler::{self, Turn, Wait};

/// Defines a function of the C library. Its body, which gets the original, is for simulated threads.
macro_rules! interpose {
    ($(fn $name:ident($($arg:ident: $type:ty),*) -> $result:ty = |$original:ident| $body:block)*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($arg: $type),*) -> $result {
            // No `OnceLock`: it may block, by one of these functions.
            static FOUND: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
            type Original = unsafe extern "C" fn($($type),*) -> $result;
            unsafe {
                if FOUND.load(Ordering::Relaxed).is_null() {
                    let name = concat!(stringify!($name), "\0").as_ptr().cast();
                    FOUND.store(libc::dlsym(libc::RTLD_NEXT, name), Ordering::Relaxed);
                }
                let found = FOUND.load(Ordering::Relaxed);
                let $original = std::mem::transmute::<*mut c_void, Original>(found);
                if scheduler::is_simulated() $body else { $original($($arg),*) }
            }
        }
    )*};
}

interpose! {
    fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int = |original| {
        scheduler::step();
        let now = match clock {
            libc::CLOCK_REALTIME => scheduler::time_of_day(),
            _ => scheduler::now(),
        };
        time.write(*TimeSpec::from(now).as_ref());
        0
    }

    fn nanosleep(time: *const timespec, left: *mut timespec) -> c_int = |original| {
        clock_nanosleep(libc::CLOCK_MONOTONIC, 0, time, left)
    }

    fn clock_nanosleep(
        clock: clockid_t, flags: c_int, time: *const timespec, left: *mut timespec
    ) -> c_int = |original| {
        scheduler::block(Wait::Deadline, Some(deadline(*time, flags == libc::TIMER_ABSTIME)));
        0
    }

    fn sched_yield() -> c_int = |original| {
        scheduler::block(Wait::Nothing, None);
        0
    }

    fn getrandom(bytes: *mut u8, length: usize, flags: c_uint) -> isize = |original| {
        if length > 0 {
            bytes.write_bytes(0, length);
            let bytes = std::slice::from_raw_parts_mut(bytes, length);
            scheduler::random(|random| random.fill_bytes(bytes));
        }
        length.cast_signed()
    }

    // Variadic in C. On Linux such integers are passed as fixed ones are.
    fn syscall(
        number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize
    ) -> isize = |original| {
        match number {
            libc::SYS_futex => futex(a, b, c, d as *const timespec),
            libc::SYS_getrandom => getrandom(a as *mut u8, b, 0),
            _ => original(number, a, b, c, d, e, f),
        }
    }

    fn epoll_wait(
        epoll: RawFd, events: *mut libc::epoll_event, most: c_int, millis: c_int
    ) -> c_int = |original| {
        if millis != 0 {
            let time = u64::try_from(millis).ok().map(Duration::from_millis);
            scheduler::block(Wait::Readable(epoll), time.map(|time| scheduler::now() + time));
        }
        original(epoll, events, most, 0)
    }

    // Nothing but the simulated network can be reached.
    fn connect(
        socket: RawFd, address: *const libc::sockaddr, length: libc::socklen_t
    ) -> c_int = |original| {
        let to = if c_int::from((*address).sa_family) == libc::AF_INET {
            // TCP is carried by a socket of the Unix domain, whose path is `IP:PORT`.
            let local = libc::socket(libc::AF_UNIX, libc::SOCK_STREAM | libc::SOCK_NONBLOCK, 0);
            assert_eq!(libc::dup2(local, socket), socket, "no more files");
            libc::close(local);
            SockaddrIn::from_raw(address, Some(length)).map(|to| to.to_string())
        } else {
            let to = UnixAddr::from_raw(address, Some(length));
            to.and_then(|to| Some(to.path()?.to_str()?.to_owned()))
        };
        let route = |to: String| network::route(scheduler::process(), &to);
        let Some(Ok(address)) = to.and_then(route).map(|path| UnixAddr::new(&*path)) else {
            Errno::ENETUNREACH.set();
            return -1;
        };
        original(socket, address.as_ptr().cast(), address.len())
    }

    // A listener that stands for one of TCP must name its peer by an IP address.
    fn accept4(
        listener: RawFd, peer: *mut libc::sockaddr, length: *mut libc::socklen_t, flags: c_int
    ) -> c_int = |original| {
        let socket = original(listener, peer, length, flags);
        if socket >= 0 && !peer.is_null() && stands_for_tcp(socket::getsockname(listener)) {
            write_client_address(peer, length);
        }
        socket
    }

    // Its client must have the same address, or it would believe in a NAT between them.
    fn getsockname(
        client: RawFd, own: *mut libc::sockaddr, length: *mut libc::socklen_t
    ) -> c_int = |original| {
        if !stands_for_tcp(socket::getpeername(client)) {
            return original(client, own, length);
        }
        write_client_address(own, length);
        0
    }

    fn setsockopt(
        socket: RawFd, level: c_int, name: c_int, value: *const c_void, length: libc::socklen_t
    ) -> c_int = |original| {
        if level == libc::IPPROTO_TCP { 0 } else { original(socket, level, name, value, length) }
    }

    // The real disk has only certificates and what the run leaves for its reader.
    fn fsync(file: RawFd) -> c_int = |original| { 0 }

    fn pthread_create(
        handle: *mut pthread_t, attributes: *const c_void, main: Main, argument: *mut c_void
    ) -> c_int = |original| {
        let turn = Arc::<Turn>::default();
        let start = Box::into_raw(Box::new(Start { turn: Arc::clone(&turn), main, argument }));
        assert_eq!(original(handle, attributes, enter, start.cast()), 0, "no more threads");
        scheduler::adopt(*handle, turn);
        0
    }

    fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> c_int = |original| {
        scheduler::join(handle);
        original(handle, result)
    }
}

fn stands_for_tcp(listener: nix::Result<UnixAddr>) -> bool {
    listener.is_ok_and(|path| path.to_string().contains(':'))
}

unsafe fn write_client_address(into: *mut libc::sockaddr, length: *mut libc::socklen_t) {
    let address = SockaddrIn::new(127, 0, 0, 1, 0);
    // SAFETY: who takes a socket for one of TCP gives room for an IP address.
    unsafe {
        into.cast::<libc::sockaddr_in>().write(*address.as_ref());
        length.write(address.len());
    }
}

type Main = unsafe extern "C" fn(*mut c_void) -> *mut c_void;

/// What a new thread does when its turn has come.
struct Start {
    turn: Arc<Turn>,
    main: Main,
    argument: *mut c_void,
}

unsafe extern "C" fn enter(start: *mut c_void) -> *mut c_void {
    // SAFETY: `pthread_create` has boxed it for this thread, with what its own caller gave.
    unsafe {
        let start = Box::from_raw(start.cast::<Start>());
        start.turn.enter();
        (start.main)(start.argument)
    }
}

/// What locks, condition variables and parked threads are made of.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the upper halves of these registers are undefined"
)]
unsafe fn futex(address: usize, operation: usize, value: usize, time: *const timespec) -> isize {
    let (operation, value) = (operation as c_int & !libc::FUTEX_PRIVATE_FLAG, value as u32);
    if operation == libc::FUTEX_WAKE {
        let woken = scheduler::wake(Wait::Futex(address), value as usize);
        scheduler::step();
        return woken.cast_signed();
    }
    let is_absolute = operation == libc::FUTEX_WAIT_BITSET;
    assert!(is_absolute || operation == libc::FUTEX_WAIT, "futex operation {operation}");
    // SAFETY: both kinds of waiting take a word that lives meanwhile, and a time or null.
    let (word, time) = unsafe { (&*(address as *const AtomicU32), time.as_ref()) };
    if word.load(Ordering::SeqCst) != value {
        Errno::EAGAIN.set();
    } else if scheduler::block(Wait::Futex(address), time.map(|time| deadline(*time, is_absolute)))
    {
        return 0;
    } else {
        Errno::ETIMEDOUT.set();
    }
    -1
}

fn deadline(time: timespec, is_absolute: bool) -> Duration {
    let time = Duration::from(TimeSpec::from(time));
    if is_absolute { time } else { scheduler::now().saturating_add(time) }
}

/// The `files` that can be read now. Sockets of the Unix domain deliver within the call that
/// sends, so the answer depends on nothing but the order of calls.
pub(crate) fn readable(files: impl Iterator<Item = RawFd>) -> Vec<RawFd> {
    let mut asked: Vec<_> =
        files.map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 }).collect();
    // SAFETY: pointer and length are those of one vector.
    let found = unsafe { libc::poll(asked.as_mut_ptr(), asked.len() as libc::nfds_t, 0) };
    assert!(found >= 0, "poll: {}", Errno::last());
    asked.iter().filter(|file| file.revents != 0).map(|file| file.fd).collect()
}
