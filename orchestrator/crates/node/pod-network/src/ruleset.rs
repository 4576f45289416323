//! A firewall's tables, as far as they matter to pods, and the rules that they lack. No sockets.
//!
//! An accept in one table does not undo a drop in another, so pods' packets must be accepted in
//! every chain that refuses by default. The accept rules go right before that default:
//!
//! ```text
//! chain forward { policy drop
//!   jump DOCKER-USER                    the administrator's rules still come first
//!   ip daddr 192.168.0.0/16 drop
//!   iifname orch-… accept               ours
//!   oifname orch-… accept               ours
//!   limit rate 3/minute log             the default: last rules that log or refuse without
//!   meta l4proto tcp reject }           naming an address or a link, and the policy
//! ```

use linux::nftables::Side;

/// The kernel's limit for nested jumps.
const JUMPS_MAX: u32 = 16;
/// The comment that tells our accept rules from the administrator's.
pub(crate) const COMMENT: &str = "orchestrator";
/// The bit of a packet's mark that says: the cluster needs this packet. It is outside the bits of
/// kube-proxy, Calico, Tailscale and the CNI plugin `portmap`.
pub(crate) const MARK: u32 = 0x1000;
/// The same for `iptables -m mark --mark`.
pub(crate) const MARK_AND_MASK: &str = "0x1000/0x1000";

/// A table of nf_tables, or the table `filter` of iptables-legacy.
#[derive(Debug, Clone, Default)]
pub(crate) struct Table {
    /// The protocol family, by the kernel's number.
    pub(crate) family: u8,
    pub(crate) name: String,
    /// Only the process that made it may change it.
    pub(crate) owned: bool,
    pub(crate) chains: Vec<Chain>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Chain {
    pub(crate) name: String,
    /// Set for a base chain that filters pods' packets.
    pub(crate) hook: Option<Hook>,
    /// The chain's policy is `drop`.
    pub(crate) drops: bool,
    pub(crate) rules: Vec<Rule>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hook {
    /// From pods to the node: the DNS server, the API, the kubelet.
    Input,
    Forward,
    /// From the node to pods: probes, Ingresses, webhooks.
    Output,
}

/// Packets that the firewall must let through.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Traffic<'a> {
    /// The packets of the pods on this bridge.
    Bridge(&'a str),
    /// The packets with our [`MARK`].
    Marked,
}

/// What an accept rule matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition<'a> {
    Link(Side, &'a str),
    Mark,
}

impl<'a> Traffic<'a> {
    /// The rules that a chain at this hook needs.
    pub(crate) fn conditions(self, hook: Hook) -> Vec<Condition<'a>> {
        let Self::Bridge(bridge) = self else { return vec![Condition::Mark] };
        let sides: &[Side] = match hook {
            Hook::Input => &[Side::In],
            Hook::Forward => &[Side::In, Side::Out],
            Hook::Output => &[Side::Out],
        };
        sides.iter().map(|side| Condition::Link(*side, bridge)).collect()
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Rule {
    /// Its handle in nf_tables, its number in iptables-legacy.
    pub(crate) handle: u64,
    /// The link names that it matches.
    pub(crate) links: Vec<(Side, String)>,
    /// What else it matches.
    pub(crate) scope: Scope,
    pub(crate) verdict: Verdict,
    /// The rule has our [`COMMENT`].
    pub(crate) is_ours: bool,
    /// The rule matches our [`MARK`].
    pub(crate) is_for_mark: bool,
}

/// The packets that a rule matches, from wide to narrow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    #[default]
    All,
    /// By protocol, state or rate, say.
    Kind,
    Addresses,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// None: the rule counts or logs.
    #[default]
    Continue,
    Accept,
    /// `drop` or `reject`.
    Refuse,
    Jump(String),
    Return,
    Other,
}

/// An accept rule that a chain lacks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Missing<'a> {
    pub(crate) chain: &'a str,
    pub(crate) hook: Hook,
    pub(crate) condition: Condition<'a>,
    /// The handle of the rule that it must precede; none at the chain's end.
    pub(crate) before: Option<u64>,
}

impl Rule {
    /// Whether the rule accepts all packets that meet the condition.
    pub(crate) fn accepts(&self, condition: Condition<'_>) -> bool {
        let matches = match (condition, &self.links[..]) {
            (Condition::Link(side, link), [(own_side, name)]) => {
                side == *own_side && link == name && self.scope == Scope::All
            }
            (Condition::Mark, []) => self.is_for_mark,
            _ => false,
        };
        matches && self.verdict == Verdict::Accept
    }
}

impl Table {
    /// The rules that must be added for `traffic` to pass.
    pub(crate) fn missing<'a>(&'a self, traffic: Traffic<'a>) -> Vec<Missing<'a>> {
        let mut missing = Vec::new();
        for chain in &self.chains {
            let Some(hook) = chain.hook else { continue };
            let (end, refuses) =
                self.last_word(chain, 0).unwrap_or((chain.rules.len(), chain.drops));
            if !refuses {
                continue;
            }
            let reached = &chain.rules[..end];
            let default = reached.iter().rev().take_while(|rule| self.is_default(rule, 0)).count();
            let before = chain.rules.get(end - default).map(|rule| rule.handle);
            let mut closed = traffic.conditions(hook);
            closed.retain(|condition| !reached.iter().any(|rule| rule.accepts(*condition)));
            let rule = |condition| Missing { chain: &chain.name, hook, condition, before };
            missing.extend(closed.into_iter().map(rule));
        }
        missing
    }

