//! `orchestrator image relay`: a registry on a local port, which is a namespace of the cluster's.
//!
//! Docker speaks plain HTTP to `localhost` and needs no login there. The relay adds the user's
//! credentials, so it serves only that user and root, as whom Docker's daemon runs, and no browser.

use std::io::Write as _;
use std::net::Ipv4Addr;

use anyhow::Context as _;
use bytes::Bytes;
use http::header::{
    ACCEPT, CONNECTION, CONTENT_RANGE, CONTENT_TYPE, HOST, LINK, LOCATION, ORIGIN, RANGE,
    TRANSFER_ENCODING, WWW_AUTHENTICATE,
};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::net::{TcpListener, TcpStream};

use crate::hosting;
use crate::registry::{CHUNK_BYTES, Registry, location};
use streams::http1::{self, ServeOptions};
use streams::local::{Peer, is_local_host};
use user_client::Body;

/// Each holds at most one chunk.
const CONNECTIONS_MAX: usize = 64;

/// The flags of `image relay`.
#[derive(Debug, clap::Args)]
#[group(id = "relay")]
pub struct Args {
    /// The port on 127.0.0.1; 0 takes a free one
    #[arg(long, default_value_t = 5050)]
    port: u16,
    #[command(flatten)]
    connection: user_client::Options,
}

pub(crate) async fn run(args: &Args) -> anyhow::Result<()> {
    let registry = Registry::connect(&args.connection).await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await;
    let listener = listener.with_context(|| {
        format!("cannot listen on port {}; choose another with --port", args.port)
    })?;
    let host = format!("localhost:{}", listener.local_addr()?.port());
    let interrupted = crate::interruption()?;
    let published = hosting::publish(&registry.client, &host).await.inspect_err(|error| {
        let _ = writeln!(
            std::io::stderr(),
            "Warning: Tilt and the like will not find the relay: {error}"
        );
    });
    let namespace = registry.namespace();
    let context = registry.client.context();
    writeln!(
        std::io::stdout(),
        "{host} leads to namespace {namespace} of context {context:?}:\n  \
         docker push {host}/shop:v2    then a pod can have `image: shop:v2`\n\
         Ctrl-C stops the relay."
    )?;
    let handle = |stream: TcpStream, client| {
        let registry = registry.clone();
        async move {
            let server = stream.local_addr().ok()?;
            let peer = Peer { client, server };
            serve(registry, stream, peer.is_our_user() || peer.user() == Some(0)).await.ok()
        }
    };
    tokio::select! {
        _ = base::accept::serve(&listener, CONNECTIONS_MAX, handle) => {}
        () = interrupted => {}
    }
    if let Ok(published) = published {
        hosting::withdraw(&registry.client, &published).await;
    }
    Ok(())
}

async fn serve(registry: Registry, stream: TcpStream, is_trusted: bool) -> hyper::Result<()> {
    let _ = stream.set_nodelay(true);
    let options = ServeOptions { keep_alive: is_trusted, ..ServeOptions::default() };
    let handle = move |request: Request<Incoming>| {
        let registry = registry.clone();
        async move {
            match refusal(is_trusted, request.headers()) {
                Some(why) => error(StatusCode::FORBIDDEN, "DENIED", why),
                None => forward(&registry, request).await.unwrap_or_else(|why| {
                    error(StatusCode::BAD_GATEWAY, "UNAVAILABLE", &format!("{why:#}"))
                }),
            }
        }
    };
    http1::serve(stream, options, handle).await
}

/// A browser runs as the user, and sends what any web page asks it to.
fn refusal(is_trusted: bool, headers: &HeaderMap) -> Option<&'static str> {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    if !is_trusted {
        Some("the relay serves only root and the user who has started it")
    } else if !host.is_some_and(is_local_host)
        || headers.contains_key(ORIGIN)
        || headers.contains_key("sec-fetch-site")
    {
        Some("the relay serves no web pages, and is reached as localhost")
    } else {
        None
    }
}

fn error(status: StatusCode, code: &str, message: &str) -> Response<Body> {
    let errors = serde_json::json!({"errors": [{"code": code, "message": message}]});
    let response = Response::builder().status(status).header(CONTENT_TYPE, "application/json");
    response.body(errors.to_string().into_bytes().into()).expect("the head is valid")
}

