//! The continuous backup of the `store` binary, and the commands that read it.

mod damage;
mod faults;
mod mock_s3;
mod points;
mod quiet;
mod replicated;
mod settings;
mod timelines;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use tests::process::eventually;
use tests::server::{Program, Server};
use tests::world::text;
use tests::{http, tools};

/// Changes are saved at once, also on a disk with little room.
const QUICK: &str = "--backup-interval=10ms --backup-min-free-bytes=0 --bcrypt-cost=4";

/// The place of a backup, and a directory for the stores that write and restore it.
struct Site {
    dir: tempfile::TempDir,
    /// The flags that name the place.
    place: String,
    restores: AtomicUsize,
}

impl Site {
    /// With the backup in [`Self::folder`].
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary folder can be made");
        let place = format!("--backup-url={}", dir.path().join("backup").display());
        Self { dir, place, restores: 0.into() }
    }

    /// With the backup in the bucket `backups` of a server that these flags reach.
    fn in_s3(reach: &str) -> Self {
        let site = Self::new();
        let credentials = site.path("credentials");
        let profile = "aws_access_key_id = access\naws_secret_access_key = secret\n";
        std::fs::write(&credentials, profile).expect("the folder is ours");
        let credentials = format!("--backup-s3-credentials-file={}", credentials.display());
        Self { place: format!("--backup-url=s3://backups/a/b {reach} {credentials}"), ..site }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn folder(&self) -> PathBuf {
        self.path("backup")
    }

    /// Starts a member that backs up here.
    fn start(&self, name: &str, extra: &str) -> Server {
        self.start_with_only(name, &format!("{} {QUICK} {extra}", self.place))
    }

    fn start_with_only(&self, name: &str, flags: &str) -> Server {
        // The log of an earlier start would show it as ready.
        let _ = std::fs::remove_file(self.path(name).with_extension("log"));
        Server::start(Program::Ours, &self.path(name), &Vec::from_iter(flags.split_whitespace()))
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(tools::ours("store"));
        command.current_dir(self.dir.path()).env("TMPDIR", self.dir.path());
        command.args(line.split_whitespace()).args(self.place.split_whitespace());
        command
    }

    /// All that a sub-command prints, as an error if it fails.
    fn run(&self, line: &str) -> Result<String, String> {
        let output = self.command(line).output().expect("the program starts");
        assert!(!text(&output).contains("panicked"), "{}", text(&output));
        if output.status.success() { Ok(text(&output)) } else { Err(text(&output)) }
    }

    fn json(&self, line: &str) -> Value {
        let printed = tests::world::run(&mut self.command(&format!("{line} -w json")));
        serde_json::from_str(&printed).expect("it prints JSON")
    }

    /// The names of the timelines, oldest first.
    fn timelines(&self) -> Vec<String> {
        let listed = self.json("backup ls");
        let timelines = listed.as_array().expect("a list").iter();
        timelines.map(|it| it["timeline"].as_str().expect("a name").to_owned()).collect()
    }

    /// Writes a passphrase into the file of the same name, and returns the flag that names it.
    fn passphrase(&self, name: &str) -> String {
        std::fs::write(self.path(name), name).expect("the folder is ours");
        format!("--backup-passphrase-file={}", self.path(name).display())
    }

    /// The first and last revisions of the only timeline's windows.
    fn windows(&self) -> Vec<(i64, i64)> {
        let listed = self.json("backup ls");
        assert_eq!(listed.as_array().map(Vec::len), Some(1), "{listed:#}");
        let windows = listed[0]["windows"].as_array().expect("a list").iter();
        windows
            .map(|it| (number(&it["first"]["revision"]), number(&it["last"]["revision"])))
            .collect()
    }

    /// Restores, and starts a member without a backup on the result.
    fn restore(&self, flags: &str) -> Result<Server, String> {
        let name = format!("restored{}", self.restores.fetch_add(1, Ordering::Relaxed));
        let restored = self.run(&format!("snapshot restore --data-dir={name} {flags}"));
        restored
            .inspect_err(|_| assert!(!self.path(&name).exists(), "a failure leaves nothing"))?;
        Ok(Server::start(Program::Ours, &self.path(&name), &[]))
    }

    #[track_caller]
    fn refuses(&self, flags: &str, reasons: &[&str]) {
        let error = self.restore(flags).err().expect("the restore is refused");
        assert!(reasons.iter().all(|reason| error.contains(reason)), "{reasons:?}: {error}");
    }

    /// HashKV of a restore that keeps revisions and history.
    #[track_caller]
    fn restored_hash(&self, flags: &str) -> (i64, i64) {
        let server = self.restore(&format!("--bump-revision=0 {flags}")).expect("it is restored");
        Client::of(&server).hash(0)
    }
}

