//! The allocator of the program. A program that uses only the library keeps its own.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's options. Most threads are idle most of the time, and what they hoard stays resident: so
/// there is one arena for each core and not four, and a thread caches no block larger than a pod.
// SAFETY: jemalloc declares this symbol weakly, as a pointer to a C string, for programs to define.
#[expect(unsafe_code, reason = "jemalloc reads its options before `main`")]
#[unsafe(export_name = "_rjem_malloc_conf")]
static OPTIONS: &u8 =
    &c"narenas_ratio:1,tcache_max:8192,cache_oblivious:false,max_background_threads:1"
        .to_bytes_with_nul()[0];

/// Starts a thread that gives freed memory back while nothing allocates. If it cannot start, more
/// stays resident.
pub(crate) fn release_in_background() {
    let _ = tikv_jemalloc_ctl::background_thread::write(true);
}
