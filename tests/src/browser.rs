//! Runs the browser tests in `tests/dashboard`.

use std::path::Path;

use crate::tools;
use crate::world::{World, text};

/// Whether Chromium and its driver are there. If not, calls [`crate::skip`].
pub fn can_run(test: &str) -> bool {
    let installed = tools::theirs("dashboard").is_some() && Path::new("/usr/bin/chromium").exists();
    if !installed {
        crate::skip(test, "needs Chromium and Playwright");
    }
    installed && crate::root(test)
}

/// Runs a file of browser tests against the cluster whose kubeconfig and data are in `dir`.
pub fn browse(world: &World, dir: &Path, file: &str) {
    let output = world
        .command("node")
        .arg("--test-reporter=spec")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("dashboard").join(file))
        .env("NODE_PATH", tools::required("dashboard").join("node_modules"))
        .env("HOME", dir)
        .env("KUBECTL", tools::required("kubectl"))
        .env("KUBECONFIG", dir.join("kubeconfig"))
        .env("ORCHESTRATOR", tools::ours("orchestrator"))
        .env("ORCHESTRATOR_DATA_DIR", dir.join("data"))
        .output()
        .expect("node starts");
    assert!(output.status.success(), "{}", text(&output));
    eprintln!("{}", text(&output));
}
