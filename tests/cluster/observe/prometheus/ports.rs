//! The ports of `--expose-metrics`: who may read them, their end with the flag, and lone components.

use serde_json::Value;
use tests::cluster::Cluster;
use tests::process::{Process, eventually};
use tests::tools;
use tests::world::text;

const PORTS: [u16; 5] = [10257, 10259, 10249, 9153, 2381];

#[test]
fn ports_are_guarded_and_open_only_with_the_flag() {
    if !tests::root("prometheus::ports_are_guarded_and_open_only_with_the_flag") {
        return;
    }
    let config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config, "expose-metrics: true").unwrap();
    let flags = ["--config", config.path().to_str().unwrap()];
    let mut cluster = Cluster::up_with("metric-ports", &flags);
    let token = https_needs_a_token_with_a_role(&cluster);
    the_stores_port_serves_no_data(&cluster);
    std::fs::write(&config, "expose-metrics: false").unwrap();
    without_the_flag_ports_and_services_go(&mut cluster);
    lone_components_serve_their_own_pages(&cluster, &token);
}

/// The body of a response followed by its status code, which is `000` without a response.
fn curl(cluster: &Cluster, url: &str, args: &[&str]) -> String {
    let mut curl = cluster.world.command("curl");
    curl.args(["--silent", "--max-time", "20", "--write-out", "%{http_code}", "--cacert"]);
    text(&curl.arg(cluster.data_dir().join("pki/ca.crt")).args(args).arg(url).output().unwrap())
}

/// Returns a token that may read the pages.
fn https_needs_a_token_with_a_role(cluster: &Cluster) -> String {
    cluster.kubectl("create serviceaccount scraper");
    let token = cluster.kubectl("create token scraper").trim().to_owned();
    let with = |token| ["--oauth2-bearer", token];
    for port in [10257, 10259] {
        let get =
            |path, args: &[&str]| curl(cluster, &format!("https://127.0.0.1:{port}{path}"), args);
        assert_eq!(get("/healthz", &[]), "ok200");
        let anonymous = get("/metrics", &[]);
        assert!(
            anonymous.ends_with("403") && anonymous.contains("system:anonymous"),
            "{anonymous}"
        );
        assert!(get("/metrics/slis", &with("wrong")).ends_with("401"));
        let refusal = get("/metrics", &with(&token));
        assert!(refusal.ends_with("403") && refusal.contains("default:scraper"), "{refusal}");
    }
    cluster.kubectl(
        "create clusterrolebinding scraper --clusterrole system:monitoring \
         --serviceaccount default:scraper",
    );
    let page = curl(cluster, "https://127.0.0.1:10257/metrics", &with(&token));
    assert!(page.ends_with("200") && page.contains("workqueue_depth"), "{page}");
    token
}

fn the_stores_port_serves_no_data(cluster: &Cluster) {
    let at = |path, args: &[&str]| curl(cluster, &format!("http://127.0.0.1:2381{path}"), args);
    assert!(at("/health", &[]).ends_with("200"));
    assert!(
        at("/v3/kv/range", &["--data", r#"{"key":"AA==","range_end":"AA=="}"#]).ends_with("404")
    );
    let mut get = cluster.world.command(tools::required("etcdctl-3.7"));
    get.args(["--endpoints=127.0.0.1:2381", "--command-timeout=1s", "get", "--prefix", "/"]);
    let output = get.output().unwrap();
    assert!(!output.status.success() && output.stdout.is_empty(), "{}", text(&output));
}

fn without_the_flag_ports_and_services_go(cluster: &mut Cluster) {
    let lengths = |cluster: &Cluster, kind: &str, pointer: &str, expected: &[usize]| {
        cluster.eventually_items(&format!("{kind} -n kube-system"), kind, |all| {
            let length = |one: &Value| one.pointer(pointer)?.as_array().map(Vec::len);
            all.iter().map(length).eq(expected.iter().copied().map(Some))
        });
    };
    // By name: controller manager, DNS, etcd, proxy, scheduler.
    lengths(cluster, "services", "/spec/ports", &[1, 3, 1, 1, 1]);
    lengths(cluster, "endpoints", "/subsets", &[1, 2, 1, 1, 1]);
    let dns = cluster.kubectl("get service kube-dns -n kube-system -o jsonpath={.spec.clusterIP}");
    let page = || cluster.http(&format!("http://{dns}:9153/metrics")).ok();
    assert!(eventually("kube-dns leads to metrics", page).contains("coredns_build_info"));

    cluster.terminate();
    cluster.up_again();
    lengths(cluster, "services", "/spec/ports", &[2]);
    lengths(cluster, "endpoints", "/subsets", &[1]);
    lengths(cluster, "endpointslices", "/ports", &[2]);
    for port in PORTS {
        assert_eq!(curl(cluster, &format!("http://127.0.0.1:{port}/metrics"), &[]), "000");
    }
}

fn lone_components_serve_their_own_pages(cluster: &Cluster, token: &str) {
    // A second proxy of the cluster's own data directory is refused.
    let other = cluster.dir().join("other");
    std::fs::create_dir(&other).unwrap();
    std::os::unix::fs::symlink(cluster.data_dir().join("pki"), other.join("pki")).unwrap();
    for (component, url, name) in [
        ("scheduler", "https://127.0.0.1:10259", "scheduler_scheduling_algorithm"),
        ("controllers", "https://127.0.0.1:10257", "kubernetes_build_info"),
        ("dns", "http://127.0.0.1:9153", "coredns_cache_entries"),
        ("proxy", "http://127.0.0.1:10249", "kubeproxy_sync_proxy_rules_duration"),
    ] {
        let mut command = cluster.world.command(tools::ours("orchestrator"));
        let data_dir = if component == "proxy" { other.clone() } else { cluster.data_dir() };
        command.args([component, "--expose-metrics", "--data-dir"]).arg(data_dir);
        let _process = Process::start(&mut command, &cluster.dir().join(component));
        let page = || curl(cluster, &format!("{url}/metrics"), &["--oauth2-bearer", token]);
        eventually(component, || page().contains(name).then_some(()));
    }
}
