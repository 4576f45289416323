//! The sub-protocols `*.channel.k8s.io`: several streams in one WebSocket.
//!
//! Every message begins with a byte that names its channel: 0 stdin, 1 stdout, 2 stderr, 3 the exit
//! status, 4 the terminal's size. In the `base64` forms that byte is a digit and the rest is
//! base64, for clients that can only handle text. From v4 on, the exit status is a `Status` object,
//! and in v5 the client can close stdin: byte 255, then the channel.
//!
//! Pure: messages in, frames out.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;

const FAILED: &str = "error executing command in container: ";
pub(super) const STDIN: u8 = 0;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;
pub(super) const CLOSE: u8 = 255;

/// The channels of a program's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Output {
    Stdout = 1,
    Stderr = 2,
}

/// A message from the client.
#[derive(Debug, PartialEq, Eq)]
pub enum Input {
    Stdin(Bytes),
    /// The client has closed stdin.
    End,
    Resize(Size),
    /// A message that is ignored.
    Other,
}

/// A terminal's size. Go reads names in any case, and the JavaScript client writes lower case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Size {
    #[serde(alias = "width")]
    pub width: u16,
    #[serde(alias = "height")]
    pub height: u16,
}

/// One version of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Protocol {
    pub name: &'static str,
    base64: bool,
    /// The exit status is a `Status` object, not text.
    status: bool,
    /// The client can close stdin.
    close: bool,
}

const fn protocol(name: &'static str, base64: bool, status: bool, close: bool) -> Protocol {
    Protocol { name, base64, status, close }
}

/// The supported versions. A client that names none gets the original protocol.
pub(crate) const PROTOCOLS: [Protocol; 6] = [
    protocol("v5.channel.k8s.io", false, true, true),
    protocol("v4.channel.k8s.io", false, true, false),
    protocol("v4.base64.channel.k8s.io", true, true, false),
    protocol("channel.k8s.io", false, false, false),
    protocol("base64.channel.k8s.io", true, false, false),
    protocol("", false, false, false),
];

/// The versions that are supported over SPDY.
pub const SPDY_PROTOCOLS: [&str; 3] =
    ["v4.channel.k8s.io", "v3.channel.k8s.io", "v2.channel.k8s.io"];

impl Protocol {
    /// The channel protocol that one of [`SPDY_PROTOCOLS`] is translated into.
    pub fn of_spdy(name: &'static str) -> Self {
        protocol(name, false, name == SPDY_PROTOCOLS[0], true)
    }

    /// Whether the client sends its terminal's size.
    pub fn resizes(self) -> bool {
        self.name != SPDY_PROTOCOLS[2]
    }

    /// The first of the client's protocols that is supported.
    pub fn negotiate<'a>(requested: impl Iterator<Item = &'a str>) -> Option<Self> {
        let mut names = requested.peekable();
        if names.peek().is_none() {
            return PROTOCOLS.last().copied();
        }
        names.find_map(|name| PROTOCOLS.into_iter().find(|known| known.name == name))
    }

    /// [`Self::negotiate`] for `port-forward`, which has no v5: a client would send the close
    /// signal, which means nothing there.
    pub fn negotiate_ports<'a>(requested: impl Iterator<Item = &'a str>) -> Option<Self> {
        Self::negotiate(requested.filter(|name| *name != PROTOCOLS[0].name))
    }

    /// A message with a program's output.
    pub fn output(self, channel: Output, bytes: &[u8]) -> Message {
        self.message(channel as u8, bytes)
    }

    /// The first message, which is empty: clients treat it as the sign that they are connected.
    pub fn begin(self, first: Option<Output>) -> Message {
        self.message(first.map_or(ERROR, |channel| channel as u8), b"")
    }

    /// The last message: the program's exit status, or why it did not run.
    pub fn end(self, end: &End) -> Option<Message> {
        if self.status {
            return Some(self.message(ERROR, end.status().to_string().as_bytes()));
        }
        end.text().map(|text| self.message(ERROR, text.as_bytes()))
    }

    /// A message on any channel.
    pub fn message(self, channel: u8, bytes: &[u8]) -> Message {
        if self.base64 {
            return Message::text(format!(
                "{}{}",
                char::from(b'0' + channel),
                BASE64.encode(bytes)
            ));
        }
        let mut message = Vec::with_capacity(bytes.len() + 1);
        message.push(channel);
        message.extend_from_slice(bytes);
        Message::binary(message)
    }

    /// The channel of a client's message, and its bytes.
    pub fn split(self, message: Message) -> Option<(u8, Bytes)> {
        let (Message::Binary(_) | Message::Text(_)) = &message else { return None };
        let bytes = message.into_data();
        let (channel, rest) = bytes.split_first()?;
        if self.base64 {
            return Some((channel.wrapping_sub(b'0'), BASE64.decode(rest).ok()?.into()));
        }
        Some((*channel, bytes.slice(1..)))
    }

    /// Decodes a client's message. Anything outside this protocol is [`Input::Other`].
    pub fn input(self, message: Message) -> Input {
        match self.split(message) {
            Some((STDIN, bytes)) => Input::Stdin(bytes),
            Some((RESIZE, size)) => {
                serde_json::from_slice(&size).map_or(Input::Other, Input::Resize)
            }
            Some((CLOSE, channel)) if self.close && channel[..] == [STDIN] => Input::End,
            _ => Input::Other,
        }
    }
}

