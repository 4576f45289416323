//! What the packages hold, by the word of dpkg, rpm and tar.

use std::path::Path;
use std::process::Command;

use tests::world::run;

use super::{build, mode, read, verify_unit, write};

#[test]
#[ignore = "suite packages"]
fn the_orchestrator_is_packaged() {
    if !tests::root("packages::the_orchestrator_is_packaged") {
        return;
    }
    let data = ("var/lib/orchestrator/format", "orchestrator data 1\n");
    check("orchestrator", "etc/orchestrator/config.yaml", data, |root| {
        let wants = root.join("etc/systemd/system/multi-user.target.wants");
        assert!(wants.join("orchestrator.service").is_symlink(), "the service is enabled");
        // The program has a `hypot` of its own, for the sake of older systems.
        let map =
            "{apiVersion: 'v1', kind: 'ConfigMap', metadata: {name: 'n%d' % std.hypot(3, 4)}}";
        write(root.join("map.jsonnet"), map);
        let mut compile = Command::new(root.join("usr/bin/orchestrator"));
        assert!(run(compile.arg("compile").arg(root.join("map.jsonnet"))).contains("name: n5"));
    });
}

#[test]
#[ignore = "suite packages"]
fn the_store_is_packaged() {
    if !tests::root("packages::the_store_is_packaged") {
        return;
    }
    check("store", "etc/default/store", ("var/lib/store/member/db/state.redb", "data"), |root| {
        assert!(read(root.join("etc/passwd")).starts_with("store:"), "its user is made");
        let wants = root.join("etc/systemd/system/multi-user.target.wants");
        assert!(!wants.join("store.service").is_symlink(), "the service waits for its settings");
    });
}

/// `data` is a file of the program's data directory, and `installed` looks at the .deb's work.
fn check(name: &str, settings: &str, data: (&str, &str), installed: impl Fn(&Path)) {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let out = dir.path().join("the packages");
    let flags = ["--program", name, "--format=deb", "--format=rpm", "--format=tarball"];
    let [deb, rpm, tarball] = &build(&out, &flags)[..] else { panic!("three files are made") };
    let sums = run(Command::new("sha256sum").args(["--check", "SHA256SUMS"]).current_dir(&out));
    assert_eq!(sums.matches(": OK").count(), 3, "{sums}");
    check_rpm(name, settings, rpm);
    check_tarball(name, tarball, &dir.path().join("tarball"));

    let depends = run(Command::new("dpkg-deb").arg("--field").arg(deb).arg("Depends"));
    check_glibc(&depends, "libc6 (>= 2.");
    let root = dir.path().join("deb");
    write(root.join("var/lib/dpkg/status"), "");
    let dpkg = |action: &str, package: &Path| {
        let mut dpkg = Command::new("dpkg");
        // The scripts find the folder in DPKG_ROOT, and then leave the running system alone.
        dpkg.arg("--root").arg(&root).args(["--force-script-chrootless", "--force-depends"]);
        run(dpkg.args(["--force-unsafe-io", "--log=/dev/null", action]).arg(package));
    };
    dpkg("--install", deb);
    check_prefix(name, &root, "usr");
    installed(&root);

    let (settings, data_file) = (root.join(settings), root.join(data.0));
    assert_eq!(mode(&settings), 0o600);
    write(&settings, "edited");
    run(Command::new("chmod").arg("644").arg(&settings));
    dpkg("--install", deb);
    assert_eq!(mode(&settings), 0o640, "an upgrade closes the file of an earlier release");
    write(&data_file, data.1);
    dpkg("--remove", Path::new(name));
    assert!(!root.join("usr/bin").join(name).exists());
    assert_eq!((read(&settings).as_str(), read(&data_file).as_str()), ("edited", data.1));
    dpkg("--purge", Path::new(name));
    let left = run(Command::new("find").arg(&root).arg("-name").arg(format!("{name}*")));
    assert_eq!(left, "", "a purge leaves nothing");
}

fn check_rpm(name: &str, settings: &str, rpm: &Path) {
    let query = |flags: &[&str]| {
        let database = rpm.with_file_name("rpmdb");
        run(Command::new("rpm").arg("--dbpath").arg(database).arg("-qp").args(flags).arg(rpm))
    };
    let files =
        query(&["--queryformat", "[%{FILENAMES} %{FILEMODES:perms} %{FILEFLAGS:fflags}\n]"]);
    // The flags c and n: a file of settings, which an upgrade does not replace.
    for line in [format!("/{settings} -rw------- cn\n"), format!("/usr/bin/{name} -rwxr-xr-x \n")] {
        assert!(files.contains(&line), "{line} is not in {files}");
    }
    check_glibc(&query(&["--requires"]), "(GLIBC_2.");
    assert!(query(&["--scripts"]).contains(&format!("try-restart {name}.service")));
}

/// What Debian 12 or an older system has built must install on RHEL 9. In `requirements`, each minor
/// version of glibc follows `prefix`.
fn check_glibc(requirements: &str, prefix: &str) {
    const RHEL_9: u32 = 34;
    const DEBIAN_12: u32 = 36;
    let newest = |text: &str, prefix: &str| {
        let minor = |rest: &str| rest.split(['.', ')', '\n']).next()?.parse::<u32>().ok();
        let newest = text.split(prefix).skip(1).filter_map(minor).max();
        newest.unwrap_or_else(|| panic!("no {prefix} is in {text}"))
    };
    let own = newest(&run(Command::new("getconf").arg("GNU_LIBC_VERSION")), "glibc 2.");
    let allowed = if own <= DEBIAN_12 { RHEL_9 } else { own };
    assert!(newest(requirements, prefix) <= allowed, "see `objdump -T`: {requirements}");
}

fn check_tarball(name: &str, tarball: &Path, root: &Path) {
    let prefix = root.join("usr/local");
    std::fs::create_dir_all(&prefix).expect("the folder is ours");
    run(Command::new("tar")
        .arg("-xf")
        .arg(tarball)
        .arg("--strip-components=1")
        .current_dir(prefix));
    check_prefix(name, root, "usr/local");
}

/// The program runs, its unit starts it from there, and its manual is beside it.
fn check_prefix(name: &str, root: &Path, prefix: &str) {
    let version = run(Command::new(root.join(prefix).join("bin").join(name)).arg("version"));
    assert!(version.contains(env!("CARGO_PKG_VERSION")), "{version}");
    verify_unit(root, &format!("{prefix}/lib/systemd/system/{name}.service"));
    let share = root.join(prefix).join("share");
    let page = run(Command::new("zcat").arg(share.join(format!("man/man1/{name}.1.gz"))));
    assert!(page.contains(&format!(".TH {name} 1")), "{page}");
    assert!(read(share.join("bash-completion/completions").join(name)).contains("--data-dir"));
    assert!(read(share.join("doc").join(name).join("NOTICE")).contains("Apache License"));
}
