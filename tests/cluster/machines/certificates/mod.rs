//! Certificates by ACME, from a Pebble in the test's own network namespace.

mod pebble;
mod tutorial;

use std::sync::Arc;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tests::machines::{Machine, Machines};
use tests::process::{Process, eventually};
use tests::world::run;

use self::pebble::Pebble;

const EMAIL: &str = "--acme-email=me@example.test";
const STATUS: &str = "orchestrator.local/acme-status";
const LEDGER: &str = "secret acme-orders-default -n kube-system";
const HMAC_KEY: &str = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W";
/// Pebble's log lines.
const ORDERED: &str = "Added order";
const ISSUED: &str = "Issued certificate serial";

#[test]
#[ignore = "suite certificates"]
fn pebble_issues_and_renews_through_the_loss_of_a_master() {
    let test = "certificates::pebble_issues_and_renews_through_the_loss_of_a_master";
    let settings = json!({"externalAccountBindingRequired": true, "externalAccountMACKeys": {"kid": HMAC_KEY}});
    let Some(pebble) = &Pebble::start(test, "acme", &settings) else { return };
    let [directory, ca] = pebble.flags();
    let cluster = &Machines::up_in(Arc::clone(&pebble.world), 3, 0, &[EMAIL, &directory, &ca]);

    an_issuer_that_refuses_the_account_is_quoted(cluster);
    a_new_leader_finishes_the_order(cluster, pebble);
    a_new_leader_renews_when_the_issuer_suggests_it(cluster, pebble);
    a_failed_order_says_why_and_can_be_retried(cluster, pebble);
    a_listener_gets_a_certificate_without_an_http_listener(cluster, pebble);
    nothing_is_ordered_for_what_is_someone_elses(cluster, pebble);
    assert_eq!(pebble.count("accounts in memory"), 1, "all leaders have used one account");
}

fn an_issuer_that_refuses_the_account_is_quoted(cluster: &Machines) {
    cluster.apply(&ingress("default", "shop", "shop.test"));
    wait_for_status(cluster, "ingress shop", "externalAccountRequired");
    cluster.kubectl(&format!(
        "create secret generic acme-external-account -n kube-system \
         --from-literal=key-id=kid --from-literal=hmac-key={HMAC_KEY}"
    ));
}

fn a_new_leader_finishes_the_order(cluster: &Machines, pebble: &Pebble) {
    let first = leader(cluster);
    let others = Vec::from_iter(cluster.all().filter(|master| master.name() != first.name()));
    pebble.point("shop.test", others[0].address());
    let path = r"{.metadata.annotations.orchestrator\.local/acme-challenges}";
    let mut watch = cluster.kubectl_command(&format!("get {LEDGER} --watch -o jsonpath={path}"));
    let mut watch = Process::start(&mut watch, &cluster.dir().join("challenges"));
    cluster.kubectl("annotate ingress shop orchestrator.local/acme-retry=1");
    watch.wait_for("}", 0);
    // The order cannot end now.
    pebble.process.signal(Signal::SIGSTOP);
    let output = watch.output();
    let challenges =
        serde_json::from_str::<Value>(output.split_inclusive('}').next().expect("one"));
    let challenges = challenges.expect("the annotation is JSON");
    let (challenge, answer) = challenges.as_object().and_then(|it| it.iter().next()).expect("one");
    let url = format!("http://{}", challenge.replace('/', "/.well-known/acme-challenge/"));
    for master in cluster.all() {
        let mut curl = cluster.world.command("curl");
        curl.args([
            "-s",
            "--noproxy",
            "*",
            "--connect-to",
            &format!("::{}:", master.address()),
            &url,
        ]);
        eventually(&format!("{} answers the challenge", master.name()), || {
            (String::from_utf8_lossy(&curl.output().expect("curl starts").stdout)
                == answer.as_str()?)
            .then_some(())
        });
    }

    first.kill();
    pebble.process.signal(Signal::SIGCONT);
    others.iter().for_each(|master| pebble.wait_for_https("shop.test", master.address()));
    assert_eq!([ORDERED, ISSUED].map(|words| pebble.count(words)), [1, 1]);
    first.start(&[]);
    pebble.wait_for_https("shop.test", first.address());
    wait_for_no_status(cluster, "ingress shop");
}

