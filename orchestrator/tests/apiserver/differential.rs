//! The recorded part of `tests/suites/apidiff`: kube-apiserver's answers, compared with those of our binary.

use std::process::Command;

#[test]
fn answers_are_those_recorded_from_kube_apiserver() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/suites/apidiff");
    let output = Command::new(format!("{folder}/run"))
        .arg(format!("--answers={folder}/recorded.jsonl.xz"))
        .arg("--binaries")
        .arg(tests::tools::ours("store").with_file_name(""))
        .output()
        .expect("python3 runs");
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&said));
}
