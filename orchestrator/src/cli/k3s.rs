//! Hints for those who type a command, flag or configuration key of k3s.
//!
//! They replace clap's tips, which go by spelling: `server` is not a misspelt `scheduler`.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::{Command, CommandFactory as _};

use flags::lifetime::is_among;

use super::grammar::Args;
use super::kubernetes;
use super::settings::flag;

/// Names separated by blanks, and their hint. A name that ends in `*` is a prefix. The first
/// matching row counts.
pub(super) type Table = [(&'static str, &'static str)];

const COMMANDS: &Table = &[
    ("server start", "use `orchestrator up`"),
    ("stop killall uninstall reset", "use `orchestrator down`; with --purge it deletes the data"),
    ("agent", "use `orchestrator up` with --join and --token"),
    ("kubectl", "leave that word out, as in `orchestrator get`; --help lists the commands"),
    (
        "crictl ctr",
        "there is no containerd; use `orchestrator image` for images, `orchestrator get` for pods",
    ),
    ("etcd-snapshot", "use `orchestrator snapshot`"),
    ("check-config", "use `orchestrator check`"),
];

const FLAGS: &Table = &[
    ("d", "use --data-dir"),
    ("c", "use --config"),
    ("i flannel-iface", "use --node-ip"),
    (
        "advertise-address",
        "use --node-ip for an address of this machine, --node-external-ip for one that a NAT \
         leads to it",
    ),
    ("node-external-dns node-internal-dns", "use --tls-san to reach the API server by that name"),
    ("flannel-external-ip", "leave it out: --pod-network wireguard tries the external addresses"),
    ("tls-san-security", "certificates have only a master's own names and those of --tls-san"),
    ("bind-address apiserver-bind-address", "use --api-address"),
    ("https-listen-port advertise-port apiserver-port supervisor-port", "use --api-port"),
    ("o write-kubeconfig", "use --kubeconfig"),
    (
        "write-kubeconfig-mode write-kubeconfig-group",
        "under sudo the kubeconfig belongs to the caller; --kubeconfig names another file",
    ),
    ("debug v vmodule", "use --log-level"),
    ("l log alsologtostderr", "the log is orchestrator.log in the folder of --data-dir"),
    ("datastore-endpoint", "use --store-endpoints for an etcd; SQL databases are not supported"),
    ("datastore-cafile", "use --store-cacert"),
    ("datastore-certfile", "use --store-cert"),
    ("datastore-keyfile", "use --store-key"),
    ("disable-etcd", "use --store-endpoints"),
    ("cluster-init", "leave it out: the embedded store is the default, and speaks etcd's API"),
    ("cluster-reset", "use `orchestrator cluster-reset`"),
    ("cluster-reset-restore-path", "use `orchestrator snapshot restore`"),
    ("etcd-expose-metrics", "use --expose-metrics"),
    ("etcd-snapshot-compress", "leave it out: snapshots are always compressed"),
    (
        "etcd-snapshot-reconcile-interval",
        "leave it out: `orchestrator snapshot ls` always reads the current list",
    ),
    ("etcd-s3-config-secret", "use --backup-s3-credentials-file"),
    ("etcd-s3-proxy", "set the variable HTTPS_PROXY"),
    ("secrets-encryption-provider", "use --secrets-encryption, which has one cipher"),
    ("s server", "use --join"),
    ("t", "use --token"),
    ("agent-token*", "`orchestrator token create` makes tokens that admit nodes only"),
    ("lb-server-port", "leave it out: a node finds the masters itself"),
    ("vpn-auth*", "set the VPN up first, and give its address as --node-ip"),
    ("embedded-registry", "nodes always share the layers that they have pulled"),
    ("with-node-id", "use --node-name"),
    ("disable-agent", "use --no-node"),
    ("disable-cloud-controller", "use --disable cloud-controller"),
    ("servicelb-namespace", "leave it out: load balancers need no pods"),
    ("disable-kube-proxy", "use --disable kube-proxy"),
    ("disable-helm-controller helm-*", "there is no Helm controller; see --manifests-dir"),
    (
        "disable-apiserver disable-scheduler disable-controller-manager",
        "it cannot be left out, but each component also runs alone, as `orchestrator apiserver` does",
    ),
    ("disable-network-policy", "use --disable network-policy"),
    ("flannel-ipv6-masq", "leave it out: the IPv6 addresses of pods are always masqueraded"),
    (
        "flannel-* no-flannel",
        "see --pod-network vxlan|direct|wireguard, or --disable network for a CNI plugin",
    ),
    (
        "egress-selector-mode",
        "leave it out: masters reach pods directly, or else through their node",
    ),
    ("cluster-dns", "the DNS server has the tenth address of --service-cidr"),
    ("service-node-port-range", "the range is always 30000-32767"),
    ("default-local-storage-path", "volumes are in the folder of --data-dir"),
    ("system-default-registry airgap-extra-registry", "there are no system images to pull"),
    (
        "docker image-service-endpoint default-runtime snapshotter \
         pause-image nonroot-devices prefer-bundled-bin",
        "leave it out: the container runtime is built in, or see --container-runtime-endpoint",
    ),
    ("rootless", "leave it out: `orchestrator up` runs pods for an ordinary user too"),
    ("selinux", "containers get no SELinux labels"),
    ("protect-kernel-defaults", "`orchestrator check` reports the kernel's settings"),
    ("enable-pprof supervisor-metrics", "leave it out: there is no supervisor"),
];