/// A leader asks for renewal information when it is elected, and then only after hours.
fn a_new_leader_renews_when_the_issuer_suggests_it(cluster: &Machines, pebble: &Pebble) {
    let before = cluster.json("secret shop")["data"].clone();
    let template = r#"--template={{index .data "tls.crt" | base64decode}}"#;
    pebble.suggest_renewal(&run(cluster.kubectl_command("get secret shop").arg(template)));
    let second = leader(cluster);
    let other = cluster.all().find(|master| master.name() != second.name()).expect("another");
    pebble.point("shop.test", other.address());
    second.kill();
    cluster.via(other).eventually_json("secret shop", "it is renewed with a new key", |secret| {
        ["tls.crt", "tls.key"].iter().all(|file| secret["data"][file] != before[file])
    });
    assert_eq!([ORDERED, "is a replacement of"].map(|words| pebble.count(words)), [2, 1]);
    second.start(&[]);
    pebble.wait_for_https("shop.test", second.address());
}

fn a_failed_order_says_why_and_can_be_retried(cluster: &Machines, pebble: &Pebble) {
    cluster.apply(&ingress("default", "typo", "typo.test"));
    wait_for_status(cluster, "ingress typo", "connection refused");
    let events = "events --field-selector=involvedObject.name=typo,reason=CertificateOrderFailed";
    cluster.eventually_items(events, "an event names the host", |events| {
        events.iter().any(|event| event["message"].to_string().contains("verify typo.test"))
    });
    let why = run(cluster
        .orchestrator_command(&["why", "ingress/typo"])
        .env("KUBECONFIG", cluster.kubeconfig()));
    let retry = "annotate ingress typo -n default --overwrite orchestrator.local/acme-retry=";
    assert!(why.contains("could not verify typo.test") && why.contains(retry), "{why}");

    let address = cluster.masters[0].address();
    pebble.point("typo.test", address);
    cluster.kubectl(&format!("{retry}now"));
    pebble.wait_for_https("typo.test", address);
    wait_for_no_status(cluster, "ingress typo");
}

fn a_listener_gets_a_certificate_without_an_http_listener(cluster: &Machines, pebble: &Pebble) {
    cluster.kubectl("delete ingress shop typo");
    let address = cluster.masters[1].address();
    pebble.point("gate.test", address);
    cluster.apply(
        "---\n{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: gate}, spec: {
           gatewayClassName: orchestrator, listeners: [{name: https, port: 443, protocol: HTTPS,
           hostname: gate.test, tls: {certificateRefs: [{name: gate}]}}]}}",
    );
    pebble.wait_for_https("gate.test", address);
    wait_for_no_status(cluster, "gateway gate");
}

fn nothing_is_ordered_for_what_is_someone_elses(cluster: &Machines, pebble: &Pebble) {
    let orders = pebble.count(ORDERED);
    cluster.kubectl("create secret generic own --from-literal=tls.crt=mine");
    cluster.kubectl("patch secret typo -p {\"stringData\":{\"tls.crt\":\"mine\"}}");
    let before = cluster.items("secrets");
    cluster.apply(&ingress("default", "own", "own.test"));
    cluster.apply(&ingress("default", "typo", "typo.test"));
    let annotated = "annotations: {cert-manager.io/issuer: theirs}, namespace:";
    cluster.apply(&ingress("default", "managed", "managed.test").replace("namespace:", annotated));
    // A run that sees this one has seen those before it.
    cluster.apply(&ingress("default", "wild", "*.wild.test"));
    wait_for_status(cluster, "ingress wild", "*.wild.test is a wildcard");
    for name in ["own", "typo", "managed"] {
        assert_eq!(status(&cluster.json(&format!("ingress {name}"))), "", "{name}");
    }
    cluster.kubectl("create namespace rival");
    cluster.apply(&ingress("rival", "gate", "gate.test"));
    wait_for_status(cluster, "ingress gate -n rival", "belongs to namespace default");
    assert_eq!((pebble.count(ORDERED), cluster.items("secrets")), (orders, before));

    cluster.kubectl("annotate gateway gate orchestrator.local/acme-share-with=rival");
    cluster.eventually_json("secret gate -n rival", "a shared host gets a certificate", |_| true);
}

