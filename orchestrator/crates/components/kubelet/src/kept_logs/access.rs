//! The access log of the ingress proxy on this machine. It writes `NAMESPACE_UID/0.log` below one
//! folder, and each such log is kept as that of a pod in its namespace.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use api::Key;
use controller_runtime::exposure::INGRESS_SERVICE;
use pod_logs::archive::{Run, Source};
use tasks::run_blocking;

use super::KeptLogs;

/// The folder of the access logs, in the data directory.
pub const ACCESS_LOG_DIR: &str = "kept-logs/access";

impl KeptLogs {
    /// Announces the logs of the present namespaces, and removes the others. All namespaces must
    /// be known.
    pub(super) async fn find_access_logs(&self) {
        self.inotify.watch(&self.access_dir);
        let dir = self.access_dir.clone();
        for folder in run_blocking(move || folders(&dir)).await {
            let name = folder.file_name().and_then(|name| name.to_str()?.split_once('_'));
            let Some((namespace, uid)) = name else { continue };
            let present = self.namespaces.get(&Key::cluster(namespace));
            if present.is_none_or(|present| present.meta.uid != uid) {
                self.release(&folder).await;
                let _ = run_blocking(move || fs::remove_dir_all(folder)).await;
                continue;
            }

            let source = Source {
                namespace: namespace.to_owned(),
                pod: INGRESS_SERVICE.to_owned(),
                uid: format!("{uid}-{}", self.node_name),
                labels: [("app.kubernetes.io/name", INGRESS_SERVICE)].into_iter().collect(),
                container: "access".to_owned(),
                ..Source::default()
            };
            self.announce(folder.join("0.log"), Run { source, ended: false, is_listed: true });
        }
    }

    /// Makes the folder, so that it can be watched.
    pub(super) async fn make_access_dir(&self) {
        let dir = self.access_dir.clone();
        let make = move || DirBuilder::new().recursive(true).mode(0o700).create(dir);
        if let Err(error) = run_blocking(make).await {
            logging::warn!(%error, "cannot make the folder of the access log");
        }
    }
}

fn folders(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}