    /// Our accept rules for `traffic` in the base chains: each one's chain, condition and handle.
    pub(crate) fn added<'a>(&'a self, traffic: Traffic<'a>) -> Vec<(&'a str, Condition<'a>, u64)> {
        let mut added = Vec::new();
        for chain in &self.chains {
            for condition in chain.hook.into_iter().flat_map(|hook| traffic.conditions(hook)) {
                let ours =
                    chain.rules.iter().filter(|rule| rule.is_ours && rule.accepts(condition));
                added.extend(ours.map(|rule| (chain.name.as_str(), condition, rule.handle)));
            }
        }
        added
    }

    /// Whether any rule names the link.
    pub(crate) fn names(&self, link: &str) -> bool {
        let rules = self.chains.iter().flat_map(|chain| &chain.rules);
        rules.flat_map(|rule| &rule.links).any(|(_, name)| name == link)
    }

    pub(crate) fn chain(&self, name: &str) -> Option<&Chain> {
        self.chains.iter().find(|chain| chain.name == name)
    }

    /// The first rule that decides for every packet: its position, and whether it refuses.
    fn last_word(&self, chain: &Chain, depth: u32) -> Option<(usize, bool)> {
        let refuses = |rule: &Rule| match &rule.verdict {
            _ if rule.scope != Scope::All || !rule.links.is_empty() => None,
            Verdict::Accept => Some(false),
            Verdict::Refuse => Some(true),
            Verdict::Jump(to) if depth < JUMPS_MAX => {
                self.last_word(self.chain(to)?, depth + 1).map(|(_, refuses)| refuses)
            }
            Verdict::Jump(_) | Verdict::Return | Verdict::Continue | Verdict::Other => None,
        };
        // After a `return`, the calling chain decides for some packets.
        let rules =
            chain.rules.iter().take_while(|rule| depth == 0 || rule.verdict != Verdict::Return);
        rules.enumerate().find_map(|(nth, rule)| Some((nth, refuses(rule)?)))
    }

    /// Whether the rule only logs or refuses, and is not aimed at an address or a link.
    fn is_default(&self, rule: &Rule, depth: u32) -> bool {
        match &rule.verdict {
            _ if rule.scope == Scope::Addresses || !rule.links.is_empty() => false,
            Verdict::Continue | Verdict::Refuse => true,
            Verdict::Jump(to) if depth < JUMPS_MAX => self.chain(to).is_some_and(|chain| {
                chain.rules.iter().all(|rule| self.is_default(rule, depth + 1))
            }),
            Verdict::Jump(_) | Verdict::Return | Verdict::Accept | Verdict::Other => false,
        }
    }

    /// Reads the output of `iptables -S`.
    pub(crate) fn from_iptables(text: &str) -> Self {
        let mut chains: Vec<Chain> = Vec::new();
        for line in text.lines() {
            let words: Vec<&str> = line.split_whitespace().collect();
            match words[..] {
                ["-P" | "-N", name, ..] => {
                    let hook = match name {
                        "INPUT" => Some(Hook::Input),
                        "FORWARD" => Some(Hook::Forward),
                        "OUTPUT" => Some(Hook::Output),
                        _ => None,
                    };
                    let drops = words.get(2) == Some(&"DROP");
                    chains.push(Chain { name: name.to_owned(), hook, drops, rules: Vec::new() });
                }
                ["-A", name, ..] => {
                    if let Some(chain) = chains.iter_mut().find(|chain| chain.name == name) {
                        let handle = chain.rules.last().map_or(1, |last| last.handle + 1);
                        chain.rules.push(Rule { handle, ..iptables_rule(line) });
                    }
                }
                _ => {}
            }
        }
        Self { name: "filter".to_owned(), chains, ..Self::default() }
    }
}

