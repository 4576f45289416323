//! The control socket of `wireguard-go`; see <https://www.wireguard.com/xplatform/>.
//!
//! Requests and replies are lines of `name=value` that end with an empty line. The lines after a
//! `public_key` are about that peer. Replies hold the private key, so no error quotes them.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use hex::FromHex;

use super::control::Control;
use super::device::{Device, KEEPALIVE_S, PeerUpdate, PrivateKey, PublicKey};

const SOCKET_DIRECTORY: &str = "/var/run/wireguard";
const TIMEOUT: Duration = Duration::from_secs(5);
/// A peer takes about 400 bytes.
const REPLY_BYTES_MAX: u64 = 32 << 20;

pub(super) struct Userspace(BufReader<UnixStream>);

impl Userspace {
    pub(super) fn connect(link: &str) -> io::Result<Self> {
        let socket = UnixStream::connect(format!("{SOCKET_DIRECTORY}/{link}.sock"))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self(BufReader::new(socket)))
    }

    /// Sends these lines, and returns those of the reply before its `errno`.
    fn exchange(&mut self, request: &str) -> io::Result<String> {
        self.0.get_mut().write_all(format!("{request}\n\n").as_bytes())?;

        let mut reader = self.0.by_ref().take(REPLY_BYTES_MAX);
        let mut reply = String::new();
        while !reply.ends_with("\n\n") {
            if reader.read_line(&mut reply)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }

        let (lines, errno) = reply.rsplit_once("errno=").ok_or(io::ErrorKind::InvalidData)?;
        match errno.trim().parse::<i32>().map_err(io::Error::other)? {
            0 => Ok(lines.to_owned()),
            errno => Err(io::Error::from_raw_os_error(errno.saturating_abs())),
        }
    }
}

impl Control for Userspace {
    fn read(&mut self) -> io::Result<Device> {
        parse(&self.exchange("get=1")?).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    fn reset(&mut self, port: u16, private_key: &PrivateKey) -> io::Result<()> {
        let key = hex::encode(private_key);
        let request = format!("set=1\nlisten_port={port}\nreplace_peers=true\nprivate_key={key}");
        self.exchange(&request).map(drop)
    }

    fn update(&mut self, peer: PublicKey, update: &PeerUpdate) -> io::Result<()> {
        let mut lines = vec!["set=1".to_owned(), format!("public_key={}", hex::encode(peer.0))];
        match update {
            PeerUpdate::Remove => lines.push("remove=true".to_owned()),
            PeerUpdate::Set { endpoint, allowed_ips } => {
                lines.extend(endpoint.map(|endpoint| format!("endpoint={endpoint}")));
                lines.push(format!("persistent_keepalive_interval={KEEPALIVE_S}"));
                if let Some(ranges) = allowed_ips {
                    lines.push("replace_allowed_ips=true".to_owned());
                    lines.extend(ranges.iter().map(|range| format!("allowed_ip={range}")));
                }
            }
        }
        self.exchange(&lines.join("\n")).map(drop)
    }
}

fn parse(reply: &str) -> Option<Device> {
    let mut device = Device::default();
    let mut peer = None;
    for line in reply.lines() {
        let (name, value) = line.split_once('=')?;
        match name {
            "private_key" => {
                device.private_key = FromHex::from_hex(value).ok();
                device.public_key = device.private_key.map(PublicKey::of);
            }
            "listen_port" => device.port = value.parse().ok()?,
            "public_key" => {
                let key = PublicKey(FromHex::from_hex(value).ok()?);
                peer = Some(device.peers.entry(key).or_default());
            }
            "endpoint" => peer.as_mut()?.endpoint = value.parse().ok(),
            "last_handshake_time_sec" => {
                peer.as_mut()?.last_handshake = Duration::from_secs(value.parse().ok()?);
            }
            "allowed_ip" => _ = peer.as_mut()?.allowed_ips.insert(value.parse().ok()?),
            _ => {}
        }
    }
    Some(device)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replying(reply: &str) -> (Userspace, UnixStream) {
        let (client, mut server) = UnixStream::pair().expect("a pair of sockets");
        server.write_all(reply.as_bytes()).expect("room for the reply");
        (Userspace(BufReader::new(client)), server)
    }

    #[test]
    fn a_device_is_read_with_its_peers() {
        let [own, first, second] = [1, 2, 3].map(|byte| hex::encode([byte; 32]));
        let (mut control, _server) = replying(&format!(
            "private_key={own}\nlisten_port=51820\npublic_key={first}\nendpoint=[fd00::7]:258\n\
             last_handshake_time_sec=7\nallowed_ip=10.244.1.0/24\nallowed_ip=fd00:0:0:1::/64\n\
             public_key={second}\nlast_handshake_time_sec=0\nerrno=0\n\n"
        ));

        let device = control.read().expect("a device");
        assert_eq!((device.public_key, device.port), (Some(PublicKey::of([1; 32])), 51820));
        assert_eq!(device.peers[&PublicKey([2; 32])].endpoint, "[fd00::7]:258".parse().ok());
        let peers = device.peers.values();
        let peers = peers.map(|peer| (peer.last_handshake.as_secs(), peer.allowed_ips.len()));
        assert_eq!(Vec::from_iter(peers), [(7, 2), (0, 0)]);
    }

    #[test]
    fn a_port_that_is_taken_is_an_error() {
        let (mut control, _server) = replying("errno=-98\n\n");
        let error = control.reset(51820, &[1; 32]).expect_err("refused");
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }
}
