//! The configuration file, from its bytes to the parsed flags.

use super::*;
use crate::cli::arguments::Image;
use crate::cli::grammar::Command as Sub;
use crate::cli::image::Command as ImageCommand;
use flags::Up;

/// A folder with `config.yaml`, which stands for the default file.
struct Etc(tempfile::TempDir);

impl Etc {
    fn with(text: &str) -> Self {
        let etc = Self(tempfile::tempdir().expect("a directory"));
        std::fs::create_dir(etc.path("config.yaml.d")).expect("made");
        etc.write("config.yaml", text);
        etc
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).expect("written");
    }

    fn parse(&self, line: &str) -> Result<(Args, Sources), String> {
        let line =
            format!("orchestrator {}", line.replace("ETC", &self.0.path().to_string_lossy()));
        let words = Vec::from_iter(line.split_whitespace().map(OsString::from));
        parse(&words, &self.path("config.yaml")).map_err(|why| crate::cli::explain(why, &words))
    }

    fn up(&self, flags: &str) -> Up {
        match self.parse(&format!("up {flags}")).expect("it parses").0.command {
            Sub::Up { args, .. } => *args,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn values_are_taken_as_they_were_typed() {
    let up = Etc::with(
        "---\n# A comment\nno-node: Yes\nno-ingress: false\napi-port: '7443' # quoted\n\
         node-name: &name no\noidc-issuer-url: https://a\noidc-client-id: 0644\n\
         oidc-username-prefix: '-'\noidc-groups-prefix: 1.10\noidc-groups-claim: *name\n\
         oidc-signing-algs: RS256,ES256\noidc-required-claim:\n- a=1,2\n- b=--x\n\
         cluster-cidr:\nservice-cidr: ''\nstore-endpoints: []\nkubeconfig: my files/k\n",
    )
    .up("");
    assert!(up.no_node && !up.exposure.no_ingress);
    assert_eq!((up.api.api_port, up.cidrs.cluster_cidr, up.cidrs.service_cidr), (7443, None, None));
    let access = up.api.access;
    let texts = [up.node.node_name, access.oidc_client_id, access.oidc_username_prefix];
    assert_eq!(texts.map(Option::unwrap_or_default), ["no", "0644", "-"]);
    let texts = [access.oidc_groups_prefix, access.oidc_groups_claim];
    assert_eq!(texts.map(Option::unwrap_or_default), ["1.10", "no"]);
    assert_eq!(access.oidc_signing_algs, ["RS256", "ES256"]);
    assert_eq!(access.oidc_required_claim, ["a=1,2", "b=--x"]);
    assert!(up.kubeconfig.is_some_and(|path| path.is_absolute() && path.ends_with("my files/k")));
    for empty in ["", "\n", "# api-port: 1\n", "---\n", "\u{feff}", "{}", "---\n...\n"] {
        assert_eq!(Etc::with(empty).up("").api.api_port, 6443, "{empty:?}");
    }
}

#[test]
fn flags_win_over_drop_ins_and_those_over_the_file() {
    let etc = Etc::with(
        "api-port: 1\nkubelet-port: 1\nno-node: true\nstore-endpoints: [a]\nstore-cert: /c\n",
    );
    etc.write("config.yaml.d/20.yml", "api-port: 3\nstore-endpoints+: [b, c]\n");
    etc.write("config.yaml.d/10.yaml", "api-port: 2\nkubelet-port:\n");
    etc.write("config.yaml.d/30.yaml.bak", "api-port: 9\n");
    let up = etc.up("--store-key k");
    assert_eq!((up.api.api_port, up.node.kubelet_port, up.no_node), (3, 10250, true));
    assert_eq!(up.store.remote.store_endpoints, ["a", "b", "c"]);
    let up = etc.up("--store-key k --api-port 4 --no-node=false --store-endpoints d");
    assert_eq!(
        (up.api.api_port, up.no_node, up.store.remote.store_endpoints),
        (4, false, vec!["d".into()])
    );
    assert!(etc.up("--store-key k --store-listen x").store.remote.store_endpoints.is_empty());
}

#[test]
fn every_command_finds_the_same_cluster_and_no_other_takes_its_settings() {
    let etc = Etc::with("data-dir: data\napi-port: 1\n");
    let data = etc.path("data");
    let command = |line| etc.parse(line).expect("it parses").0.command;
    assert!(matches!(command("env"), Sub::Env(env) if env.data.data_dir == data));
    assert!(matches!(command("status"), Sub::Status(status) if status.data_dir == data));
    assert!(
        matches!(command("image list"), Sub::Image(ImageCommand::Image(Image::Ls(ls))) if ls.data.data_dir == data)
    );
    assert!(
        matches!(command("image rm -- a"), Sub::Image(ImageCommand::Image(Image::Rm(rm))) if rm.data.data_dir == data)
    );
    assert_eq!(etc.up("--data-dir ETC/data/").api.api_port, 1);
    assert_eq!(etc.up("--data-dir ETC/other").api.api_port, 6443);
    let note = etc.parse("up --data-dir ETC/other").expect("it parses").1.note;
    assert!(note.is_some_and(|note| note.contains("is for the cluster in")));
    let named = etc.up("--data-dir ETC/other --config ETC/config.yaml");
    assert_eq!((named.api.api_port, named.data.data_dir), (1, etc.path("other")));
    assert!(etc.parse("up --config ETC/absent").expect_err("absent").ends_with("no such file"));
    assert!(Etc::with("[").parse("version").is_ok(), "it has no flag that a file could set");
}

#[test]
fn a_component_takes_the_same_settings_alone_as_in_up() {
    let etc =
        Etc::with("node-monitor-grace-period: 20\ncluster-signing-duration: 2d\ntls-san: a\n");
    let command = |line| etc.parse(line).expect("it parses").0.command;
    let Sub::Controllers(alone) = command("controllers") else { panic!("another command") };
    assert_eq!(alone.controllers.node_monitor_grace_period.expect("it is set").as_secs(), 20);
    assert_eq!(alone.signing.cluster_signing_duration.as_secs(), 172_800);
    assert!(matches!(command("apiserver"), Sub::Apiserver(alone) if alone.api.tls_san == ["a"]));
}

#[test]
fn mistakes_name_their_line_and_no_secret() {
    for (text, says) in [
        ("api-prot: 1", "config.yaml:2: unknown key \"api-prot\": did you mean \"api-port\"?"),
        ("dataDir: /a", "did you mean \"data-dir\"?"),
        ("--no-node: true", "did you mean \"no-node\"?"),
        ("purge: true", "config.yaml:2: unknown key \"purge\": the keys are the flags of"),
        ("agent-token: hunter2", "config.yaml:2: unknown key \"agent-token\": `orchestrator token"),
        ("disable-agent: true", "unknown key \"disable-agent\": use no-node"),
        ("log-level: debug", "config.yaml:2: log-level is already set in line 1"),
        ("api-port: 70000", "config.yaml:2: invalid value for api-port: 70000 is not in"),
        ("oidc-signing-algs: hunter2", "possible values: RS256"),
        ("no-node: hunter2", "config.yaml:2: no-node takes true or false"),
        ("api-port: [1, 2]", "takes one value"),
        ("oidc-required-claim:\n  a: hunter2", "config.yaml:2: oidc-required-claim takes a value"),
        ("kubeconfig: ~/.kube/config", "config.yaml:2: kubeconfig: ~ and variables"),
        ("key=hunter2: a", "config.yaml:2: expected `key: value`"),
        ("node-name: a: hunter2", "config.yaml:2: "),
        ("store-cert: /a", "store-cert is set in "),
        ("store-listen: a\nstore-endpoints: hunter2", "config.yaml:3"),
    ] {
        let error = Etc::with(&format!("log-level: info\n{text}\n")).parse("up").expect_err(text);
        assert!(error.contains(says) && !error.contains("hunter2"), "{error}");
        assert!(!error.contains('\n'), "{error}");
    }
}

#[test]
fn a_later_error_about_a_flag_names_the_line_that_set_it() {
    let (_, sources) = Etc::with("\nnode-name: A\n").parse("up").expect("it parses");
    assert!(sources.annotate("--node-name \"A\": no".into()).ends_with("config.yaml:2)"));
    assert_eq!(sources.annotate("--node-names".into()), "--node-names");
}

/// Starts the cluster with the name `a` as far as its record goes.
fn start_named(etc: &Etc, flags: &str) -> Up {
    let data_dir = etc.path("orchestrator-clusters/a");
    std::fs::create_dir_all(&data_dir).expect("made");
    let line = format!("--data-dir ETC/orchestrator-clusters/a {flags}");
    let (_, sources) = etc.parse(&format!("up {line}")).expect("it parses");
    let up = etc.up(&line);
    sources.given.expect("it is a start").record(&data_dir);
    up
}

#[test]
fn a_cluster_with_a_name_acts_as_if_its_flags_were_typed_again() {
    let etc = Etc::with("kubelet-port: 1\n");
    etc.write("own.yaml", "api-port: 2\nkubelet-port: 2\nno-ingress: true\n");
    let first = "--config ETC/own.yaml --api-port 3 --no-node --no-ingress=false --kubeconfig k \
                 --dns-host a=10.0.0.1 --dns-host *.b=10.0.0.2 --store-listen http://127.0.0.1:1";
    for flags in [first, "", ""] {
        let up = start_named(&etc, flags);
        assert_eq!((up.api.api_port, up.node.kubelet_port), (3, 2), "{flags}");
        assert!(up.no_node && !up.exposure.no_ingress, "{flags}");
        assert_eq!(up.dns.dns_host, ["a=10.0.0.1", "*.b=10.0.0.2"]);
        let kubeconfig = std::path::absolute(up.kubeconfig.expect("it is given"));
        assert_eq!(kubeconfig.ok(), std::path::absolute("k").ok());
    }

    // A typed flag replaces its former value, and that of a flag which it excludes.
    for flags in ["--api-port 4 --no-node=false --store-endpoints http://a:1", ""] {
        let up = start_named(&etc, flags);
        assert_eq!((up.api.api_port, up.no_node), (4, false));
        assert_eq!(up.store.remote.store_endpoints, ["http://a:1"]);
    }

    std::fs::remove_file(etc.path("own.yaml")).expect("it is ours");
    let error = etc.parse("up --data-dir ETC/orchestrator-clusters/a").expect_err("it is gone");
    assert!(error.contains("no such file (config is set in "), "{error}");
}

#[test]
fn what_is_kept_or_for_one_start_is_not_remembered() {
    let etc = Etc::with("");
    start_named(
        &etc,
        "-d --restore-from /b --backup-s3-secret-key s --secrets-encryption --mtu 900",
    );
    let text = std::fs::read_to_string(etc.path("orchestrator-clusters/a/flags.yaml"));
    let text = text.expect("it is written");
    assert_eq!(Vec::from_iter(text.lines().filter(|line| !line.starts_with('#'))), ["mtu: 900"]);
}

#[test]
fn the_record_of_a_start_has_each_source_and_no_secret() {
    let etc = Etc::with("\nmax-pods: 9\netcd-s3-secret-key: hunter2\n");
    let flags = "up --backup-url s3://b/f --join a --token hunter2 \
                 --log-sink https://me:hunter2@a.test --log-sink-header a:hunter2";
    let given = etc.parse(flags).expect("it parses").1.given.expect("it is a start");
    let shown = |flag: &str| {
        let setting = &given.settings[flag];
        format!("{} from {}", setting.text(), setting.source)
    };
    assert_eq!(shown("max-pods"), format!("9 from {}:2", etc.path("config.yaml").display()));
    assert_eq!(shown("backup-url"), "s3://b/f from the command line");
    assert!(shown("backup-s3-secret-key").starts_with("<hidden> from "));
    assert!(!serde_json::to_string(&given).expect("JSON").contains("hunter2"));
}

#[test]
fn a_new_flag_beside_a_running_cluster_gets_the_way_to_set_it() {
    let etc = Etc::with("");
    etc.write("config.yaml.d/1.yaml", "max-pods: 9\n");
    let start =
        |flags: &str| etc.parse(&format!("up {flags}")).expect("valid").1.given.expect("up");
    let service = Given { is_service: true, ..start("--mtu 900") };
    let by_hand = Given { is_service: false, ..service.clone() };
    for (running, flags, says) in [
        (&service, "--backup-url s3://b", "put `backup-url: s3://b` into ETC/config.yaml and run"),
        (&service, "--max-pods 8", "put `max-pods: 8` into ETC/config.yaml.d/1.yaml and run"),
        (&service, "--tls-san a,b", r#"put `tls-san: ["a","b"]` into"#),
        (&service, "--log-sink https://me:hunter2@a.test", "put `log-sink` with its secret value"),
        (&service, "--mtu 800", "of the service's unit"),
        (&by_hand, "--max-pods 8", "this command again, with the cluster's other flags: --mtu 900"),
    ] {
        let remedy = given::how_to_change(running, &start(flags), false).expect(flags);
        assert!(remedy.contains(&says.replace("ETC", &etc.0.path().to_string_lossy())), "{remedy}");
    }
    assert_eq!(given::how_to_change(&service, &start("--mtu 900"), false), None);
}

/// Goal: a flag that is added later is a key without further work.
#[test]
fn every_flag_of_up_is_a_switch_or_takes_one_value_at_a_time() {
    let grammar = Args::command();
    let up = grammar.find_subcommand("up").expect("it has `up`");
    for arg in up.get_arguments().filter(|arg| !arg.is_last_set()) {
        let takes_value = matches!(arg.get_action(), ArgAction::Set | ArgAction::Append);
        assert!(arg.get_long().is_some() && (takes_value || is_switch(arg)), "{arg:?}");
    }
}

#[test]
fn a_start_warns_of_a_secret_that_every_user_can_read() {
    use std::os::unix::fs::PermissionsExt as _;
    let with_password = "log-sink: https://me:hunter2@logs.test";
    for (text, folder, file, count) in [
        (with_password, 0o755, 0o644, 1),
        (with_password, 0o755, 0o640, 0),
        (with_password, 0o700, 0o644, 0),
        ("join: https://a.test:6443\ntoken: hunter2", 0o755, 0o644, 1),
        ("join: https://a.test:6443\ntoken-file: token", 0o755, 0o644, 0),
    ] {
        // Not in TMPDIR, which may be private.
        let etc = Etc(tempfile::tempdir_in("/tmp").expect("a directory"));
        etc.write("config.yaml", text);
        for (name, mode) in [("", folder), ("config.yaml", file)] {
            std::fs::set_permissions(etc.path(name), std::fs::Permissions::from_mode(mode))
                .expect("ours");
        }
        let warnings = etc.parse("up").expect(text).1.warnings;
        assert_eq!(warnings.len(), count, "{text} {folder:o} {file:o}");
        assert!(
            warnings
                .iter()
                .all(|warning| warning.contains("chmod") && !warning.contains("hunter2"))
        );
    }
}
