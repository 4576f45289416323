//! The layout of `--help` and `up --help`. Commands and flags are declared by the crate that has
//! them; here they are arranged by what a reader looks for.

use clap::{Command, CommandFactory as _};

/// Each heading of `--help`, and its commands in their order. The last takes all that are left.
const COMMANDS: [(&str, &str); 8] = [
    ("Run a cluster", "up down status clusters check service env enter image envtest"),
    ("See what runs", "get describe why logs top history api-resources cluster-info dashboard"),
    ("Deploy from files", "apply diff replace delete compile"),
    ("Make and change objects", "create run expose autoscale edit patch label annotate set"),
    ("Operate workloads", "scale rollout rewind wait exec debug cp port-forward"),
    (
        "Machines, clusters and access",
        "token node drain cordon uncordon taint volume machine simulate federation config auth",
    ),
    ("Maintenance", "snapshot cluster-reset defrag certificate secrets-encrypt"),
    ("Single components, and more", ""),
];

pub(super) const AFTER_UP: &str = "\
No flag is needed: `sudo orchestrator up` starts a cluster and makes it kubectl's current context.
  sudo orchestrator up --tls-san k8s.example.com    reach it from other machines by that name
  sudo orchestrator up --join URL --token TOKEN     join a cluster; see `orchestrator token create`
  sudo orchestrator up --masters 3 --nodes 5        a cluster of several machines on this one
  orchestrator up --no-node --data-dir ./cluster    the API alone, without root and without pods
  orchestrator up -d --name dev                     a further cluster, in the background
  orchestrator up --rm -- make test                 a new cluster for one command
Every flag but --name, -d and --rm can be a key of /etc/orchestrator/config.yaml, such as `api-port: 6444`.";

/// Each heading, and its flags in their order. Flags that are not named here come first.
const SECTIONS: [(&str, &str); 21] = [
    ("Clusters that come and go", "name detach rm"),
    ("Joining a cluster", "join token token-file cluster-signing-duration"),
    ("Several machines on this one", "masters nodes"),
    ("Hub of a federation", "member-grace-period"),
    ("API server", "api-* tls-san enable-priority-and-fairness"),
    ("Hardening", "profile pod-security-* deny-service-external-ips"),
    (
        "Node",
        "no-node node-* kubelet-port max-pods pod-max-pids cpu-cfs-quota allowed-unsafe-sysctls \
         seccomp-default container-runtime-endpoint cdi-spec-dirs disable-cdi-resources shutdown-*",
    ),
    (
        "Network and DNS",
        "cluster-cidr service-cidr pod-network vxlan-port wireguard-port mtu no-firewall-rules \
         no-network cni-* publish-address cluster-domain resolv-conf dns-*",
    ),
    (
        "Ingress and load balancers",
        "no-ingress ingress-* no-gateway-definitions no-cloud-controller acme-*",
    ),
    (
        "Images",
        "private-registry disable-default-registry-endpoint image-gc-* image-credential-* image-pull-*",
    ),
    ("Volumes", "no-volume-snapshot-definitions"),
    ("Manifests", "manifests-dir pod-manifest-path"),
    ("Reserved resources and eviction", "system-reserved kube-reserved eviction-*"),
    ("Metrics", "expose-metrics"),
    ("Logs of containers", "container-log-* log-retention log-retention-size log-sink log-sink-*"),
    ("Store", "store-* compaction-interval history-retention secrets-encryption"),
    ("Backups, and restoring from them", "backup-* continuous-backup* volume-backup* restore-*"),
    ("Snapshots", "etcd-disable-snapshots etcd-snapshot-*"),
    ("Backups in S3", "etcd-s3 etcd-s3-*"),
    ("Sign-in by OpenID Connect", "oidc-*"),
    ("Audit log", "audit-*"),
];

/// The grammar, with a help that lists its commands under the headings of [`COMMANDS`].
pub(super) fn overview() -> Command {
    let grammar = super::grammar::Args::command();
    let style = grammar.get_styles().get_header();
    let mut left = Vec::from_iter(grammar.get_subcommands().filter(|it| !it.is_hide_set()));
    let mut sections = String::new();
    for (heading, names) in COMMANDS {
        let mut section = Command::new("").help_template("{subcommands}");
        for name in names.split(' ') {
            for command in left.extract_if(.., |it| name.is_empty() || it.get_name() == name) {
                let about = command.get_about().cloned().unwrap_or_default();
                section =
                    section.subcommand(Command::new(command.get_name().to_owned()).about(about));
            }
        }
        let lines = section.disable_help_subcommand(true).render_help();
        sections += &format!("{style}{heading}:{style:#}\n{}\n", lines.ansi());
    }
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{sections}{style}Options:{style:#}\n\
         {{options}}{{after-help}}"
    );
    grammar.help_template(template)
}

/// Whether `name` is `pattern`, or begins as one that ends in `*`.
pub(super) fn is_match(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(name == pattern, |prefix| name.starts_with(prefix))
}

/// A method, so that the grammar can name it in `#[command(..)]`.
pub(super) trait WithSections {
    /// Puts the flags under their headings.
    fn with_sections(self) -> Self;
}

impl WithSections for Command {
    fn with_sections(self) -> Self {
        // Deferred, so that other commands do not spend milliseconds on it.
        self.defer(arrange_flags)
    }
}

fn arrange_flags(mut command: Command) -> Command {
    let mut position = 0;
    for (heading, patterns) in SECTIONS {
        for id in Vec::from_iter(patterns.split(' ').flat_map(|pattern| ids(&command, pattern))) {
            position += 1;
            // This also moves the flag to the end; headings appear in the order of their flags.
            command = command.mut_arg(id, |arg| arg.help_heading(heading).display_order(position));
        }
    }
    command
}

fn ids(command: &Command, pattern: &str) -> Vec<clap::Id> {
    let flags = command.get_arguments();
    let flags = flags.filter(|arg| arg.get_long().is_some_and(|name| is_match(pattern, name)));
    flags.map(|arg| arg.get_id().clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::grammar::Args;

    #[test]
    fn the_overview_has_each_command_once_with_its_summary() {
        let (grammar, help) = (Args::command(), overview().render_help().to_string());
        for name in COMMANDS.iter().flat_map(|(_, names)| names.split_whitespace()) {
            assert!(grammar.find_subcommand(name).is_some(), "there is no command {name}");
        }
        for command in grammar.get_subcommands().filter(|command| !command.is_hide_set()) {
            let name = command.get_name();
            assert_eq!(help.matches(&format!("\n  {name}  ")).count(), 1, "{name}: {help}");
            assert!(command.get_about().is_some(), "{name}");
        }
        assert!(help.contains("Getting started:") && !help.contains("shim"), "{help}");
    }

    #[test]
    fn the_help_of_up_has_its_sections_in_order_and_few_flags_outside_them() {
        let mut grammar = Args::command();
        grammar.build();
        let up = grammar.find_subcommand_mut("up").expect("it has `up`");
        for pattern in SECTIONS.iter().flat_map(|(_, patterns)| patterns.split(' ')) {
            assert!(!ids(up, pattern).is_empty(), "no flag is {pattern}");
        }
        let outside = up.get_arguments().filter(|arg| arg.get_help_heading().is_none());
        let outside = Vec::from_iter(outside.filter_map(clap::Arg::get_long));
        assert!(outside.len() < 10, "{outside:?}");
        let help = up.render_help().to_string();
        let places = SECTIONS.map(|(heading, _)| help.find(&format!("\n{heading}:\n")));
        assert!(places[0].is_some() && places.is_sorted(), "{help}");
    }
}