fn look_up(table: &Table, name: &str) -> Option<&'static str> {
    table.iter().find(|(names, _)| is_among(name, names)).map(|(_, hint)| *hint)
}

/// The message for an unknown word of the command line, if k3s knows that word.
pub(super) fn explain(error: &clap::Error, words: &[OsString]) -> Option<String> {
    let words = Vec::from_iter(words.iter().filter_map(|word| word.to_str()));
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let name = error.get(ContextKind::InvalidSubcommand)?.to_string();
            let hint = look_up(COMMANDS, &name).filter(|_| words.get(1) == Some(&&*name))?;
            Some(format!("unknown command {name:?}: {hint}"))
        }
        ErrorKind::UnknownArgument => {
            let typed = error.get(ContextKind::InvalidArg)?.to_string();
            let follows_d = words.windows(2).any(|pair| pair[0] == "-d" && pair[1] == typed);
            if follows_d && !typed.starts_with('-') {
                return Some(
                    "-d means --detach, and takes no directory: use --data-dir".to_owned(),
                );
            }
            if words.contains(&"up") && words.contains(&"--rm") && !typed.starts_with('-') {
                return Some(format!("put -- before the command: --rm -- {typed}"));
            }
            let name = typed.strip_prefix('-')?.trim_start_matches('-');
            let separate = words.windows(2).filter(|pair| pair[0] == typed).map(|pair| pair[1]);
            let attached =
                words.iter().filter_map(|word| word.strip_prefix(&typed)?.strip_prefix('='));
            let values = Vec::from_iter(separate.chain(attached).map(str::to_owned));
            let hint = if name.len() == 1 {
                letter_hint(&words, name)?.to_owned()
            } else {
                flag_hint(Args::command().find_subcommand("up")?, name, &values)?
            };
            Some(format!("unknown flag {typed}: {hint}"))
        }
        _ => None,
    }
}

/// The hint for a flag of one letter, if it suits the typed command. Other programs use the same
/// letters: `-o` is also kubectl's output.
fn letter_hint(words: &[&str], letter: &str) -> Option<&'static str> {
    let mut grammar = Args::command();
    grammar.build();
    let command =
        words.iter().fold(&grammar, |above, word| above.find_subcommand(*word).unwrap_or(above));
    let is_up = command.get_name() == "up";

    let hint = look_up(FLAGS, letter)?;
    let named_flag = hint.strip_prefix("use --").and_then(|long| flag(command, long));
    (is_up || (named_flag.is_some() && letter != "o")).then_some(hint)
}

/// The hint for a flag of k3s or Kubernetes that was given these values.
pub(super) fn flag_hint(up: &Command, name: &str, values: &[String]) -> Option<String> {
    let mut hints = Vec::new();
    if name == "etcd-arg" || (name.starts_with("kube") && name.ends_with("-arg")) {
        // Where we have a component's flag, it has upstream's name.
        let inner =
            values.iter().filter_map(|value| value.trim_start_matches('-').split('=').next());
        hints.extend(inner.filter_map(|name| match flag(up, name) {
            Some(_) => Some(format!("use --{name}")),
            None => look_up(kubernetes::FLAGS, name).map(str::to_owned),
        }));
        if hints.is_empty() || hints.len() < values.len() {
            hints.push("the components take only the flags of `orchestrator up`".to_owned());
        }
    } else {
        hints.push(look_up(FLAGS, name).or_else(|| look_up(kubernetes::FLAGS, name))?.to_owned());
    }
    Some(hints.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_and_command_that_a_hint_names_exists() {
        let mut grammar = Args::command();
        grammar.build();
        let mut absent = Vec::new();
        for (_, hint) in COMMANDS.iter().chain(FLAGS).chain(kubernetes::FLAGS) {
            let mut command = grammar.find_subcommand("up");
            for quoted in hint.split('`').filter_map(|part| part.strip_prefix("orchestrator ")) {
                command = quoted.split(' ').try_fold(&grammar, Command::find_subcommand);
                absent.extend(command.is_none().then_some(quoted));
            }
            let words = hint.split([' ', ',', ';']).filter_map(|word| word.strip_prefix("--"));
            absent.extend(words.filter(|name| command.and_then(|of| flag(of, name)).is_none()));
        }
        assert_eq!(absent, [""; 0]);
    }

    #[test]
    fn no_hint_is_for_a_word_that_works() {
        let grammar = Args::command();
        let up = grammar.find_subcommand("up").expect("it has `up`");
        for name in up.get_arguments().filter_map(|arg| arg.get_long()) {
            assert_eq!(flag_hint(up, name, &[]), None, "--{name}");
        }
        for name in grammar.get_subcommands().map(Command::get_name) {
            assert_eq!(look_up(COMMANDS, name), None, "{name}");
        }
    }
}
