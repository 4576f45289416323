//! The packages and the service, as far as they can be tested without a machine to boot. For the
//! rest, see `tests/suites/debian`.

mod container;
mod contents;
mod manual;
mod service;
mod upgrade;

use std::path::{Path, PathBuf};
use std::process::Command;

use tests::tools;
use tests::world::run;

/// Packages the binaries under test into `out`. Returns the files that it made.
fn build(out: &Path, flags: &[&str]) -> Vec<PathBuf> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../orchestrator/packaging/build");
    let binary = tools::ours("orchestrator");
    let mut command = Command::new(script);
    command.arg("--no-compression").arg("--binaries").arg(binary.parent().expect("a folder"));
    run(command.arg("--out").arg(out).args(flags)).lines().map(PathBuf::from).collect()
}

fn read(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn write(path: impl AsRef<Path>, text: &str) {
    let path = path.as_ref();
    std::fs::create_dir_all(path.parent().expect("a folder")).expect("the folder is ours");
    std::fs::write(path, text).expect("the folder is ours");
}

/// Has systemd read a unit, whose program lies below `root`. It must have no complaint.
fn verify_unit(root: &Path, unit: &str) {
    if !tests::installed("packages::verify_unit", &["systemd-analyze"]) {
        return;
    }
    let text = read(root.join(unit));
    let copy = root.join("verified.service");
    write(&copy, &text.replace("ExecStart=", &format!("ExecStart={}", root.display())));
    let mut verify = Command::new("systemd-analyze");
    let output = verify.args(["verify", "--man=no"]).arg(&copy).output().expect("it starts");
    let said = tests::world::text(&output);
    assert!(output.status.success() && !said.contains("verified.service"), "{said}");
    std::fs::remove_file(copy).expect("it was just written");
}

fn mode(path: &Path) -> u32 {
    use std::os::unix::fs::MetadataExt as _;
    path.metadata().expect("the file exists").mode() & 0o777
}