/// How a session ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// With this exit code.
    Exited(i32),
    /// The program never ran, or its exit code is unknown.
    Failed(String),
}

impl End {
    /// Reads the `Status` that a server of v4 sends last.
    pub(crate) fn of_status(text: &[u8]) -> Self {
        let status: Value = serde_json::from_slice(text).unwrap_or_default();
        if status["status"] == "Success" {
            return Self::Exited(0);
        }
        let mut causes = status["details"]["causes"].as_array().into_iter().flatten();
        let cause = causes.find(|cause| cause["reason"] == "ExitCode");
        if let Some(code) = cause.and_then(|cause| cause["message"].as_str()?.parse().ok()) {
            return Self::Exited(code);
        }
        let message = status["message"].as_str().unwrap_or("the stream ended without an exit code");
        Self::Failed(message.split_once(FAILED).map_or(message, |(_, why)| why).to_owned())
    }

    fn text(&self) -> Option<String> {
        match self {
            Self::Exited(0) => None,
            Self::Exited(code) => {
                Some(format!("command terminated with non-zero exit code: exit status {code}"))
            }
            Self::Failed(why) => Some(format!("{FAILED}{why}")),
        }
    }

    fn status(&self) -> Value {
        let Some(message) = self.text() else {
            return json!({"metadata": {}, "status": "Success"});
        };
        match self {
            Self::Exited(code) => json!({
                "metadata": {}, "status": "Failure", "reason": "NonZeroExitCode", "message": message,
                "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
            }),
            Self::Failed(_) => object_model::Status::internal(message).to_value(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str) -> Protocol {
        PROTOCOLS.into_iter().find(|known| known.name == name).expect("is spoken")
    }

    #[test]
    fn the_clients_first_choice_wins() {
        let choose =
            |requested: &[&str]| Protocol::negotiate(requested.iter().copied()).map(|p| p.name);
        assert_eq!(choose(&["v5.channel.k8s.io"]), Some("v5.channel.k8s.io"));
        assert_eq!(
            choose(&["v9.x", "v4.channel.k8s.io", "channel.k8s.io"]),
            Some("v4.channel.k8s.io")
        );
        let both = ["v5.channel.k8s.io", "v4.channel.k8s.io"];
        assert_eq!(Protocol::negotiate_ports(both.into_iter()), Some(named(both[1])));
        assert_eq!(choose(&[]), Some(""));
        assert_eq!(choose(&["SPDY/3.1+portforward.k8s.io"]), None);
    }

    #[test]
    fn messages_begin_with_their_channel() {
        let v5 = named("v5.channel.k8s.io");
        assert_eq!(v5.output(Output::Stderr, b"ab"), Message::binary(vec![2, b'a', b'b']));
        let read =
            |protocol: Protocol, bytes: &[u8]| protocol.input(Message::binary(bytes.to_vec()));
        assert_eq!(read(v5, b"\0in"), Input::Stdin(Bytes::from_static(b"in")));
        assert_eq!(read(v5, &[255, 0]), Input::End);
        assert_eq!(read(named("v4.channel.k8s.io"), &[255, 0]), Input::Other);
        let size = Size { width: 80, height: 24 };
        assert_eq!(read(v5, b"\x04{\"Width\":80,\"Height\":24}\n"), Input::Resize(size));
        for nonsense in [&b""[..], b"\x04{}", b"\x01x", &[255], &[255, 1], &[9, 9]] {
            assert_eq!(read(v5, nonsense), Input::Other, "{nonsense:?}");
        }
        assert_eq!(v5.input(Message::Ping(Bytes::new())), Input::Other);
    }

    #[test]
    fn text_clients_get_base64() {
        let text = named("v4.base64.channel.k8s.io");
        assert_eq!(text.output(Output::Stdout, b"foo\n"), Message::text("1Zm9vCg=="));
        assert_eq!(
            text.input(Message::text("0Zm9vCg==")),
            Input::Stdin(Bytes::from_static(b"foo\n"))
        );
        assert_eq!(text.input(Message::text("0???")), Input::Other);
    }

    #[test]
    fn the_end_is_told_in_each_versions_way() {
        let last_message = |name, end| {
            let message = named(name).end(&end)?;
            let text = String::from_utf8(message.into_data().to_vec()).expect("is text");
            Some(text.strip_prefix('\x03').expect("on the error channel").to_owned())
        };
        let v5 = |end| {
            let text = last_message("v5.channel.k8s.io", end).expect("the end is always told");
            serde_json::from_str::<Value>(&text).expect("is an object")
        };
        assert_eq!(v5(End::Exited(0))["status"], "Success");
        assert_eq!(v5(End::Exited(7))["details"]["causes"][0]["message"], "7");
        assert_eq!(v5(End::Exited(7))["reason"], "NonZeroExitCode");
        assert_eq!(v5(End::Failed("x".into()))["code"], 500);
        assert_eq!(last_message("channel.k8s.io", End::Exited(0)), None);
        assert!(
            last_message("channel.k8s.io", End::Exited(7)).is_some_and(|text| text.ends_with('7'))
        );
    }
}
