//! The cluster remembers its backup settings, and its passphrase protects every file.

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

use super::*;

/// Goal: only `--backup-url none` ends a backup, and clients see nothing of the settings.
#[test]
fn a_backup_goes_on_without_its_flags_until_it_is_turned_off() {
    let site = Site::new();
    Client::of(&site.start("data", "")).save("k", "v");

    let mut server = site.start_with_only("data", "");
    let client = Client::of(&server);
    let saved = client.save("k", "v");
    let plain = site.start_with_only("plain", "");
    let revisions = [(); 2].map(|()| Client::of(&plain).put("k", "v"));
    assert_eq!(client.hash(0), Client::of(&plain).hash(revisions[1]));
    let members = client.call("cluster/member/list", json!({}));
    assert_eq!(members["members"].as_array().map(Vec::len), Some(1));
    server.process.stop();

    for flags in ["--backup-url=none", ""] {
        let mut server = site.start_with_only("data", flags);
        server.process.wait_for("backup is turned off", 0);
        Client::of(&server).put("k", "not saved");
        server.process.stop();
    }
    assert_eq!(site.windows().last().map(|window| window.1), Some(saved));
}

/// Goal: no file is written in clear or with a mistyped passphrase, and other clusters in the same
/// place are not disturbed.
#[test]
fn a_passphrase_protects_every_file() {
    let site = Site::new();
    let [right, wrong] = ["right", "wrong"].map(|name| site.passphrase(name));
    Client::of(&site.start("data", &right)).save("k", "first");
    Client::of(&site.start("data", &wrong)).wait_for_metric("failing", 1.0);
    Client::of(&site.start("data", &right)).save("k", "second");
    Client::of(&site.start("data", "")).save("k", "without the flag");

    for file in files(&site.folder()) {
        let content = std::fs::read(&file).expect("a file");
        // A kill may leave an empty temporary file.
        assert!(content.is_empty() || content.starts_with(b"\x89sealed1"), "{}", file.display());
    }
    site.refuses("", &["--backup-passphrase-file"]);
    site.refuses(&wrong, &["passphrase is wrong"]);

    Client::of(&site.start("other", &wrong)).save("k", "other");
    let [own, _other] = site.timelines().try_into().expect("two timelines");
    assert_eq!(value(&site, &format!("{right} --timeline={own}")), "without the flag");
}

/// Goal: a first passphrase begins a timeline, and so does another one after the backup was off.
#[test]
#[ignore = "suite store-backup"]
fn long_a_new_passphrase_begins_a_new_timeline() {
    let site = Site::new();
    let [first, second] = ["first", "second"].map(|name| site.passphrase(name));
    Client::of(&site.start("data", "")).save("k", "clear");
    Client::of(&site.start("data", &first)).save("k", "first");
    assert_eq!(value(&site, &first), "first");

    site.start("data", "--backup-url=off").process.wait_for("backup is turned off", 0);
    Client::of(&site.start("data", &second)).save("k", "second");
    assert_eq!(value(&site, &format!("{second} --timeline={}", site.timelines()[2])), "second");
}

/// Goal: remembered flags write neither below an empty mount point nor for a copy.
#[test]
fn remembered_flags_do_not_begin_another_backup() {
    let site = Site::new();
    let mut server = site.start("data", "");
    let client = Client::of(&server);
    client.save("k", "first");
    let index = || number(&client.call("maintenance/status", json!({}))["raftAppliedIndex"]);
    let before = index();
    client.put("k", "second");
    eventually("the leader reports its progress", || (index() > before + 1).then_some(()));
    server.process.stop();

    timelines::copy_data(&site);
    Client::of(&site.start_with_only("copy", "")).wait_for_metric("failing", 1.0);

    std::fs::rename(site.folder(), site.path("unmounted")).expect("it can be moved");
    let server = site.start_with_only("data", "");
    Client::of(&server).wait_for_metric("failing", 1.0);
    assert!(!site.folder().exists());

    std::fs::rename(site.path("unmounted"), site.folder()).expect("it can be moved");
    Client::of(&server).save("k", "mounted");
    assert_eq!(value(&site, ""), "mounted");
}

/// Goal: a folder that is unmounted between two heartbeats lacks no file once it is back.
#[test]
fn a_brief_unmount_leaves_no_hole() {
    let site = Site::new();
    let beneath = site.path("beneath");
    std::fs::create_dir(&beneath).expect("a folder");
    let toggle_mount = || {
        renameat2(AT_FDCWD, &site.folder(), AT_FDCWD, &beneath, RenameFlags::RENAME_EXCHANGE)
            .expect("they can be exchanged");
    };
    let server = site.start("data", "");
    let client = Client::of(&server);
    client.save("k", "first");

    toggle_mount();
    client.save("k", "unmounted");
    toggle_mount();
    client.save("k", "mounted");
    assert_eq!(value(&site, ""), "mounted");
}

/// Goal: a restored cluster that cannot tell whether its backup was encrypted writes nothing.
#[test]
fn a_damaged_origin_does_not_end_encryption() {
    let site = Site::new();
    let passphrase = site.passphrase("secret");
    Client::of(&site.start("data", &passphrase)).save("k", "first");
    site.run(&format!("snapshot restore --data-dir=new {passphrase}")).expect("restored");
    let origin = site.path("new/member/db/backup-origin.json");
    std::fs::write(&origin, "").expect("the folder is ours");

    let elsewhere = site.path("elsewhere");
    let flags = format!("--backup-url={} {QUICK}", elsewhere.display());
    let mut server = site.start_with_only("new", &flags);
    server.process.wait_for("backup-origin.json", 0);
    Client::of(&server).wait_for_metric("failing", 1.0);
    assert_eq!(std::fs::read_dir(&elsewhere).map_or(0, Iterator::count), 0);
    server.process.stop();

    // The remedy that the message names.
    let server = site.start_with_only("new", &format!("{flags} {passphrase}"));
    std::fs::remove_file(&origin).expect("it is there");
    Client::of(&server).save("k", "second");
}

/// Goal: a restored cluster stays encrypted, and a corrected passphrase needs no restart.
#[test]
fn a_restored_cluster_waits_for_its_passphrase() {
    let site = Site::new();
    let [right, wrong] = ["right", "wrong"].map(|name| site.passphrase(name));
    Client::of(&site.start("data", &right)).save("k", "first");
    site.run(&format!("snapshot restore --data-dir=new {right}")).expect("restored");
    Client::of(&site.start("new", "")).wait_for_metric("failing", 1.0);
    Client::of(&site.start("new", &right)).save("k", "second");

    let server = site.start("new", &wrong);
    Client::of(&server).wait_for_metric("failing", 1.0);
    std::fs::write(site.path("wrong"), "right").expect("the folder is ours");
    Client::of(&server).save("k", "third");
}
