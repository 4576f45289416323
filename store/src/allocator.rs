//! The allocator of the `store` command. A program that embeds the library has its own.

use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// As long as mimalloc keeps a freed page for reuse.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

#[expect(unsafe_code, reason = "the crate `mimalloc` has no wrapper for this function")]
// SAFETY: the signature is that of `mimalloc.h`, and any thread may call it at any time.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// mimalloc asks for huge pages. A few threads with many sizes of blocks fill them slowly: a third
/// of an idle store's memory would be unused. A kernel without the setting just uses more.
pub(crate) fn refuse_huge_pages() {
    let _ = nix::sys::prctl::set_thp_disable(true);
}

/// Returns the pages that any thread has freed to the system. mimalloc does so only in the course of
/// later allocations, so an idle store would keep the memory of its last burst.
pub(crate) async fn release_freed_memory() -> ! {
    store::engine::set_reclaim_hook(|| mi_collect(true));
    loop {
        tokio::time::sleep(RELEASE_INTERVAL).await;
        mi_collect(true);
    }
}
