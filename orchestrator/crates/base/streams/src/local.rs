//! For servers on the loopback interface that act with the user's credentials: which user of this
//! machine is at the other end of a connection, and whether a request is meant for this machine.

use std::net::{IpAddr, SocketAddr};

use http::uri::Authority;

/// The inode in `/proc/net/tcp` of a socket that its process has closed. Such a one may be listed as
/// root's, whoever made it. One that has only stopped sending keeps its inode and its user.
const CLOSED: &str = "0";

/// Whether `Host` is an address or `localhost`. Any other name may be that of a web site whose owner
/// has pointed it at this machine.
pub fn is_local_host(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| {
        let name = authority.host().trim_matches(['[', ']']);
        name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
    })
}

/// The two ends of an accepted connection.
#[derive(Clone, Copy)]
pub struct Peer {
    pub client: SocketAddr,
    pub server: SocketAddr,
}

impl Peer {
    /// Whether the client runs as we do, or as the user who called `sudo`.
    pub fn is_our_user(&self) -> bool {
        let own = nix::unistd::geteuid();
        let caller = std::env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok());
        self.user().is_some_and(|user| user == own.as_raw() || Some(user) == caller)
    }

    /// The owner of the client's socket, if that is on this machine.
    pub fn user(&self) -> Option<u32> {
        let mut tables =
            ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().flat_map(std::fs::read_to_string);
        tables.find_map(|table| table.lines().find_map(|line| self.user_in(line)))
    }

    /// The owner of the socket in this line, if it is the client's.
    fn user_in(&self, line: &str) -> Option<u32> {
        let fields = Vec::from_iter(line.split_whitespace());
        let [_, local, remote, _, _, _, _, user, _, inode, ..] = fields[..] else { return None };
        let ends = [self.client, self.server].map(|end| (end.ip().to_canonical(), end.port()));
        user.parse()
            .ok()
            .filter(|_| inode != CLOSED && [address(local), address(remote)] == ends.map(Some))
    }
}

/// Reads `0100007F:1F9A`. The address is in words of 32 bits, in the machine's byte order.
fn address(text: &str) -> Option<(IpAddr, u16)> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..words.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(words.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(four) => IpAddr::from(four),
        Err(more) => IpAddr::from(<[u8; 16]>::try_from(more).ok()?),
    };
    Some((ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_open_socket_of_the_client_names_its_user() {
        let [client, server] = [10, 11].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let mapped = "0000000000000000FFFF00000100007F";
        for (socket, inode, user) in [
            ("0100007F:000A 0100007F:000B 01", 42, Some(7)),
            (&format!("{mapped}:000A {mapped}:000B 01"), 42, Some(7)),
            ("0100007F:000B 0100007F:000A 01", 42, None),
            ("0200007F:000A 0100007F:000B 01", 42, None),
            ("0100007F:000A 0100007F:000B 05", 42, Some(7)),
            ("0100007F:000A 0100007F:000B 05", 0, None),
        ] {
            let line =
                format!("  3: {socket} 00000000:00000000 00:00000000 00000000  7  0 {inode}");
            assert_eq!(Peer { client, server }.user_in(&line), user, "{socket}");
        }
    }
}
