//! The end of a machine that is refused because another one runs with its key, or has a newer disk.
//!
//! systemd starts a failed service again every few seconds, so a clone would take the original's
//! place at that one's next restart. The refusal is therefore kept in a file, which a service obeys.
//! A start by hand asks the cluster again.

use std::io;
use std::path::Path;

use anyhow::bail;

use crate::failure::causes;
use host::data_dir::REFUSED_FILE;
use host::progress::Progress;
use host::record::Record;
use host::{claim, notify};
use join::Duplicate;
use kubelet::RunningPods;

/// Fails if this process is a service, and the last start was refused.
pub(crate) fn ensure_not_refused(data_dir: &Path) -> anyhow::Result<()> {
    let path = data_dir.join(REFUSED_FILE);
    let refusal = match std::fs::read_to_string(&path) {
        Ok(refusal) => refusal,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => format!("its reason cannot be read ({error}); start it once by hand"),
    };
    if notify::is_service() {
        bail!(
            "an earlier start was refused: {refusal}, and delete {} if it is still here",
            path.display()
        );
    }
    Ok(std::fs::remove_file(path)?)
}

/// If `error` is such a refusal, records it and stops the pods, which belong to the other machine.
/// Neither this machine nor a node that was removed may start them again without a master.
pub(crate) async fn give_up_if_refused(
    error: &anyhow::Error,
    data_dir: &Path,
    progress: &Progress,
) {
    let refusal: Option<&Duplicate> = causes(error).find_map(|cause| match cause.downcast_ref() {
        Some(join::Error::Duplicate(refusal)) => Some(refusal),
        _ => cause.downcast_ref(),
    });
    let is_revoked = causes(error)
        .any(|cause| matches!(cause.downcast_ref(), Some(join::Error::Revoked { .. })));
    if is_revoked || refusal.is_some() {
        controller_runtime::checkpoint::discard(data_dir);
    }
    let Some(refusal) = refusal else { return };

    let text = refusal.to_string();
    if let Err(error) =
        base::file::write_atomic(&data_dir.join(REFUSED_FILE), text.as_bytes(), 0o600)
    {
        logging::warn!(%error, "cannot record that this machine may not run as this node");
    }
    if let Err(error) = leave_wireguard(data_dir).await {
        logging::warn!(%error, "cannot remove the WireGuard link");
    }
    let pods = RunningPods::find(data_dir).await;
    if pods.count() > 0 {
        progress.print("This machine may not run the node's pods. Stopping them.");
        pods.stop(None, &|_| ()).await;
    }
}

/// A clone of a disk may have the other machine's key. Each of its handshakes would then draw that
/// machine's traffic.
async fn leave_wireguard(data_dir: &Path) -> anyhow::Result<()> {
    let trace = Record::read(data_dir)?.and_then(|record| record.node);
    let footprint = claim::footprint(data_dir, trace.as_ref()).await;
    Ok(pod_network::remove_wireguard_link(&footprint.bridge).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_that_cannot_be_read_is_still_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(REFUSED_FILE);
        std::fs::write(&path, b"\xff").expect("is written");
        // A service obeys it, and a start by hand clears it.
        let is_obeyed = ensure_not_refused(dir.path()).is_err();
        assert_eq!(is_obeyed, notify::is_service());
        assert_eq!(path.exists(), is_obeyed);
    }
}
