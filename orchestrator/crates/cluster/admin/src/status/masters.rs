//! The masters of a cluster that has several: which serve, and how many more may fail.
//!
//! A master serves if its API server has its key in the store, and itself answers that it is ready.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::join_all;

use component_client::TlsConfig;
use flags::api_server::DEFAULT_API_PORT;
use host::data_dir;
use join::version::{self, Version};
use registry::key;
use store_client::{Range, Store};

use crate::datastore::maintenance::uses_embedded_store;
use crate::datastore::peer_probe::peer_address;
use crate::status::clocks::Clocks;
use crate::status::readiness::{self, Readiness};
use crate::status::{Health, Line};

const SUBJECT: &str = "masters";

#[derive(Debug, Default)]
struct Master {
    /// The address of the master's API server.
    address: Option<SocketAddr>,
    version: Option<Version>,
    /// Whether the master has a vote in the embedded store.
    is_voter: bool,
    /// Whether its API server has its key in the store.
    is_registered: bool,
    /// The answer of its API server; `None` without an address.
    readiness: Option<Readiness>,
}

#[derive(Debug, Default)]
pub(crate) struct Masters {
    by_name: BTreeMap<String, Master>,
    /// The master that runs the controllers.
    leader: Option<String>,
    /// Whether the keys were read. Without a quorum only the members are known.
    is_complete: bool,
}

impl Masters {
    /// Takes in what the store says. What was read before an error stays.
    pub(crate) async fn read(
        &mut self,
        store: &Store,
        data_dir: &Path,
        has_quorum: bool,
    ) -> anyhow::Result<()> {
        let members = store.member_list(false).await?;
        if members.len() > 1 && uses_embedded_store(data_dir) {
            let port = data_dir::api_address(data_dir).map_or(DEFAULT_API_PORT, |own| own.port());
            for member in
                members.into_iter().filter(|member| !member.is_learner && !member.name.is_empty())
            {
                let peer = member.peer_ur_ls.first().and_then(|url| peer_address(url));
                let address = peer.map(|peer| SocketAddr::new(peer.ip(), port));
                self.by_name
                    .insert(member.name, Master { address, is_voter: true, ..Master::default() });
            }
        }

        if has_quorum { self.read_keys(store).await } else { Ok(()) }
    }

    async fn read_keys(&mut self, store: &Store) -> anyhow::Result<()> {
        for (name, version) in version::of_masters(store).await? {
            self.by_name.entry(name).or_default().version = Some(version);
        }

        for server in store.range(&Range::prefix(key::API_SERVERS)).await?.entries {
            let path = String::from_utf8_lossy(&server.key);
            let name = path.strip_prefix(key::API_SERVERS).and_then(|rest| rest.rsplit_once(':'));
            if let Some(master) = name.and_then(|(name, _)| self.by_name.get_mut(name)) {
                master.is_registered = true;
                master.address = String::from_utf8_lossy(&server.value).parse().ok();
            }
        }

        let candidates = store.range(&Range::prefix(key::election("controllers"))).await?.entries;
        let leader = candidates.iter().min_by_key(|candidate| candidate.create_revision);
        self.leader = leader.map(|leader| String::from_utf8_lossy(&leader.value).into_owned());
        self.is_complete = true;
        Ok(())
    }

    /// Asks each master's API server for its readiness, and notes the skew of its clock.
    pub(crate) async fn ask(&mut self, tls: &Arc<TlsConfig>, clocks: &mut Clocks) {
        if self.by_name.len() < 2 {
            return;
        }

        let asked = self.by_name.iter_mut().map(|(name, master)| async move {
            let (readiness, skew) = readiness::ask(&master.address?.to_string(), tls).await;
            master.readiness = Some(readiness);
            Some((name, skew?))
        });
        for (name, skew) in join_all(asked).await.into_iter().flatten() {
            clocks.note(name, skew);
        }
    }

    /// The line for a member without a leader. It suggests a reset only if no majority answers,
    /// since a reset splits a cluster whose majority lives.
    pub(crate) fn no_quorum(&self, clocks: &Clocks) -> Line {
        let answers = self.by_name.values().filter_map(|master| master.readiness.as_ref());
        let running =
            answers.clone().filter(|answer| !matches!(answer, Readiness::Unreachable(_))).count();
        let remedy = if clocks.do_harm() {
            "Set the clocks first"
        } else if 2 * running > answers.count() {
            "Most of them run: check this machine's disk and MTU, and that the masters reach each \
             other's --store-peer-port"
        } else {
            &format!(
                "Start the others, or mend the network to them; if they are lost for good, see \
                 `{}`",
                advice::command!("cluster-reset")
            )
        };
        let cause = "no quorum: this member does not reach a majority of the masters";
        Health::Problem.line("store", format!("{cause}. Pods keep running. {remedy}"))
    }