/// Certificates of eight seconds are renewed by the controller's timers alone.
#[test]
#[ignore = "suite certificates"]
fn renewals_pass_the_limits_which_outlast_a_restart() {
    let test = "certificates::renewals_pass_the_limits_which_outlast_a_restart";
    let settings = json!({"profiles": {"default": {"validityPeriod": 8}}});
    let Some(pebble) = &Pebble::start(test, "acme-limit", &settings) else { return };
    let cluster = &Machines::up_in(Arc::clone(&pebble.world), 1, 0, &[]);
    let master = &cluster.masters[0];
    let restart = |flags: &[&str]| {
        master.terminate();
        master.start(flags);
    };
    pebble.point("shop.test", master.address());
    cluster.apply(&ingress("default", "shop", "shop.test"));
    cluster.kubectl("wait ingress/shop --for=jsonpath={.status.loadBalancer.ingress}");
    assert!(!master.log().contains("acme-controller"), "nothing runs without an issuer");

    let [directory, ca] = pebble.flags();
    let flags = [EMAIL, &directory, &ca, "--acme-namespace-limit=1"];
    restart(&flags);
    for count in 1..=6 {
        eventually(&format!("certificate {count}"), || {
            (pebble.count(ISSUED) >= count).then_some(())
        });
    }
    let limit = "limit of 1 new certificates in a week";
    cluster.apply(&ingress("default", "blog", "blog.test"));
    wait_for_status(cluster, "ingress blog", limit);

    restart(&[]);
    wait_for_no_status(cluster, "ingress blog");
    cluster.kubectl("delete ingress,secret shop");
    restart(&flags);
    wait_for_status(cluster, "ingress blog", limit);
}

/// An Ingress for one host, whose Secret has its name.
fn ingress(namespace: &str, name: &str, host: &str) -> String {
    format!(
        "---\n{{apiVersion: networking.k8s.io/v1, kind: Ingress,
          metadata: {{name: {name}, namespace: {namespace}}}, spec: {{
          tls: [{{secretName: {name}, hosts: ['{host}']}}], rules: [{{host: '{host}', http: {{paths: [
            {{path: /, pathType: Prefix, backend: {{service: {{name: web, port: {{number: 80}}}}}}}}
          ]}}}}]}}}}"
    )
}

fn status(object: &Value) -> &str {
    object["metadata"]["annotations"][STATUS].as_str().unwrap_or_default()
}

fn wait_for_status(cluster: &Machines, object: &str, words: &str) {
    cluster.eventually_json(object, &format!("{object} says {words:?}"), |it| {
        status(it).contains(words)
    });
}

fn wait_for_no_status(cluster: &Machines, object: &str) {
    cluster.eventually_json(object, &format!("{object} has no status"), |it| status(it).is_empty());
}

/// The master that has last won the election. A log line begins with its time.
fn leader(cluster: &Machines) -> &Machine {
    let won = |master: &Machine| {
        let is_win = |line: &&str| line.contains("leading") && line.contains("acme-controller");
        master.log().lines().rfind(is_win).map(str::to_owned)
    };
    let wins = cluster.all().filter_map(|master| Some((won(master)?, master)));
    wins.max_by_key(|(line, _)| line.clone()).expect("a master leads").1
}
