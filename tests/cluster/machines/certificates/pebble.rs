//! Pebble, the ACME server that Let's Encrypt publishes for tests, with a DNS server of its own.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

use serde_json::{Value, json};
use tempfile::TempDir;
use tests::authority::Authority;
use tests::process::{Process, eventually};
use tests::tools;
use tests::world::{World, run, text};

/// On the World's loopback device, which its machines reach by their default route.
const ADDRESS: &str = "192.0.2.1";

pub(super) struct Pebble {
    pub(super) process: Process,
    _dns: Process,
    pub(super) world: Arc<World>,
    dir: TempDir,
}

impl Pebble {
    /// Starts it in a new World, with `settings` added to its configuration. Every name leads to a
    /// closed port until [`Self::point`] is called for it. `None` if the test is skipped.
    pub(super) fn start(test: &str, world: &str, settings: &Value) -> Option<Self> {
        if !tests::root(test) {
            return None;
        }
        let Some((pebble, dns)) = tools::theirs("pebble").zip(tools::theirs("pebble-challtestsrv"))
        else {
            tests::skip(test, "needs Pebble");
            return None;
        };
        let (world, dir) = (Arc::new(World::new(world)), tempfile::tempdir().expect("a folder"));
        let file = |name: &str| dir.path().join(name);
        run(world.command("ip").args(["address", "add", ADDRESS, "dev", "lo"]));
        Authority::new(&file("ca.pem")).sign(&file("server"), |params| {
            params.subject_alt_names =
                vec![rcgen::SanType::IpAddress(ADDRESS.parse().expect("an IP"))];
        });
        let mut config = json!({
            "listenAddress": format!("{ADDRESS}:14000"),
            "managementListenAddress": format!("{ADDRESS}:15000"),
            "certificate": file("server.pem"), "privateKey": file("server.key"),
            "httpPort": 80, "keyAlgorithm": "ecdsa",
        });
        for (name, value) in settings.as_object().expect("settings are an object") {
            config[name] = value.clone();
        }
        std::fs::write(file("pebble.json"), json!({"pebble": config}).to_string()).expect("a file");

        let mut command = world.command(dns);
        command.args(["-http01=", "-https01=", "-tlsalpn01=", "-doh=", "-defaultIPv6="]);
        command.args(["-dnsserver=127.0.0.1:8053", "-management=127.0.0.1:8055"]);
        let dns = Process::start(&mut command, &file("dns.log"));
        let mut command = world.command(pebble);
        command.args(["-strict", "-dnsserver=127.0.0.1:8053", "-config"]).arg(file("pebble.json"));
        // Three refused nonces in a row would fail an order, at random.
        command.env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_WFE_NONCEREJECT", "0");
        let process = Process::start(&mut command, &file("pebble.log"));
        let pebble = Self { process, _dns: dns, world, dir };
        let root = pebble.request(&format!("https://{ADDRESS}:15000/roots/0"), None);
        std::fs::write(pebble.root(), root).expect("a file");
        pebble.request(&directory(), None);
        Some(pebble)
    }

    /// The flags of `up` that name it as the issuer, but for `--acme-email`.
    pub(super) fn flags(&self) -> [String; 2] {
        let ca = self.dir.path().join("ca.pem");
        [format!("--acme-directory={}", directory()), format!("--acme-ca-file={}", ca.display())]
    }

    /// The file of the CA that signs what it issues.
    pub(super) fn root(&self) -> PathBuf {
        self.dir.path().join("root.pem")
    }

    /// Gives a name an address.
    pub(super) fn point(&self, host: &str, address: Ipv4Addr) {
        self.request("http://127.0.0.1:8055/clear-a", Some(&json!({"host": host})));
        let record = json!({"host": host, "addresses": [address]});
        self.request("http://127.0.0.1:8055/add-a", Some(&record));
    }

    /// Makes its renewal information say that a certificate is overdue.
    pub(super) fn suggest_renewal(&self, chain: &str) {
        let window = json!({"start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z"});
        let answer = json!({"suggestedWindow": window}).to_string();
        let url = format!("https://{ADDRESS}:15000/set-renewal-info/");
        self.request(&url, Some(&json!({"Certificate": chain, "ARIResponse": answer})));
    }

    /// How often its log has these words.
    pub(super) fn count(&self, words: &str) -> usize {
        self.process.output().matches(words).count()
    }

    /// Waits until a client that trusts only Pebble's CA completes a request for `host`.
    pub(super) fn wait_for_https(&self, host: &str, address: Ipv4Addr) {
        let mut curl = self.world.command("curl");
        curl.args(["-so/dev/null", "--noproxy", "*", "--max-time", "5", "--cacert"])
            .arg(self.root());
        curl.args(["--resolve", &format!("{host}:443:{address}"), &format!("https://{host}/")]);
        eventually(&format!("{address} has a certificate for {host}"), || {
            curl.status().expect("curl starts").success().then_some(())
        });
    }

    /// Waits until the server listens.
    fn request(&self, url: &str, body: Option<&Value>) -> String {
        let mut curl = self.world.command("curl");
        curl.args(["-sS", "--fail", "--noproxy", "*", "--max-time", "5", url, "--cacert"]);
        curl.arg(self.dir.path().join("ca.pem")).args(body.map(|body| format!("-d{body}")));
        eventually(&format!("{url} answers"), || {
            Some(curl.output().expect("curl starts"))
                .filter(|it| it.status.success())
                .map(|it| text(&it))
        })
    }
}

impl Drop for Pebble {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- Pebble said:\n{}", self.process.output());
        }
    }
}

fn directory() -> String {
    format!("https://{ADDRESS}:14000/dir")
}
