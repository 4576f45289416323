//! The `orchestrator` program: one binary, many roles.
//!
//! The shim role comes first and alone. A shim keeps the containers of one pod and forks for each
//! operation, which is safe only in a process that never had a second thread; so it is picked by
//! the first argument, before the argument parser, a runtime or a logger exists. Every other role
//! is a sub-command (see `cli`).

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's options. Most threads are idle most of the time, and what they hoard stays resident: so
/// there is one arena for each core and not four, and a thread caches small blocks only.
// SAFETY: jemalloc declares this symbol weakly, as a pointer to a C string, for programs to define.
#[expect(unsafe_code, reason = "jemalloc reads its options before `main`")]
#[unsafe(export_name = "_rjem_malloc_conf")]
static OPTIONS: &u8 =
    &c"narenas_ratio:1,tcache_max:1024,cache_oblivious:false,max_background_threads:1"
        .to_bytes_with_nul()[0];

fn main() -> ExitCode {
    let mut args = std::env::args_os();
    let is_shim = args.nth(1).is_some_and(|role| role == "shim");
    // Where the system gives huge pages unasked, idle threads would never fill theirs. The setting is
    // inherited, and containers shall have the system's own, so a shim takes it back.
    let _ = nix::sys::prctl::set_thp_disable(!is_shim);
    if is_shim {
        return orchestrator::cli::shim(args.collect());
    }
    // Gives freed memory back while nothing allocates. If it cannot start, more stays resident.
    let _ = tikv_jemalloc_ctl::background_thread::write(true);
    orchestrator::cli::main()
}
