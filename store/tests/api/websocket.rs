//! The JSON gateway over WebSockets.

use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::Value;
use store::config::Allowed;
use store::config::urls::Url;
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async};

use super::*;

const KEY: &str = r#"{"key":"aw=="}"#;
const WATCH: &str = r#"{"create_request":{"key":"aw=="}}"#;

async fn start(change: impl FnOnce(&mut Config)) -> World {
    World::start_with(|config| {
        config.listen.client_urls = vec![Url::parse("http://127.0.0.1:0").expect("a URL")];
        change(config);
    })
    .await
}

struct Client(WebSocketStream<TcpStream>);

impl Client {
    async fn open(world: &World, path: &str) -> Self {
        Self::open_with(world, path, &[]).await.expect("it is accepted")
    }

    /// The error is the HTTP status of a refusal.
    async fn open_with(
        world: &World,
        path: &str,
        headers: &[(&'static str, &str)],
    ) -> Result<Self, u16> {
        let mut request = format!("ws://store/v3/{path}").into_client_request().expect("a URL");
        for (name, value) in headers {
            request.headers_mut().insert(*name, value.parse().expect("a header"));
        }
        let socket = TcpStream::connect(world.node.addresses()[0]).await.expect("a connection");
        match client_async(request, socket).await {
            Ok((socket, _)) => Ok(Self(socket)),
            Err(Error::Http(response)) => Err(response.status().as_u16()),
            Err(error) => panic!("the handshake broke: {error}"),
        }
    }

    async fn send(&mut self, message: impl Into<Message>) -> &mut Self {
        self.0.send(message.into()).await.expect("sent");
        self
    }

    async fn next(&mut self) -> Message {
        self.0.next().await.expect("no end").expect("no error")
    }

    async fn json(&mut self) -> Value {
        let Message::Text(text) = self.next().await else { panic!("not a text message") };
        assert!(text.ends_with('}'), "{text}");
        serde_json::from_str(&text).expect("JSON")
    }

    async fn close_code(mut self) -> u16 {
        let Message::Close(Some(frame)) = self.next().await else { panic!("not a close frame") };
        frame.code.into()
    }
}

/// Goal: requests and responses alternate on one socket, however the requests are cut into
/// messages, until the member stops.
#[tokio::test]
async fn a_watch_streams_both_ways_until_the_stop() {
    let world = start(|_| ()).await;
    let idle = Client::open(&world, "watch").await;
    let mut client = Client::open(&world, "watch").await;
    assert_eq!(client.send(WATCH).await.json().await["result"]["created"], true);
    world.put("k", &"vvv".repeat(50_000)).await;
    assert_eq!(client.json().await["result"]["events"][0]["kv"]["value"], "dnZ2".repeat(50_000));
    assert_eq!(
        client.send(Message::Ping("p".into())).await.next().await,
        Message::Pong("p".into())
    );
    client.send(r#"{"cancel_request":"#).await.send(&b"{}}"[..]).await;
    assert_eq!(client.json().await["result"]["canceled"], true);
    tokio::join!(world.stop(), async {
        assert_eq!(client.json().await["error"]["message"], "etcdserver: server stopped");
        assert_eq!([client.close_code().await, idle.close_code().await], [1001; 2]);
    });
}

/// Goal: the call ends with its socket. Here only one call may be open at a time.
#[tokio::test]
async fn a_client_that_leaves_frees_its_call() {
    let world = start(|config| config.listen.max_concurrent_streams = 1).await;
    for says_goodbye in [true, false, true] {
        let mut client = Client::open(&world, "watch").await;
        assert_eq!(client.send(WATCH).await.json().await["result"]["created"], true);
        if says_goodbye {
            assert!(client.send(Message::Close(None)).await.next().await.is_close());
        }
    }
    world.stop().await;
}

#[tokio::test]
async fn bad_requests_are_explained_before_the_close() {
    let world = start(|_| ()).await;
    let mut client = Client::open(&world, "nowhere").await;
    assert_eq!(client.json().await["message"], "Not Found");
    assert_eq!(client.close_code().await, 1000);
    let mut client = Client::open(&world, "kv/put").await;
    assert_eq!(client.send("nonsense").await.json().await["code"], 3);
    assert_eq!(client.close_code().await, 1000);
    let mut client = Client::open(&world, "watch").await;
    // Only the header of a frame, which announces 8 MiB.
    let header = [0x81, 0xff, 0, 0, 0, 0, 0, 0x80, 0, 0, 1, 2, 3, 4];
    tokio::io::AsyncWriteExt::write_all(client.0.get_mut(), &header).await.expect("sent");
    assert_eq!(client.close_code().await, 1009);
    world.stop().await;
}

#[tokio::test]
async fn the_token_is_a_cookie_or_a_subprotocol() {
    const PROTOCOL: &str = "sec-websocket-protocol";
    let world = start(|_| ()).await;
    let token = world.enable_auth().await;
    let (bearer, cookie) = (format!("Bearer, {token}"), format!("a=b; token={token}"));
    let cases: [(&[_], _); 5] = [
        (&[], Some("etcdserver: user name is empty")),
        (&[("authorization", &*token)], Some("etcdserver: user name is empty")),
        (&[(PROTOCOL, &*bearer)], None),
        (&[("cookie", &*cookie)], None),
        (&[(PROTOCOL, &*bearer), ("cookie", "token=x")], Some("etcdserver: invalid auth token")),
    ];
    for (headers, error) in cases {
        let mut client = Client::open_with(&world, "kv/put", headers).await.expect("accepted");
        let response = client.send(KEY).await.json().await;
        assert_eq!(response["message"].as_str(), error, "{headers:?}");
        assert_eq!(response["header"].is_object(), error.is_none());
        assert_eq!(client.close_code().await, 1000);
    }
    world.stop().await;
}

#[tokio::test]
async fn the_handshake_checks_host_origin_and_version() {
    let world = start(|config| {
        let only = |name: &str| Allowed::Only([name.to_owned()].into());
        (config.http.hosts, config.http.cors) = (only("store"), only("http://listed"));
    })
    .await;
    for (header, refusal) in [
        (("host", "store"), None),
        (("host", "other"), Some(421)),
        (("origin", "http://listed"), None),
        (("origin", "http://store"), None),
        (("origin", "http://store:8080"), Some(403)),
        (("origin", "null"), Some(403)),
        (("sec-websocket-version", "8"), Some(400)),
    ] {
        assert_eq!(
            Client::open_with(&world, "watch", &[header]).await.err(),
            refusal,
            "{header:?}"
        );
    }
    world.stop().await;
    let world = start(|config| config.http.gateway = false).await;
    assert_eq!(Client::open_with(&world, "watch", &[]).await.err(), Some(404));
    world.stop().await;
}
