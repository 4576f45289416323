//! tcpdump on the link between machines, to see that no payload of a pod crosses it in clear text.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};

use tests::pod::PAYLOAD;
use tests::process::{Process, eventually};
use tests::sockets::Namespace;
use tests::world::World;

pub(crate) struct Capture {
    process: Process,
    pub(crate) file: PathBuf,
}

impl Capture {
    /// Records the beginning of each packet that passes the world, in a file of this folder.
    pub(crate) fn start(world: &World, folder: &Path) -> Self {
        let file = folder.join("link.pcap");
        let mut tcpdump = world.command("tcpdump");
        tcpdump.args("-i any -s 256 -B 16384 -U --immediate-mode -Z root -w".split(' ')).arg(&file);
        let mut process = Process::start(&mut tcpdump, &file.with_extension("log"));
        process.wait_for("listening on", 0);
        Self { process, file }
    }

    fn contains(&self, text: &str) -> bool {
        let packets = std::fs::read(&self.file).expect("tcpdump has made it");
        String::from_utf8_lossy(&packets).contains(text)
    }

    /// Ends the capture. A last datagram across the link shows that it sees clear text, and is complete.
    pub(crate) fn shows_no_payload(&mut self, from: &Namespace, to: Ipv4Addr) {
        const CONTROL: &str = "a host's clear text";
        let socket = from.within(|| UdpSocket::bind("0.0.0.0:0")).expect("a port");
        socket.send_to(CONTROL.as_bytes(), (to, 9)).expect("they share a link");
        eventually("the capture shows clear text", || self.contains(CONTROL).then_some(()));

        self.process.stop();
        let summary = self.process.output();
        assert!(summary.contains("\n0 packets dropped by kernel"), "{summary}");
        assert!(!self.contains(PAYLOAD), "capture: a pod's payload has crossed in clear text");
    }
}
