//! Any unary call of the gRPC service, on a link: whoever can exchange Raft's messages can also
//! renew leases, change the members and look up tokens.

use std::collections::HashMap;
use std::future::ready;
use std::sync::Arc;

use bytes::{BufMut as _, BytesMut};
use http::{HeaderMap, HeaderValue};
use http_body_util::{BodyExt as _, Full};
use proto::peer::{UnaryRequest, UnaryResponse, link_request::Call, link_response::Reply};
use tonic::body::Body;
use tonic::{Request, Status};

use super::super::PeerService;
use super::Link;
use crate::rpc::router::dispatch;
use crate::rpc::status;
use crate::rpc::unary::PREFIX;

/// Makes the call of a generated client.
pub(in crate::rpc::peer) async fn call(
    link: Arc<Link>,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, Status> {
    let path = request.uri().path().to_owned();
    let message = request.into_body().collect().await?.to_bytes().slice(PREFIX..);
    let UnaryResponse { metadata, message } =
        match link.call(Call::Unary(UnaryRequest { path, message })).await {
            Reply::Unary(response) => response,
            Reply::Error(reason) => return Err(status::link_failed(&reason)),
            _ => return Err(status::link_failed("its response is malformed")),
        };

    let mut frame = BytesMut::with_capacity(PREFIX + message.len());
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.len()).expect("a link's frames are smaller"));
    frame.put_slice(&message);
    let success = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from(0))]);
    let body = Full::new(frame.freeze()).with_trailers(ready(Some(Ok(success))));

    let mut response = http::Response::new(Body::new(body));
    *response.headers_mut() = HeaderMap::try_from(&metadata).unwrap_or_default();
    Ok(response)
}

/// Serves a call as the gRPC service does.
pub(super) async fn serve(service: PeerService, request: UnaryRequest) -> Reply {
    let UnaryRequest { path, message } = request;
    let response = match dispatch::peer_unary(service, &path, Request::new(message)).await {
        Ok(response) => response,
        Err(status) => return Reply::Error(status.message().to_owned()),
    };

    let mut metadata = HashMap::new();
    for (name, value) in response.metadata().as_ref() {
        metadata.extend(value.to_str().map(|value| (name.to_string(), value.to_owned())));
    }
    Reply::Unary(UnaryResponse { metadata, message: response.get_ref().message() })
}
