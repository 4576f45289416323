//! Brings a pushed image to a CRI runtime, which can only pull from a registry.
//!
//! For the time of one pull, a port on loopback passes the runtime's requests on to the masters. It
//! serves only that image's repository, and only with a password that the runtime gets with the
//! pull. The runtime then knows the image as `127.0.0.1:PORT/` and its real name.

use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONNECTION, RANGE, TRANSFER_ENCODING, WWW_AUTHENTICATE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use ring::digest::{SHA256, digest};
use tokio::net::{TcpListener, TcpStream};

use images::registry::{Credential, MasterResponse, Masters};
use images::{Login, Reference};
use object_model::image_name::pushed;
use streams::http1::{self, ServeOptions};

const USER: &str = "kubelet";
const CONNECTIONS_MAX: usize = 32;

/// The name of a pushed image that the runtime knows as `name`; `None` for any other image.
pub(super) fn real_name(name: &Reference) -> Option<Reference> {
    let text = name.to_string();
    let (_port, rest) = text.strip_prefix("127.0.0.1:")?.split_once('/')?;
    Reference::parse(rest).ok().filter(|real| real.registry() == pushed::REGISTRY)
}

/// A registry on loopback that lasts for one pull.
pub(super) struct Relay {
    listener: TcpListener,
    /// The name by which the runtime pulls the image.
    pub(super) name: Reference,
    pub(super) login: Login,
    route: Arc<Route>,
    /// The folders that were made for this relay in containerd's configuration.
    host_dirs: Vec<PathBuf>,
}

/// Which requests a relay accepts, and where it sends them.
struct Route {
    masters: Arc<dyn Masters>,
    /// The only repository that is served, as `NAMESPACE/NAME`.
    repository: String,
    /// The `Authorization` header that each request must have.
    authorization: String,
}

impl Relay {
    pub(super) async fn open(masters: Arc<dyn Masters>, image: &Reference) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let name = Reference::parse(&format!("{}/{image}", listener.local_addr()?));
        let name = name.map_err(io::Error::other)?;

        let password = hex::encode(rand::random::<[u8; 32]>());
        let authorization =
            format!("Basic {}", BASE64_STANDARD.encode(format!("{USER}:{password}")));
        let route = Route { masters, repository: image.repository().to_owned(), authorization };
        let credential = Credential::Basic { username: USER.to_owned(), password };
        let login = Login { credential, private: false };
        Ok(Self { listener, name, login, route: Arc::new(route), host_dirs: Vec::new() })
    }

    /// Keeps containerd from sending the pull to the `server` of a `_default/hosts.toml`. That file
    /// applies to each registry without a folder of its own, so the relay gets an empty one.
    pub(super) fn exempt_from_default_hosts(&mut self, config_dirs: &[PathBuf]) {
        for config_dir in config_dirs.iter().filter(|dir| dir.join("_default").exists()) {
            let host_dir = config_dir.join(self.name.registry());
            match std::fs::create_dir_all(&host_dir) {
                Ok(()) => self.host_dirs.push(host_dir),
                // The pull still succeeds if the file lists only mirrors.
                Err(error) => {
                    logging::warn!(dir = %host_dir.display(), %error, "cannot exempt a pushed image from _default/hosts.toml");
                }
            }
        }
    }

    /// Serves the runtime's requests. Dropping the future ends all connections.
    pub(super) async fn serve(&self) -> ! {
        let handle = |stream, _| serve_connection(Arc::clone(&self.route), stream);
        base::accept::serve(&self.listener, CONNECTIONS_MAX, handle).await
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        for host_dir in &self.host_dirs {
            // Fails for a folder with files, which is somebody else's.
            let _ = std::fs::remove_dir(host_dir);
        }
    }
}

async fn serve_connection(route: Arc<Route>, stream: TcpStream) -> hyper::Result<()> {
    let _ = stream.set_nodelay(true);
    let handle = move |request: Request<_>| {
        let route = Arc::clone(&route);
        let request = request.map(drop);
        async move { route.respond(&request).await }
    };
    http1::serve(stream, ServeOptions::default(), handle).await
}

