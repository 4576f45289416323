//! Says why peers are out of reach by WireGuard. Pure.

use super::Status;
use crate::mesh::probe::names;
use crate::mesh::suspects::Fault;
use crate::mesh::{Peer, Report, Wanted};

/// The report for the `unreachable` peers; `None` if they lose only large packets.
pub(in crate::mesh) fn report(
    status: &Status,
    wanted: &Wanted,
    unreachable: &[(&str, Peer, Fault)],
    port: u16,
) -> Option<Report> {
    if let Some(error) = status.link_error.as_ref().or(status.device_error.as_ref()) {
        return Some(Report { reason: "WireGuardUnavailable", message: error.clone() });
    }

    let cut_off = unreachable.iter().filter(|(.., fault)| *fault != Fault::Size);
    let named = |pick: &dyn Fn(&Peer) -> bool| {
        let names = names(cut_off.clone().filter(|(_, peer, _)| pick(peer)));
        (!names.is_empty()).then_some(names)
    };
    let lacks_handshake =
        |peer: &Peer| peer.public_key.is_some_and(|key| !status.connected.contains(&key));
    let remedy = if wanted.members.values().any(|member| member.can_relay) {
        format!("allow UDP port {port} from every node to the masters")
    } else {
        format!("allow UDP port {port} between the nodes, since no master's node can relay")
    };

    let (reason, message) = if let Some(names) = named(&lacks_handshake) {
        (
            "NoHandshake",
            format!("no WireGuard handshake with {names}; if it runs and is online, {remedy}"),
        )
    } else if let Some(names) = named(&|peer| peer.public_key.is_none()) {
        let cause = "no public key is announced; see the conditions and the log there";
        ("NoHandshake", format!("no WireGuard handshake with {names}: {cause}"))
    } else {
        let names = named(&|_| true)?;
        let fault = format!("the pods of {names} do not answer since the last WireGuard handshake");
        ("WireGuardBlocked", format!("{fault}; allow UDP port {port} between the nodes"))
    };
    Some(Report { reason, message })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::wireguard::{Member, PublicKey};

    #[test]
    fn a_peer_without_a_handshake_is_named_with_the_port() {
        let key = PublicKey([1; 32]);
        let range = "10.0.1.0/24".parse().expect("a range");
        let mut peer = Peer::new(range, "192.0.2.1".parse().expect("an address"));
        peer.public_key = Some(key);
        let master = Member { can_relay: true, ..Member::default() };
        let wanted = Wanted { members: [("m".to_owned(), master)].into(), ..Wanted::default() };
        let of = |status: &Status, fault| report(status, &wanted, &[("m", peer, fault)], 51820);

        let mut status = Status::default();
        assert_eq!(
            of(&status, Fault::Blocked).expect("a report").message,
            "no WireGuard handshake with m (192.0.2.1); if it runs and is online, allow UDP port \
             51820 from every node to the masters"
        );

        status.connected.insert(key);
        assert_eq!(of(&status, Fault::Blocked).expect("a report").reason, "WireGuardBlocked");
        assert_eq!(of(&status, Fault::Size), None);
    }
}
