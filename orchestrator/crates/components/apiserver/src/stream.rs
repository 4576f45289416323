//! Streams: `pods/NAME/exec`, `attach` and `portforward` passed on to the kubelet, and logs in frames.
//!
//! The kubelet is the other end of a session. This server authenticates and authorizes the request,
//! forwards the client's handshake, and then copies bytes both ways without parsing them, which
//! preserves back-pressure. A handshake that the kubelet refuses is an ordinary error response.

use base64::Engine as _;
use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use http::{HeaderMap, Response, StatusCode};
use http_body_util::BodyExt as _;
use tokio_tungstenite::tungstenite::Message;

use super::dispatch::{AuthorizedRequest, Server};
use super::limits::Permit;
use super::respond::{self, Body};
use super::route::{Query, Target};
use super::{backend, log};
use api::{Key, Status, kinds};
use streams::shares::Owner;
use streams::upgrade::{self, Upgrade, WebSocket};

/// Whether the path is a pod's `exec`, `attach` or `portforward`.
pub(crate) fn is_streaming(target: &Target) -> bool {
    target.resource == "pods"
        && matches!(target.subresource.as_deref(), Some("exec" | "attach" | "portforward"))
}

/// Connects a client to a program in a container, or to ports of a pod.
pub(crate) async fn handle(
    server: &Server,
    mut request: AuthorizedRequest,
    slot: Option<Permit>,
) -> Result<Response<Body>, Status> {
    let (Some(namespace), Some(name)) = (&request.target.namespace, &request.target.name) else {
        return Err(Status::no_such_path());
    };
    let pod = server.registry.get(&kinds::POD, &Key::namespaced(namespace, name)).await?;

    let path = match request.target.subresource.as_deref().unwrap_or_default() {
        "portforward" => {
            let ports = request.query.all("ports").map(|ports| format!("port={}", escape(ports)));
            format!("/portForward/{namespace}/{name}?{}", ports.collect::<Vec<_>>().join("&"))
        }
        what => {
            let container = log::container(&pod, request.query.get("container"))?;
            format!("/{what}/{namespace}/{name}/{container}?{}", kubelet_query(&request.query))
        }
    };

    let Some(node) = pod.text("/spec/nodeName").filter(|node| !node.is_empty()) else {
        return Err(Status::bad_request(format!("pod {name} does not have a host assigned")));
    };
    let node = server.registry.get(&kinds::NODE, &Key::cluster(node)).await?;

    let handshake = request.headers.iter().filter(|(name, _)| upgrade::is_handshake(name));
    let mut headers: HeaderMap =
        handshake.map(|(name, value)| (name.clone(), value.clone())).collect();
    headers.extend(request.upgrade.iter().flat_map(Upgrade::headers));

    let owner = Owner::of(&request.actor);
    let expected = StatusCode::SWITCHING_PROTOCOLS;
    let agreed = backend::call_kubelet(server, &owner, &node, &path, headers, expected);
    Ok(agreed.await?.relay(server, request.upgrade.take(), slot))
}

/// The query for the kubelet, in the names that upstream's kubelets take.
fn kubelet_query(query: &Query) -> String {
    let names = [("stdin", "input"), ("stdout", "output"), ("stderr", "error"), ("tty", "tty")];
    let flags = names.iter().filter(|(ours, _)| query.flag(ours));
    let flags = flags.map(|(_, theirs)| format!("{theirs}=1"));
    let command = query.all("command").map(|argument| format!("command={}", escape(argument)));
    flags.chain(command).collect::<Vec<_>>().join("&")
}

/// Percent-encodes all but what is safe everywhere.
fn escape(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~/".contains(&byte);
    let escaped = |byte| if plain(byte) { char::from(byte).into() } else { format!("%{byte:02X}") };
    text.bytes().map(escaped).collect()
}

/// Sends a response's body as WebSocket messages, if the client asked for that. An error response
/// is returned unchanged.
pub(crate) fn framed(
    response: Response<Body>,
    upgrade: Option<Upgrade>,
    headers: &HeaderMap,
) -> Result<Response<Body>, Status> {
    let Some(upgrade) = upgrade.filter(Upgrade::is_websocket) else { return Ok(response) };
    if response.status() != StatusCode::OK {
        return Ok(response);
    }

    let mut offered = upgrade::offered(headers);
    let chosen = match offered.next() {
        None => "",
        Some(first) => [first]
            .into_iter()
            .chain(offered)
            .find_map(|name| TEXT_PROTOCOLS.into_iter().find(|known| *known == name))
            .ok_or_else(|| {
                Status::bad_request(format!(
                    "requested protocol(s) are not supported; supports {TEXT_PROTOCOLS:?}"
                ))
            })?,
    };

    let base64 = |bytes| Message::text(base64::engine::general_purpose::STANDARD.encode(bytes));
    let message: fn(Bytes) -> Message =
        if chosen == TEXT_PROTOCOLS[1] { base64 } else { Message::Binary };
    over_websocket(response.into_body(), upgrade, headers, chosen, message)
}

/// Agrees to a WebSocket, on which each frame of `body` is one message.
pub(super) fn over_websocket(
    body: Body,
    upgrade: Upgrade,
    headers: &HeaderMap,
    chosen: &str,
    message: fn(Bytes) -> Message,
) -> Result<Response<Body>, Status> {
    let send = move |socket| send_frames(socket, body, message);
    let agreed = upgrade.accept(headers, chosen, send).map_err(Status::bad_request)?;
    Ok(agreed.map(|()| respond::full(Bytes::new())))
}

/// One stream, as it is or as text.
const TEXT_PROTOCOLS: [&str; 2] = ["binary.k8s.io", "base64.binary.k8s.io"];

async fn send_frames(mut socket: WebSocket, mut body: Body, message: fn(Bytes) -> Message) {
    let (mut sink, mut stream) = (&mut socket).split();
    let sending = async {
        while let Some(Ok(frame)) = body.frame().await {
            let Ok(bytes) = frame.into_data() else { continue };
            if sink.send(message(bytes)).await.is_err() {
                break;
            }
        }
    };
    // Reading answers the client's pings, and tells when it leaves.
    let listening = async { while let Some(Ok(_)) = stream.next().await {} };

    tokio::select! {
        () = sending => {}
        () = listening => return,
    }
    drop((sink, stream));
    upgrade::close(socket).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_query_is_written_in_the_kubelets_words() {
        let query = "command=sh&command=a+b%26%3D%0a&stdin=true&stdout=1&tty=false&container=c&x=y";
        let query = Query::parse(query).expect("well formed");
        assert_eq!(kubelet_query(&query), "input=1&output=1&command=sh&command=a%20b%26%3D%0A");
        assert_eq!(escape("é/x"), "%C3%A9/x");
    }
}
