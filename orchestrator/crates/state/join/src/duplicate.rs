//! The refusal of a machine whose key another running machine holds, as after a disk was cloned.

use std::net::IpAddr;

use crate::Role;

/// This machine is the second holder of its key. The text has the remedy.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct Duplicate(pub(crate) String);

impl Duplicate {
    /// The machine `name` has answered at `address`.
    pub fn of(role: Role, name: &str, address: IpAddr) -> Self {
        let flag = if role == Role::Master { " --master" } else { "" };
        let [down, join] = commands_for_clone();
        Self(format!(
            "the {role} {name} already runs at {address} with this machine's key: one of the two \
             is a clone of the other. To join this machine as itself, run `{down}` here and move \
             its data directory aside, whose volumes may have files that the other lacks. Then run \
             `{join}` with a token of `{}{flag}`. If this machine is to be {name}, run `{}` on the \
             other one first",
            advice::elsewhere!("token create"),
            advice::elsewhere!("down")
        ))
    }

    /// The text that a master sends to the clone of a node. The master's flags would be wrong there.
    pub fn message_for_node(name: &str, address: IpAddr) -> String {
        advice::with_placeholders(|| Self::of(Role::Node, name, address)).0
    }

    /// A [`Self::message_for_node`], with this machine's flags in the commands to be run here.
    pub(crate) fn from_master(message: &str) -> Self {
        let [sent_down, sent_join] = advice::with_placeholders(commands_for_clone);
        let [down, join] = commands_for_clone();
        // The second `down` is for the other machine.
        Self(message.replacen(&sent_down, &down, 1).replace(&sent_join, &join))
    }

    /// Another copy of this disk has served the volumes of `name` since, last at `address`.
    pub fn of_older_disk(name: &str, address: IpAddr) -> Self {
        Self(format!(
            "this disk is an older copy of {name}'s, as after a clone or a rollback: a newer one \
             has served its volumes, last at {address}. Use that disk. If it is lost, its backups \
             may be newer than these files: see `{}`; `{}` on a master restores them. To serve \
             these files instead, run `{}` here",
            advice::command!("volume ls -A"),
            advice::command!("node remove {}", name),
            advice::command!("node accept-disk")
        ))
    }
}

fn commands_for_clone() -> [String; 2] {
    let join = advice::command!("up --join https://HOST:6443 --token TOKEN --node-name NEW");
    [advice::command!("down"), join]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_is_not_told_the_masters_data_directory() {
        let mut of_master = advice::Selection::default();
        of_master.add("--data-dir", "/master");
        let refuse = async { Duplicate::message_for_node("n", IpAddr::from([10, 0, 0, 1])) };
        let message = advice::scoped(of_master, refuse).await;
        assert!(message.contains("run `orchestrator down --data-dir DIR` here"), "{message}");

        let shown = Duplicate::from_master(&message).0;
        for part in ["down` here", "--node-name NEW`", "down --data-dir DIR` on the other"] {
            assert!(shown.contains(part), "{shown}");
        }
    }
}
