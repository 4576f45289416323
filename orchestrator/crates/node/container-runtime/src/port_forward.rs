//! `port-forward`: TCP connections to `localhost` inside a pod's network namespace.
//!
//! Over SPDY (bare, or in a WebSocket as kubectl speaks it) the client opens a data stream and an
//! error stream for each connection. Over plain WebSocket channels it names its ports beforehand and
//! gets one connection to each: data on channel 2n, errors on 2n + 1, both beginning with the port.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::num::NonZeroU16;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{SinkExt as _, StreamExt as _};
use http::Response;
use http::request::Parts;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio_tungstenite::tungstenite::Message;

use pod_network::in_namespace;
use streams::channels::Protocol;
use streams::spdy::{Connection, Frame, Reply, StreamId, Transport};
use streams::upgrade::{self, Upgrade, WebSocket};

const PROTOCOL: &str = "portforward.k8s.io";
const TUNNEL_PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";
/// The most connections of one SPDY session, including those that lack their second stream.
const CONNECTIONS_MAX: usize = 1024;
/// The most ports of one WebSocket session: a channel's number is one ASCII character.
const PORTS_MAX: usize = 32;
/// The size of a chunk, and how many chunks may be queued.
const CHUNK: usize = 32 << 10;
const QUEUED_MAX: usize = 4;
/// How long a connection outlasts its client.
const FLUSH: Duration = Duration::from_secs(1);
/// How long a pod may go on sending after a half-close. kubectl reports a broken connection as a
/// half-close too.
const HALF_CLOSED: Duration = Duration::from_secs(10);
/// The interval of pings. While a pod reads nothing, only a write finds out that the client is
/// gone.
const PING_EVERY: Duration = Duration::from_secs(20);

/// The pod whose ports are forwarded.
pub struct Pod {
    pub name: String,
    pub uid: String,
    pub netns: OwnedFd,
}

/// Accepts a session in the protocol that the client offers.
pub fn accept(pod: Pod, head: &Parts, upgrade: Upgrade) -> Result<Response<()>, String> {
    let pod = Arc::new(pod);
    let headers = &head.headers;
    if !upgrade.is_websocket() {
        let session = |_, connection| over_spdy(pod, connection);
        return upgrade.accept_spdy(headers, &[PROTOCOL], session);
    }
    if upgrade::offered(headers).any(|name| name == TUNNEL_PROTOCOL) {
        let serve = |socket| Transport::tunnelled(socket).serve(|spdy| over_spdy(pod, spdy));
        return Ok(upgrade.accept(headers, TUNNEL_PROTOCOL, serve)?);
    }

    let ports = ports(head.uri.query().unwrap_or_default())?;
    let protocol =
        Protocol::negotiate_ports(upgrade::offered(headers)).ok_or(upgrade::NO_PROTOCOL)?;
    let serve = move |socket| over_channels(pod, ports, protocol, socket);
    Ok(upgrade.accept(headers, protocol.name, serve)?)
}

fn ports(query: &str) -> Result<Vec<NonZeroU16>, String> {
    let mut ports = Vec::new();
    for (_, list) in
        url::form_urlencoded::parse(query.as_bytes()).filter(|(name, _)| name == "port")
    {
        for port in list.split(',') {
            ports.push(
                port.parse().map_err(|why| format!("unable to parse {list:?} as a port: {why}"))?,
            );
        }
    }

    match ports.len() {
        0 => Err("query parameter \"port\" is required".to_owned()),
        1..=PORTS_MAX => Ok(ports),
        _ => Err(format!("at most {PORTS_MAX} ports can be forwarded over one WebSocket")),
    }
}

impl Pod {
    /// Connects to a port on the pod's loopback interface, by IPv4 or else by IPv6.
    async fn dial(&self, port: NonZeroU16) -> Result<TcpStream, String> {
        let dial = async {
            // A socket stays in the namespace in which it was made.
            let sockets = || async { Ok((TcpSocket::new_v4(), TcpSocket::new_v6())) };
            let (v4, v6) = in_namespace(self.netns.try_clone()?, sockets).await?;
            let stream = match (v4?.connect((Ipv4Addr::LOCALHOST, port.get()).into()).await, v6) {
                (Err(first), Ok(v6)) => {
                    v6.connect((Ipv6Addr::LOCALHOST, port.get()).into()).await.or(Err(first))?
                }
                (first, _) => first?,
            };
            stream.set_nodelay(true)?;
            anyhow::Ok(stream)
        };

        let Self { name, uid, .. } = self;
        dial.await.map_err(|why| {
            format!(
                "error forwarding port {port} to pod {name}, uid {uid}: \
                 failed to connect to localhost:{port} inside namespace: {why}"
            )
        })
    }
}