impl Route {
    async fn respond(&self, request: &Request<()>) -> MasterResponse {
        // Digests are compared, so that the time of the comparison reveals nothing.
        let given = request.headers().get(AUTHORIZATION).map_or(&[][..], HeaderValue::as_bytes);
        let [given, wanted] =
            [given, self.authorization.as_bytes()].map(|header| digest(&SHA256, header));
        if given.as_ref() != wanted.as_ref() {
            let mut refusal = plain(StatusCode::UNAUTHORIZED, String::new());
            let challenge = HeaderValue::from_static("Basic realm=\"kubelet\"");
            refusal.headers_mut().insert(WWW_AUTHENTICATE, challenge);
            return refusal;
        }

        let Some(forwarded) = self.forwarded(request) else {
            return plain(StatusCode::NOT_FOUND, "this port serves one image".to_owned());
        };
        match self.masters.send(forwarded).await {
            Ok(mut response) => {
                for name in [CONNECTION, TRANSFER_ENCODING, WWW_AUTHENTICATE] {
                    response.headers_mut().remove(name);
                }
                // The master may have answered in HTTP/2.
                *response.version_mut() = request.version();
                response
            }
            Err(why) => plain(StatusCode::BAD_GATEWAY, format!("no master answers: {why}")),
        }
    }

    /// The request to a master; `None` unless it reads a manifest or a blob of the repository.
    fn forwarded(&self, request: &Request<()>) -> Option<Request<Bytes>> {
        let repository = &self.repository;
        let prefix = format!("/v2/{}/{repository}/", pushed::REGISTRY);
        let (kind, name) = request.uri().path().strip_prefix(&prefix)?.split_once('/')?;
        let is_read = [Method::GET, Method::HEAD].contains(request.method())
            && ["manifests", "blobs"].contains(&kind)
            && (object_model::image_name::valid_digest(name)
                || object_model::image_name::valid_tag(name));
        if !is_read {
            return None;
        }

        let path = format!("/v2/{repository}/{kind}/{name}");
        let mut forwarded = Request::builder().method(request.method()).uri(path);
        for name in [ACCEPT, RANGE] {
            for value in request.headers().get_all(&name) {
                forwarded = forwarded.header(&name, value);
            }
        }
        forwarded.body(Bytes::new()).ok()
    }
}

fn plain(status: StatusCode, text: String) -> MasterResponse {
    let mut response = Response::new(Full::from(text).map_err(|never| match never {}).boxed());
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;

    use super::*;

    /// Responds with the path that it was asked for.
    struct Echo;

    impl Masters for Echo {
        fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<MasterResponse, String>> {
            Box::pin(async move { Ok(plain(StatusCode::OK, request.uri().to_string())) })
        }
    }

    #[tokio::test]
    async fn beside_default_hosts_the_relay_has_a_folder_while_it_lasts() {
        let top = tempfile::tempdir().unwrap();
        let config_dirs = ["with", "without"].map(|name| top.path().join(name));
        std::fs::create_dir_all(config_dirs[0].join("_default")).unwrap();
        let image = Reference::parse(&format!("{}/a/shop:v1", pushed::REGISTRY)).unwrap();
        let mut relay = Relay::open(Arc::new(Echo), &image).await.unwrap();

        relay.exempt_from_default_hosts(&config_dirs);
        let own = config_dirs[0].join(relay.listener.local_addr().unwrap().to_string());
        assert!(own.is_dir() && !config_dirs[1].exists());
        drop(relay);
        assert!(!own.exists());
    }

    #[tokio::test]
    async fn only_reads_of_one_repository_with_the_password_reach_the_masters() {
        let image = Reference::parse(&format!("{}/a/shop:v1", pushed::REGISTRY)).unwrap();
        let relay = Relay::open(Arc::new(Echo), &image).await.unwrap();
        assert_eq!(real_name(&relay.name), Some(image.clone()));
        for other in [image, Reference::parse("127.0.0.1:5000/r.io/a/shop").unwrap()] {
            assert_eq!(real_name(&other), None);
        }

        let right = relay.route.authorization.as_str();
        for (method, path, authorization, status) in [
            ("GET", "a/shop/manifests/v1", right, 200),
            ("GET", "a/shop/manifests/v1", "Basic a3ViZWxldDo=", 401),
            ("DELETE", "a/shop/manifests/v1", right, 404),
            ("GET", "b/shop/manifests/v1", right, 404),
            ("GET", "a/shop/tags/list", right, 404),
            ("GET", "a/shop/blobs/../../../b/shop/manifests/v1", right, 404),
        ] {
            let request = Request::builder().method(method).header(AUTHORIZATION, authorization);
            let request = request.uri(format!("/v2/{}/{path}", pushed::REGISTRY)).body(()).unwrap();
            let response = relay.route.respond(&request).await;
            assert_eq!(response.status(), status, "{method} {path}");
            let body = response.into_body().collect().await.unwrap().to_bytes();
            assert_eq!(body == format!("/v2/{path}"), status == 200, "{method} {path}");
        }
    }
}
