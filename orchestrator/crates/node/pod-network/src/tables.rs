//! The host's nf_tables as a [`ruleset`](crate::ruleset), and the form of our own rules there.
//!
//! `iptables` of every current distribution is a front end of nf_tables, so the rules of Docker and
//! ufw show here. Rules are written as `iptables -i LINK -j ACCEPT` writes them, since it refuses to
//! work on a table that holds any other form.

use std::io;

use linux::nftables::Operator::Is;
use linux::nftables::dump::{self, Expression};
use linux::nftables::netlink::c_string;
use linux::nftables::{Batch, FAMILY_INET, FAMILY_IPV4, FAMILY_IPV6};

use crate::ruleset::{COMMENT, Chain, Condition, Hook, MARK, Rule, Scope, Table, Verdict};

/// A transaction whose rules are known as ours by their comment.
pub(crate) fn batch(family: u8, table: &str) -> Batch<'_> {
    Batch::new(family, table).with_comment(COMMENT)
}

/// Begins a rule in the register that `iptables` uses.
pub(crate) fn rule() -> linux::nftables::Rule {
    linux::nftables::Rule::new(1)
}

/// An accept rule; `for_iptables` in the form that every `iptables` can read.
pub(crate) fn accept(condition: Condition<'_>, for_iptables: bool) -> linux::nftables::Rule {
    let packets = match condition {
        Condition::Link(side, link) => rule().link(side, Is, link),
        Condition::Mark if for_iptables => rule().marked_for_iptables(MARK),
        Condition::Mark => rule().marked(MARK),
    };
    packets.counted(linux::nftables::Verdict::Accept)
}

/// The active tables that filter IPv4 or IPv6 at a [`Hook`], of those whose name is `wanted`.
pub(crate) fn read(wanted: impl Fn(&str) -> bool) -> io::Result<Vec<Table>> {
    let mut tables = Vec::new();
    for dump::Table { family, name, is_dormant, is_owned } in dump::tables()? {
        if [FAMILY_INET, FAMILY_IPV4, FAMILY_IPV6].contains(&family) && !is_dormant && wanted(&name)
        {
            tables.push(Table { family, name, owned: is_owned, chains: Vec::new() });
        }
    }
    dump::chains(&mut |chain| {
        let has_it = |table: &&mut Table| table.family == chain.family && table.name == chain.table;
        if let Some(table) = tables.iter_mut().find(has_it) {
            table.chains.push(read_chain(chain));
        }
    })?;
    tables.retain(|table| table.chains.iter().any(|chain| chain.hook.is_some()));
    for table in &mut tables {
        dump::rules(table.family, &table.name, &mut |rule| {
            let name = rule.chain();
            if let Some(chain) = table.chains.iter_mut().find(|chain| chain.name == name) {
                chain.rules.push(read_rule(rule));
            }
        })?;
    }
    Ok(tables)
}

fn read_chain(chain: dump::Chain) -> Chain {
    let hook = match chain.hook {
        Some(linux::nftables::Hook::Input) => Some(Hook::Input),
        Some(linux::nftables::Hook::Forward) => Some(Hook::Forward),
        Some(linux::nftables::Hook::Output) => Some(Hook::Output),
        _ => None,
    };
    Chain { name: chain.name, hook, drops: chain.drops, rules: Vec::new() }
}

fn read_rule(found: dump::Rule<'_>) -> Rule {
    let is_ours = found.has_comment(COMMENT);
    let mut rule = Rule { handle: found.handle(), is_ours, ..Rule::default() };
    // The link name that the previous expression has loaded.
    let mut loaded = None;
    let mut reads_mark = false;
    for expression in found.expressions() {
        let narrowed = rule.scope.max(Scope::Kind);
        match (expression, loaded.take()) {
            (Expression::LinkName(side), _) => loaded = Some(side),
            (Expression::Mark, _) => {
                reads_mark = true;
                rule.scope = narrowed;
            }
            (Expression::Equals(name), Some(side)) => rule.links.push((side, c_string(name))),
            (Expression::Equals(value), None) if reads_mark => {
                rule.is_for_mark = value == MARK.to_ne_bytes();
            }
            (Expression::Equals(_), None) => rule.scope = narrowed,
            (Expression::Address, _) => rule.scope = Scope::Addresses,
            (Expression::Match { name, info }, _) => match name.as_str() {
                // Our comment takes this form when `iptables-restore` loads a saved rule.
                "comment" => rule.is_ours = c_string(info) == COMMENT,
                "set" | "iprange" => rule.scope = Scope::Addresses,
                "mark" => {
                    rule.is_for_mark = info.starts_with(&linux::nftables::mark_match(MARK));
                    rule.scope = narrowed;
                }
                _ => rule.scope = narrowed,
            },
            (Expression::Immediate(Some(verdict)), _) => rule.verdict = read_verdict(verdict),
            (Expression::Immediate(None) | Expression::MapLookup, _) => {
                rule.verdict = Verdict::Other
            }
            (Expression::Target(name), _) => match name.as_str() {
                "REJECT" => rule.verdict = Verdict::Refuse,
                "LOG" | "NFLOG" => rule.verdict = Verdict::Continue,
                _ => rule.verdict = Verdict::Other,
            },
            (Expression::Other(name), _) => match name.as_str() {
                "counter" | "log" => {}
                "reject" => rule.verdict = Verdict::Refuse,
                // Statements that do more than to match.
                "queue" | "dynset" | "exthdr" | "flow_offload" => {
                    rule.scope = narrowed;
                    rule.verdict = Verdict::Other;
                }
                _ => rule.scope = narrowed,
            },
        }
    }
    rule
}

fn read_verdict(verdict: linux::nftables::Verdict) -> Verdict {
    match verdict {
        linux::nftables::Verdict::Accept => Verdict::Accept,
        linux::nftables::Verdict::Drop => Verdict::Refuse,
        linux::nftables::Verdict::Return => Verdict::Return,
        linux::nftables::Verdict::Jump(chain) | linux::nftables::Verdict::Goto(chain) => {
            Verdict::Jump(chain)
        }
    }
}

#[cfg(test)]
mod tests {
    use linux::nftables::{Change, Side};

    use super::*;

    fn written(fill: impl FnOnce(&mut Batch<'_>)) -> Vec<Rule> {
        let mut batch = batch(FAMILY_INET, "t");
        fill(&mut batch);
        let request = batch.finish();
        let rules = request.messages().map(|message| dump::Rule(Change(message).attributes()));
        rules.map(read_rule).filter(|rule| rule.is_ours).collect()
    }

    #[test]
    fn a_rule_reads_back_as_it_was_written() {
        let sources = [(object_model::IpFamily::V6, vec!["eth0"])].into();
        let read = written(|batch| crate::forwarding::write_table(batch, &sources, &["eth1"]));
        let read: Vec<_> =
            read.into_iter().map(|rule| (rule.links, rule.scope, rule.verdict)).collect();
        let expected = [
            (vec![(Side::In, "eth0".to_owned())], Scope::Kind, Verdict::Jump("leaving".to_owned())),
            (vec![], Scope::Kind, Verdict::Accept),
            (vec![(Side::Out, "eth1".to_owned())], Scope::All, Verdict::Refuse),
        ];
        assert_eq!(read, expected);
    }

    #[test]
    fn the_rule_for_our_mark_is_known_in_both_forms() {
        for for_iptables in [false, true] {
            let read = written(|batch| batch.add_rule("c", accept(Condition::Mark, for_iptables)));
            assert!(read[0].accepts(Condition::Mark));
        }
    }
}