/// Copies both ways until the pod closes the connection. The end of `input` is a half-close.
async fn copy<T>(
    mut stream: TcpStream,
    mut input: mpsc::Receiver<Bytes>,
    output: &mpsc::Sender<T>,
    wrap: impl Fn(Bytes) -> T,
) {
    let (mut reader, mut writer) = stream.split();
    let inward = async move {
        while let Some(bytes) = input.recv().await
            && writer.write_all(&bytes).await.is_ok()
        {}
        drop(input);
        // A connection that has failed ends the other direction.
        let _ = writer.shutdown().await;
        tokio::time::sleep(HALF_CLOSED).await;
    };
    let outward = async {
        let mut buffer = BytesMut::with_capacity(CHUNK);
        while let Ok(1..) = reader.read_buf(&mut buffer).await
            && output.send(wrap(buffer.split().freeze())).await.is_ok()
        {
            buffer.reserve(CHUNK);
        }
    };

    tokio::select! {
        () = inward => {}
        () = outward => {}
    }
}

/// Serves a session of plain WebSocket channels, with one connection to each port.
async fn over_channels(
    pod: Arc<Pod>,
    ports: Vec<NonZeroU16>,
    protocol: Protocol,
    mut socket: WebSocket,
) {
    let (mut sink, mut stream) = (&mut socket).split();
    let (output, mut queued) = mpsc::channel::<Message>(QUEUED_MAX);
    let mut tasks = JoinSet::new();
    let mut inputs = BTreeMap::new();

    for (port, data) in ports.into_iter().zip((0..).step_by(2)) {
        for channel in [data, data + 1] {
            if sink.send(protocol.message(channel, &port.get().to_le_bytes())).await.is_err() {
                return;
            }
        }
        let (sender, input) = mpsc::channel(QUEUED_MAX);
        inputs.insert(data, sender);
        let pod = Arc::clone(&pod);
        let output = output.clone();
        tasks.spawn(async move {
            match pod.dial(port).await {
                Ok(stream) => {
                    copy(stream, input, &output, |bytes| protocol.message(data, &bytes)).await
                }
                Err(why) => _ = output.send(protocol.message(data + 1, why.as_bytes())).await,
            }
        });
    }
    drop(output);

    let writing = async {
        while let Some(message) = queued.recv().await
            && sink.send(message).await.is_ok()
        {}
    };
    let reading = async {
        while let Some(Ok(message)) = stream.next().await {
            if let Some((channel, bytes)) = protocol.split(message)
                && let Some(input) = inputs.get(&channel)
            {
                // Data that arrives after the pod has closed the connection is dropped.
                let _ = input.send(bytes).await;
            }
        }
    };
    tokio::select! {
        () = writing => {}
        () = reading => {}
    }

    // Data that the client sent before disconnecting still reaches the pod.
    drop((sink, stream, inputs, queued));
    let _ = tokio::join!(upgrade::close(socket), tokio::time::timeout(FLUSH, tasks.join_all()));
}

/// The streams of one connection, until both are there.
#[derive(Default)]
struct Pair {
    error: Option<StreamId>,
    data: Option<StreamId>,
}

/// A connection that is being forwarded.
struct Forward {
    /// The queue of bytes for the pod; `None` once the client has sent all.
    input: Option<mpsc::Sender<Bytes>>,
    error: StreamId,
    task: AbortHandle,
}

/// One SPDY session.
struct Session {
    pod: Arc<Pod>,
    replies: mpsc::Sender<Reply>,
    /// The connections that wait for their second stream, by request id.
    pairs: BTreeMap<String, Pair>,
    /// The open connections, by the id of their data stream.
    forwards: BTreeMap<StreamId, Forward>,
    /// The task of each connection, which returns the id of its data stream.
    tasks: JoinSet<StreamId>,
}