    /// The lines about the masters and their quorum; none for a single master.
    pub(crate) fn judge(&self) -> Vec<Line> {
        let mut lines = Vec::new();
        if self.by_name.len() < 2 {
            return lines;
        }

        let mut up = Vec::new();
        for (name, master) in &self.by_name {
            match self.fault(name, master) {
                Some(fault) => lines.push(Health::Problem.line(SUBJECT, format!("{name} {fault}"))),
                None => up.push(name.as_str()),
            }
        }

        if self.is_complete {
            let serve = format!("{} of {} serve ({})", up.len(), self.by_name.len(), up.join(", "));
            let leads = self.leader.as_ref().map(|leader| format!("; {leader} leads"));
            lines.push(Health::Ok.line(SUBJECT, serve + &leads.unwrap_or_default()));
            lines.extend(self.upgrade());
            lines.extend(self.margin(&up));
        }
        lines
    }

    /// Why a master does not serve, with the remedy; `None` if it serves.
    fn fault(&self, name: &str, master: &Master) -> Option<String> {
        let ask_there = format!("run `{}` there", advice::on_machine!(name, "status"));
        let has_left = self.is_complete && !master.is_registered;
        Some(match (&master.readiness, master.address) {
            (Some(Readiness::Ready), _) if !has_left => return None,
            (Some(Readiness::Ready), _) => {
                format!("does not serve yet; if that lasts, {ask_there}")
            }
            (Some(Readiness::Unready(why)), _) => format!("does not serve: {why}; {ask_there}"),
            (Some(Readiness::Unreachable(why)), Some(address)) if !has_left => format!(
                "does not answer at {address}: {why}; {ask_there}, and check firewall and MTU"
            ),
            _ => format!(
                "does not serve; start it or, if it runs, check its disk, network and MTU. If it \
                 is gone for good, run before another master joins: {}",
                advice::command!("node remove {}", name)
            ),
        })
    }

    /// A warning if the masters run different versions.
    fn upgrade(&self) -> Option<Line> {
        let versions =
            self.by_name.iter().filter_map(|(name, master)| Some((name, master.version.as_ref()?)));
        let (_, first) = versions.clone().next()?;
        if versions.clone().all(|(_, version)| version.is_same_program(first)) {
            return None;
        }

        let all = Vec::from_iter(versions.map(|(name, version)| format!("{name} {version}")));
        Some(Health::Warning.line(SUBJECT, format!("an upgrade is unfinished: {}", all.join(", "))))
    }

    /// The line that says how many more voters may fail; `None` if the store runs elsewhere.
    fn margin(&self, up: &[&str]) -> Option<Line> {
        let voters = Vec::from_iter(self.by_name.iter().filter(|(_, master)| master.is_voter));
        if voters.is_empty() {
            return None;
        }

        let serving = voters.iter().filter(|(name, _)| up.contains(&name.as_str())).count();
        let majority = voters.len() / 2 + 1;
        let needed = format!("{majority} of {} members are needed", voters.len());
        Some(match serving.saturating_sub(majority) {
            0 => Health::Warning.line("quorum", format!("{needed}; none may fail")),
            spare => Health::Ok.line("quorum", format!("{needed}; {spare} may fail")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masters(states: [(bool, Readiness); 3]) -> Masters {
        let masters = states.map(|(is_registered, readiness)| Master {
            address: Some(([192, 0, 2, 1], 1).into()),
            is_voter: true,
            is_registered,
            readiness: Some(readiness),
            ..Master::default()
        });
        let by_name = ["a", "b", "c"].map(str::to_owned).into_iter().zip(masters).collect();
        Masters { by_name, leader: Some("c".into()), is_complete: true }
    }

    #[test]
    fn a_master_serves_only_by_its_key_and_its_own_answer() {
        let silent = || Readiness::Unreachable("late".into());
        for (state, says) in [
            ((false, silent()), "orchestrator node remove b"),
            ((true, silent()), "b does not answer at 192.0.2.1:1: late"),
            ((true, Readiness::Unready("full".into())), "b does not serve: full"),
            ((false, Readiness::Ready), "b does not serve yet"),
        ] {
            let lines =
                masters([(true, Readiness::Ready), state, (true, Readiness::Ready)]).judge();
            assert!(
                lines[0].health == Health::Problem && lines[0].text.contains(says),
                "{lines:?}"
            );
            assert_eq!(lines[1].text, "2 of 3 serve (a, c); c leads");
            assert_eq!(lines[2].text, "2 of 3 members are needed; none may fail");
        }
    }

    #[test]
    fn a_reset_is_not_advised_while_most_masters_answer() {
        let advises_reset = |other: Readiness| {
            let all = [Readiness::Unready(String::new()), other.clone(), other];
            let line =
                masters(all.map(|readiness| (false, readiness))).no_quorum(&Clocks::default());
            line.text.contains("cluster-reset")
        };
        assert!(advises_reset(Readiness::Unreachable(String::new())));
        assert!(!advises_reset(Readiness::Ready));
    }
}