/// The path and query at the cluster; `None` for what is not a path of the distribution API.
fn in_namespace(uri: &Uri, namespace: &str) -> Option<String> {
    let rest = uri.path().strip_prefix("/v2")?;
    if rest.is_empty() || rest == "/" {
        return Some("/v2/".to_owned());
    }
    let decoded = base::text::percent_decode(rest.strip_prefix('/')?)?;
    if decoded.split('/').any(|segment| segment == "..") {
        return None;
    }
    let mut query = url::form_urlencoded::Serializer::new(String::new());
    for (name, value) in url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
        let value = if name == "from" { format!("{namespace}/{value}").into() } else { value };
        query.append_pair(&name, &value);
    }
    let query = Some(query.finish()).filter(|query| !query.is_empty());
    Some(format!(
        "/v2/{namespace}{rest}{}",
        query.map(|query| format!("?{query}")).unwrap_or_default()
    ))
}

async fn forward(
    registry: &Registry,
    request: Request<Incoming>,
) -> anyhow::Result<Response<Body>> {
    let Some(path) = in_namespace(request.uri(), registry.namespace()) else {
        return Ok(error(StatusCode::NOT_FOUND, "UNSUPPORTED", "the relay has no such path"));
    };
    let mut response = send_in_chunks(registry, path, request).await?;
    if response.status() == StatusCode::UNAUTHORIZED {
        let why = "the cluster no longer accepts the relay's credentials; start it again";
        return Ok(error(StatusCode::FORBIDDEN, "DENIED", why));
    }
    let headers = response.headers_mut();
    for name in [CONNECTION, TRANSFER_ENCODING, WWW_AUTHENTICATE] {
        headers.remove(name);
    }
    for name in [LOCATION, LINK] {
        if let Some(value) = headers.get_mut(name) {
            *value = value.to_str()?.replacen(&registry.path(""), "/v2/", 1).try_into()?;
        }
    }
    Ok(response)
}

/// The user's client sends only bodies that are in memory. So a large blob goes as the chunks of an
/// upload, of which the last has the request's own method.
async fn send_in_chunks(
    registry: &Registry,
    mut path: String,
    request: Request<Incoming>,
) -> anyhow::Result<Response<Body>> {
    let (mut head, mut body) = request.into_parts();
    loop {
        let (chunk, is_last) = read_chunk(&mut body).await?;
        let (resource, query) = path.split_once('?').unwrap_or((path.as_str(), ""));
        let is_last = is_last || !resource.contains("/blobs/uploads");
        if !is_last && head.method == Method::POST {
            let started = registry.send(Request::post(resource), Bytes::new()).await?;
            if started.status() != StatusCode::ACCEPTED {
                return Ok(started);
            }
            (head.method, path) = (Method::PUT, format!("{}?{query}", location(&started)?));
        }
        let method = if is_last { head.method.clone() } else { Method::PATCH };
        let mut request = Request::builder().method(method).uri(&path);
        for name in [ACCEPT, CONTENT_TYPE, CONTENT_RANGE, RANGE] {
            for value in head.headers.get_all(&name) {
                request = request.header(&name, value);
            }
        }
        // It has placed the first chunk; the others follow that one.
        head.headers.remove(CONTENT_RANGE);
        let response = registry.send(request, chunk).await?;
        if is_last || response.status() != StatusCode::ACCEPTED {
            return Ok(response);
        }
    }
}

/// About a chunk of a body, and whether the body has ended.
async fn read_chunk(body: &mut Incoming) -> hyper::Result<(Bytes, bool)> {
    let mut chunk = Vec::new();
    while chunk.len() < CHUNK_BYTES {
        let Some(frame) = body.frame().await else { return Ok((chunk.into(), true)) };
        chunk.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    Ok((chunk.into(), false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_stays_in_the_namespace() {
        for (uri, expected) in [
            ("/v2/", Some("/v2/")),
            ("/v2/shop/tags/list", Some("/v2/a/shop/tags/list")),
            ("/v2/shop/blobs/uploads/?from=b", Some("/v2/a/shop/blobs/uploads/?from=a%2Fb")),
            ("/v2/_masters/blobs", Some("/v2/a/_masters/blobs")),
            ("/v2/../api/v1/secrets", None),
            ("/v2/%2e%2e/b/shop/tags/list", None),
            ("/v2x/shop/tags/list", None),
            ("/api/v1/secrets", None),
        ] {
            assert_eq!(in_namespace(&Uri::from_static(uri), "a").as_deref(), expected, "{uri}");
        }
    }

    #[test]
    fn other_users_and_web_pages_are_refused() {
        let is_served = |is_trusted, headers: &[(&str, &str)]| {
            let headers =
                headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            refusal(is_trusted, &headers.collect()).is_none()
        };
        let local = ("host", "localhost:5050");
        assert!(is_served(true, &[local]));
        assert!(!is_served(false, &[local]));
        assert!(!is_served(true, &[("host", "rebound.example:5050")]));
        assert!(!is_served(true, &[local, ("origin", "https://example.org")]));
        assert!(!is_served(true, &[local, ("sec-fetch-site", "cross-site")]));
    }
}