/// Serves a SPDY session, in which the client opens connections as it needs them.
async fn over_spdy(pod: Arc<Pod>, mut connection: Connection) {
    let replies = connection.replies.clone();
    let mut session = Session {
        pod,
        replies: replies.clone(),
        pairs: BTreeMap::new(),
        forwards: BTreeMap::new(),
        tasks: JoinSet::new(),
    };

    let reading = async {
        while let Some(frame) = connection.next().await
            && session.handle(frame).await.is_ok()
        {}
    };
    let pinging = async {
        loop {
            tokio::time::sleep(PING_EVERY).await;
            if replies.send(Reply::Ping(2)).await.is_err() {
                break;
            }
        }
    };
    tokio::select! {
        () = reading => {}
        () = pinging => {}
    }

    // Data that the client sent before disconnecting still reaches the pod.
    session.forwards.clear();
    let flushed = async { while session.tasks.join_next().await.is_some() {} };
    let _ = tokio::time::timeout(FLUSH, flushed).await;
}

type Sent = Result<(), mpsc::error::SendError<Reply>>;

impl Session {
    async fn handle(&mut self, frame: Frame) -> Sent {
        while let Some(ended) = self.tasks.try_join_next() {
            if let Ok(data) = ended {
                self.forwards.remove(&data);
            }
        }

        match frame {
            Frame::Open { id, headers } => self.open(id, &headers).await?,
            Frame::Data { id, bytes, fin } => {
                if let Some(forward) = self.forwards.get_mut(&id)
                    && let Some(input) = &forward.input
                    && (input.send(bytes).await.is_err() || fin)
                {
                    forward.input = None;
                }
            }
            Frame::Reset(id) => {
                self.pairs.retain(|_, pair| pair.error.or(pair.data) != Some(id));
                if let Some(forward) = self.forwards.remove(&id) {
                    forward.task.abort();
                    self.replies.send(Reply::Fin(forward.error)).await?;
                }
            }
            Frame::Ping(_) => {}
        }
        Ok(())
    }

    /// Accepts or refuses a new stream. The second stream of a pair starts the connection.
    async fn open(&mut self, id: StreamId, headers: &BTreeMap<String, String>) -> Sent {
        let header = |name| headers.get(name).map_or("", String::as_str);
        let is_data = header("streamtype") == "data";
        let request = match header("requestid") {
            // The oldest clients open the two streams one right after the other.
            "" => id.saturating_sub(if is_data { 2 } else { 0 }).to_string(),
            named => named.to_owned(),
        };
        let mut pair = self.pairs.remove(&request).unwrap_or_default();

        let acceptable = (is_data || header("streamtype") == "error")
            && self.pairs.len() + self.tasks.len() < CONNECTIONS_MAX;
        let port = match header("port").parse::<NonZeroU16>() {
            Ok(port) if acceptable => port,
            _ => return self.replies.send(Reply::Reset(id)).await,
        };
        self.replies.send(Reply::Accept(id)).await?;

        if is_data {
            pair.data = Some(id);
        } else {
            pair.error = Some(id);
        }
        match pair {
            Pair { error: Some(error), data: Some(data) } => self.forward(port, data, error),
            _ => _ = self.pairs.insert(request, pair),
        }
        Ok(())
    }

    fn forward(&mut self, port: NonZeroU16, data: StreamId, error: StreamId) {
        let (sender, input) = mpsc::channel(QUEUED_MAX);
        let pod = Arc::clone(&self.pod);
        let replies = self.replies.clone();
        // A reply that cannot be queued means that the session is over.
        let task = self.tasks.spawn(async move {
            match pod.dial(port).await {
                Ok(stream) => copy(stream, input, &replies, |bytes| Reply::Data(data, bytes)).await,
                Err(why) => _ = replies.send(Reply::Data(error, why.into())).await,
            }
            for id in [data, error] {
                let _ = replies.send(Reply::Fin(id)).await;
            }
            data
        });
        self.forwards.insert(data, Forward { input: Some(sender), error, task });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_read_from_the_query() {
        let read = |query| ports(query).map(|ports| ports.iter().map(|port| port.get()).collect());
        assert_eq!(read("port=80%2C81&x=1&port=82"), Ok(vec![80, 81, 82]));
        for wrong in ["", "port=", "port=0", "port=65536", "port=http"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }

    #[tokio::test]
    async fn a_connection_that_the_pod_leaves_open_ends_after_its_client() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let stream = TcpStream::connect(listener.local_addr().expect("bound")).await;
        let (_, input) = mpsc::channel(1);
        let (output, _client) = mpsc::channel(1);
        let copying = copy(stream.expect("connected"), input, &output, drop);
        tokio::time::timeout(HALF_CLOSED * 3, copying).await.expect("it ends");
    }
}