/// The value of the key `k` after a restore.
#[track_caller]
fn value(site: &Site, flags: &str) -> String {
    Client::of(&site.restore(flags).expect("it is restored")).get("k").expect("the key")
}

/// A client of the JSON gateway.
#[derive(Clone)]
struct Client {
    endpoint: String,
    token: Option<String>,
}

impl Client {
    fn of(server: &Server) -> Self {
        Self { endpoint: server.endpoint.clone(), token: None }
    }

    fn try_call(&self, method: &str, request: &Value) -> Result<Value, String> {
        let token = self.token.as_ref().map(|token| format!("Authorization: {token}"));
        let (path, headers) = (format!("/v3/{method}"), Vec::from_iter(token.as_deref()));
        let answer = http::send(&self.endpoint, "POST", &path, &headers, &request.to_string());
        match answer.status {
            200 => Ok(serde_json::from_str(&answer.text()).expect("the answer is JSON")),
            _ => Err(answer.text()),
        }
    }

    #[track_caller]
    fn call(&self, method: &str, request: Value) -> Value {
        self.try_call(method, &request).expect(method)
    }

    /// Returns the revision.
    fn put(&self, key: &str, value: impl AsRef<[u8]>) -> i64 {
        revision(&self.call("kv/put", json!({"key": encode(key), "value": encode(value)})))
    }

    fn get(&self, key: &str) -> Option<String> {
        let answer = self.call("kv/range", json!({"key": encode(key)}));
        let value = BASE64_STANDARD.decode(answer["kvs"][0]["value"].as_str()?);
        Some(String::from_utf8(value.expect("base64")).expect("text"))
    }

    /// The revision and its HashKV; 0 asks for the newest.
    fn hash(&self, at: i64) -> (i64, i64) {
        let answer = self.call("maintenance/hashkv", json!({"revision": at}));
        (number(&answer["hash_revision"]), number(&answer["hash"]))
    }

    /// The metric `store_backup_NAME`, or 0.
    fn metric(&self, name: &str) -> f64 {
        let (page, name) =
            (http::get(&self.endpoint, "/metrics").1, format!("store_backup_{name} "));
        page.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).unwrap_or(0.0)
    }

    fn wait_for_metric(&self, name: &str, least: f64) {
        eventually(name, || (self.metric(name) >= least).then_some(()));
    }

    /// Puts, and waits until that is in the backup.
    fn save(&self, key: &str, value: &str) -> i64 {
        let revision = self.put(key, value);
        self.wait_for_metric("saved_revision", revision as f64);
        revision
    }
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// The gateway writes large numbers as text.
fn number(value: &Value) -> i64 {
    let number = value.as_i64().or_else(|| value.as_str()?.parse().ok());
    number.unwrap_or_else(|| panic!("{value} is no number"))
}

fn revision(answer: &Value) -> i64 {
    number(&answer["header"]["revision"])
}

/// Bytes that do not compress.
fn noise(bytes: usize) -> Vec<u8> {
    (0..bytes / 8).flat_map(|_| rand::random::<[u8; 8]>()).collect()
}

/// All files below a folder, by their paths.
fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|it| it.path());
    let mut all =
        Vec::from_iter(entries.flat_map(|it| if it.is_dir() { files(&it) } else { vec![it] }));
    all.sort();
    all
}
