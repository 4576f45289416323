//! The command line and the dashboard beside other users, of the cluster and of the machine.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use serde_json::json;
use tests::cluster::Cluster;
use tests::process::{Process, eventually};
use tests::tools;
use tests::world::{run, text};

#[test]
fn others_take_neither_the_login_nor_the_terminal() {
    if tests::root("other_users::others_take_neither_the_login_nor_the_terminal") {
        let cluster = Cluster::up_with("other-users", &["--no-node"]);
        the_code_in_the_process_list_is_for_our_user(&cluster);
        controls_stay_text(&cluster);
    }
}

fn ours(cluster: &Cluster, args: &str) -> Command {
    let mut command = cluster.world.command(tools::ours("orchestrator"));
    command
        .env("KUBECONFIG", cluster.kubeconfig())
        .env("HOME", cluster.dir())
        .args(args.split(' '));
    command
}

fn the_code_in_the_process_list_is_for_our_user(cluster: &Cluster) {
    let (browser, root, caller, other) = (cluster.dir().join("browser"), "0", "4001", "4002");
    fs::write(&browser, "#!/bin/sh\necho \"$1\" >\"$0.$SUDO_USER\"\n").expect("the folder is ours");
    fs::set_permissions(&browser, Permissions::from_mode(0o755)).expect("the file is ours");
    let logs_in = |user: &str, text: &str| {
        let url = text.split_whitespace().find_map(|word| word.split_once("#code="));
        let (address, code) = url.expect("an address with a code");
        let mut curl = cluster.world.command("setpriv");
        curl.args(["--reuid", user, "curl", "-qsS", "--noproxy", "*", "-d"]);
        run(curl.arg(json!({"code": code}).to_string()).arg(format!("{address}-/login")))
            .contains("\"key\"")
    };
    for user in [root, caller] {
        let mut command = ours(cluster, "dashboard --listen 127.0.0.1:0");
        command.env("BROWSER", &browser).env("SUDO_UID", caller).env("SUDO_USER", user);
        let dashboard = Process::start(&mut command, &cluster.dir().join(format!("{user}.log")));
        let argument = eventually("the browser is started", || {
            fs::read_to_string(browser.with_extension(user)).ok().filter(|it| it.ends_with('\n'))
        });
        assert!(!logs_in(other, &argument));
        assert!(logs_in(user, &argument), "the attempt has not used up the code");
        assert!(logs_in(other, &dashboard.output()), "a tunnel may bring the printed one");
    }
}

fn controls_stay_text(cluster: &Cluster) {
    const CONTROLS: [char; 4] = ['\x1b', '\x07', '\x08', '\u{9b}'];
    let name = format!("mark{}", String::from_iter(CONTROLS));
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": name}});
    fs::write(cluster.dir().join("role.json"), role.to_string()).expect("the folder is ours");
    let names = "get roles -o jsonpath={.items[*].metadata.name}";
    for args in [
        "diff -f role.json",
        "apply -f role.json",
        "get roles",
        "get roles -o name",
        "get roles -o json",
        "get --raw /apis/rbac.authorization.k8s.io/v1/namespaces/default/roles",
        names,
        "describe roles",
        &format!("history role/{name}-absent"),
        &format!("why {name}"),
    ] {
        // `script` gives it a terminal.
        let mut script = cluster.world.command("script");
        script.args(["--quiet", "--command", "set -f; \"$PROGRAM\" $ARGS", "/dev/null"]);
        script
            .env("SHELL", "/bin/sh")
            .env("PROGRAM", tools::ours("orchestrator"))
            .env("ARGS", args);
        let shown = run(script.env("KUBECONFIG", cluster.kubeconfig()).current_dir(cluster.dir()));
        assert!(shown.contains("mark") && !shown.contains(CONTROLS), "{args}: {shown:?}");
    }
    assert_eq!(run(&mut ours(cluster, names)), name, "a script gets the value itself");
}

#[test]
fn private_settings_stop_only_commands_that_change_something() {
    if !tests::root("other_users::private_settings_stop_only_commands_that_change_something") {
        return;
    }
    // The program is opened by root, since the user may not reach its folder.
    let script = "mount -t tmpfs none /var/lib && mount -t tmpfs none /etc \
        && install -Dm600 /dev/null /etc/orchestrator/config.yaml \
        && exec setpriv --reuid 4002 /proc/self/fd/3 $1 3<\"$0\"";
    for (command, code, says) in [("status", 3, "so the defaults apply"), ("down", 2, "run: sudo")]
    {
        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "--net", "sh", "-c", script]).arg(tools::ours("orchestrator"));
        unshare.env_remove("ORCHESTRATOR_CONFIG").env_remove("ORCHESTRATOR_DATA_DIR");
        // `down` must not find a cluster in the tester's home.
        unshare.env("HOME", "/var/lib/home").env_remove("XDG_DATA_HOME");
        let output = unshare.arg(command).output().expect("it starts");
        assert!(output.status.code() == Some(code) && text(&output).contains(says), "{output:?}");
    }
}
