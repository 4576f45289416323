//! `orchestrator service`, on a system in a folder.

use std::path::Path;
use std::process::{Command, Output};

use tests::tools;
use tests::world::{run, text};

use super::{mode, read, verify_unit, write};

const UNIT: &str = "etc/systemd/system/orchestrator.service";
const PROGRAM: &str = "usr/local/bin/orchestrator";
const SETTINGS: &str = "etc/orchestrator/config.yaml";

fn service(root: &Path, action: &str, words: &[&str]) -> Output {
    let mut command = Command::new(tools::ours("orchestrator"));
    command.args(["service", action, "--root"]).arg(root).args(words).current_dir("/usr");
    command.output().expect("the binary starts")
}

fn files(root: &Path) -> String {
    run(Command::new("find").arg(root).args(["!", "-type", "d", "-printf", "%P"]))
}

#[test]
fn it_installs_upgrades_and_uninstalls() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let root = dir.path();
    let install = |words: &[&str]| {
        let output = service(root, "install", words);
        assert!(output.status.success(), "{}", text(&output));
        let unit = read(root.join(UNIT));
        let command = unit.lines().find_map(|line| line.strip_prefix("ExecStart=/"));
        command.expect("the unit starts a program").to_owned()
    };
    let flags = ["--", "--data-dir", "my \"100%\" $data", "--no-ingress", "--api-port", "7443"];
    let command = install(&flags);
    let quoted = r#""--data-dir=/usr/my \"100%%\" $$data" --no-ingress --api-port 7443"#;
    assert_eq!(command, format!("{PROGRAM} up {quoted}"));
    assert!(read(root.join(UNIT)).contains(r#"RequiresMountsFor="/usr/my \"100%%\" $data""#));
    verify_unit(root, UNIT);
    let wants = root.join("etc/systemd/system/multi-user.target.wants");
    assert!(wants.join("orchestrator.service").is_symlink());
    assert!(root.join("usr/local/share/man/man1/orchestrator-up.1").exists());

    assert_eq!(mode(&root.join(SETTINGS)), 0o600);
    run(Command::new("chmod").arg("644").arg(root.join(SETTINGS)));

    // An upgrade that dropped --data-dir would start an empty cluster.
    write(root.join(SETTINGS), "# edited");
    assert_eq!(install(&[]), command);
    assert_eq!(mode(&root.join(SETTINGS)), 0o640, "others no longer read the settings");
    assert_eq!(install(&["--"]), format!("{PROGRAM} up"));

    for _ in 0..2 {
        let output = service(root, "uninstall", &[]);
        assert!(output.status.success(), "{}", text(&output));
        assert_eq!(files(root), SETTINGS);
    }
    assert_eq!(read(root.join(SETTINGS)), "# edited");
}

#[test]
fn it_refuses_and_changes_nothing() {
    let packaged = "usr/lib/systemd/system/orchestrator.service";
    for (present, action, words, says) in [
        (SETTINGS, "install", &["--", "--frob"][..], "flags of `up`: unexpected argument '--frob'"),
        (SETTINGS, "install", &["--", "--api-port=x"], "invalid value 'x'"),
        (UNIT, "install", &[], "was not written by `service install`"),
        (UNIT, "uninstall", &[], "was not written by `service install`"),
        (PROGRAM, "install", &[], "is another file than this program"),
        (packaged, "install", &[], "systemctl enable --now orchestrator"),
        (packaged, "uninstall", &[], "remove the package"),
    ] {
        let root = tempfile::tempdir().expect("a temporary folder can be made");
        write(root.path().join(present), "somebody's");
        let output = service(root.path(), action, words);
        assert!(!output.status.success() && text(&output).contains(says), "{}", text(&output));
        assert_eq!(files(root.path()), present);
        assert_eq!(read(root.path().join(present)), "somebody's");
    }
}
