//! Generic netlink, by which modules of the kernel such as WireGuard are configured. Calls block.

use std::io;

use nix::sys::socket::SockProtocol;

use crate::nftables::netlink::{Attributes, Fill, HEADER_BYTES, find};
use crate::nftables::{Error, Socket};

/// `NLM_F_REQUEST | NLM_F_ACK`.
const ACKNOWLEDGED: u16 = 0x5;
/// `NLM_F_REQUEST | NLM_F_DUMP`.
const DUMP: u16 = 0x301;
const VERSION: u8 = 1;
const GENL_ID_CTRL: u16 = 16;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;

/// A connection to one family of generic netlink.
#[derive(Debug)]
pub struct Family {
    socket: Socket,
    id: u16,
}

impl Family {
    /// Looks the family up by its name.
    pub fn open(name: &str) -> io::Result<Self> {
        let socket = Socket::with_protocol(SockProtocol::NetlinkGeneric)?;
        let control = Self { socket, id: GENL_ID_CTRL };
        let query = encode(|query| query.text(CTRL_ATTR_FAMILY_NAME, name));
        let replies = control.execute(CTRL_CMD_GETFAMILY, &query)?;

        let id = replies.iter().find_map(|reply| find(reply, CTRL_ATTR_FAMILY_ID)?.first_chunk());
        let id = u16::from_ne_bytes(*id.ok_or(io::ErrorKind::InvalidData)?);
        Ok(Self { id, ..control })
    }

    /// Carries out a command, and returns the attributes of each reply.
    pub fn execute(&self, command: u8, attributes: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        self.request(ACKNOWLEDGED, command, attributes)
    }

    /// As [`Self::execute`], for a command that answers with a dump.
    pub fn dump(&self, command: u8, attributes: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        self.request(DUMP, command, attributes)
    }

    fn request(&self, flags: u16, command: u8, attributes: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let body = [&[command, VERSION, 0, 0], attributes].concat();
        let length = u32::try_from(HEADER_BYTES + body.len()).map_err(io::Error::other)?;
        let mut request = length.to_ne_bytes().to_vec();
        request.extend(self.id.to_ne_bytes());
        request.extend(flags.to_ne_bytes());
        request.resize(HEADER_BYTES, 0);
        request.extend(body);

        let mut replies = Vec::new();
        let mut keep = |_, reply: &[u8]| replies.push(reply.to_vec());
        self.socket.exchange(&request, &mut keep).map_err(Error::into_io)?;
        Ok(replies)
    }
}

/// The attributes that `fill` writes.
pub fn encode(fill: impl Fill) -> Vec<u8> {
    let mut bytes = Vec::new();
    fill(&mut Attributes(&mut bytes));
    bytes
}