fn iptables_rule(line: &str) -> Rule {
    // Quoted text, as of a comment, counts as one word.
    let unquoted = line.replace("\\\"", "").split('"').step_by(2).collect::<Vec<_>>().join("text");
    let mut words = unquoted.split_whitespace().skip(2);
    let mut rule = Rule::default();
    while let Some(word) = words.next() {
        match word {
            "-i" | "-o" => {
                let side = if word == "-i" { Side::In } else { Side::Out };
                rule.links.extend(words.next().map(|name| (side, name.to_owned())));
            }
            "-s" | "-d" | "--match-set" | "--src-range" | "--dst-range" => {
                rule.scope = Scope::Addresses;
            }
            // A match module shows in its options.
            "-m" => drop(words.next()),
            "--comment" => rule.is_ours = words.next() == Some(COMMENT),
            "--mark" => {
                rule.is_for_mark = words.next() == Some(MARK_AND_MASK);
                rule.scope = rule.scope.max(Scope::Kind);
            }
            "-j" | "-g" => {
                rule.verdict = match words.next().unwrap_or_default() {
                    "ACCEPT" => Verdict::Accept,
                    "DROP" | "REJECT" => Verdict::Refuse,
                    "LOG" | "NFLOG" => Verdict::Continue,
                    "RETURN" => Verdict::Return,
                    chain => Verdict::Jump(chain.to_owned()),
                };
                break;
            }
            _ => rule.scope = rule.scope.max(Scope::Kind),
        }
    }
    rule
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The missing rules as `CHAIN side before`.
    fn missing(rules: &str) -> String {
        let table = Table::from_iptables(&rules.replace("; ", "\n"));
        let line = |one: &Missing<'_>| match one.condition {
            Condition::Link(side, _) => format!("{} {side:?} {:?}", one.chain, one.before),
            Condition::Mark => panic!("no rule for a bridge"),
        };
        table.missing(Traffic::Bridge("br")).iter().map(line).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn accept_rules_go_right_before_a_chains_default() {
        for (rules, expected) in [
            ("-P INPUT ACCEPT; -P FORWARD ACCEPT; -A INPUT -s 192.0.2.1/32 -j DROP", ""),
            ("-P FORWARD DROP", "FORWARD In None, FORWARD Out None"),
            ("-P OUTPUT DROP; -A OUTPUT -o lo -j ACCEPT", "OUTPUT Out None"),
            ("-P INPUT DROP; -A INPUT -j ACCEPT", ""),
            ("-P FORWARD DROP; -A FORWARD -i br -j ACCEPT", "FORWARD Out None"),
            ("-P INPUT DROP; -A INPUT ! -i br -j ACCEPT", "INPUT In None"),
            ("-P INPUT DROP; -A INPUT -i br -p udp -j ACCEPT", "INPUT In None"),
            ("-P INPUT DROP; -A INPUT -d 192.0.2.1/32 -j DROP", "INPUT In None"),
            ("-P INPUT ACCEPT; -A INPUT -j REJECT; -A INPUT -i br -j ACCEPT", "INPUT In Some(1)"),
            (
                "-P INPUT ACCEPT; -A INPUT -i lo -j ACCEPT; -A INPUT -p tcp -j REJECT; \
                 -A INPUT -m comment --comment \"not -j \\\"ACCEPT\" -j REJECT --reject-with x",
                "INPUT In Some(2)",
            ),
            (
                "-P INPUT DROP; -N local; -A INPUT -j local; -A local -p tcp -j RETURN; -A local -j DROP",
                "INPUT In None",
            ),
            // The layout of ufw with `default reject`.
            (
                "-P INPUT DROP; -N user; -N logging; -N reject; -A INPUT -j user; \
                 -A INPUT -j logging; -A INPUT -j reject; -A user -p tcp --dport 22 -j ACCEPT; \
                 -A logging -m limit --limit 3/min -j LOG; -A reject -j REJECT",
                "INPUT In Some(2)",
            ),
        ] {
            assert_eq!(missing(rules), expected, "{rules}");
        }
    }

    #[test]
    fn only_our_accept_rules_for_the_bridge_count_as_added() {
        let rules = "-P FORWARD DROP\n-N own\n-A FORWARD -i other OURS\n-A FORWARD -o br OURS\n\
                     -A FORWARD -i br -j ACCEPT\n-A FORWARD -i br -o eth0 OURS\n-A own -i br OURS";
        let ours = "-m comment --comment orchestrator -j ACCEPT";
        let table = Table::from_iptables(&rules.replace("OURS", ours));
        let added = table.added(Traffic::Bridge("br"));
        assert_eq!(added, [("FORWARD", Condition::Link(Side::Out, "br"), 2)]);
        assert!(table.names("eth0") && !table.names("eth1"));
    }

    #[test]
    fn each_chain_that_refuses_needs_one_rule_for_the_mark() {
        let table = Table::from_iptables(
            "-P INPUT DROP\n-P FORWARD DROP\n-P OUTPUT ACCEPT\n\
             -A INPUT -m mark --mark 0x1000/0x1000 -m comment --comment orchestrator -j ACCEPT\n\
             -A FORWARD -m mark --mark 0x4000/0x4000 -j ACCEPT",
        );
        let missing = table.missing(Traffic::Marked);
        assert_eq!(Vec::from_iter(missing.iter().map(|rule| rule.chain)), ["FORWARD"]);
        assert_eq!(table.added(Traffic::Marked), [("INPUT", Condition::Mark, 1)]);
    }
}
