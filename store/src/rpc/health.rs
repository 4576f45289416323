//! gRPC's health checking protocol. A member reports SERVING unless it is stalled.
//!
//! There is one service to ask about, the one without a name, as in etcd. `List` came to the
//! protocol later than the crate that the other two calls are taken from, so its messages are
//! written here.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use http::{Request, Response};
use tokio::time::sleep;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tower::{Service as _, service_fn};

use super::{Member, status};
use crate::raft::Unavailable;

/// Has no fields: all services are listed.
#[derive(Clone, PartialEq, prost::Message)]
struct ListRequest {}

/// Every service and how it is.
#[derive(Clone, PartialEq, prost::Message)]
struct ListResponse {
    #[prost(btree_map = "string, message", tag = "1")]
    statuses: BTreeMap<String, HealthCheckResponse>,
}

/// Answers a call of the protocol.
pub(super) async fn handle(
    request: Request<Body>,
    bytes_max: usize,
    member: Arc<Member>,
) -> Response<Body> {
    if request.uri().path().ends_with("/List") {
        let all = |_: tonic::Request<ListRequest>| std::future::ready(Ok(everything(&member)));
        let mut grpc = tonic::server::Grpc::new(proto::Codec::default())
            .max_decoding_message_size(bytes_max)
            .accept_compressed(CompressionEncoding::Gzip)
            .send_compressed(CompressionEncoding::Gzip);
        return grpc.unary(service_fn(all), request).await;
    }
    let mut health = HealthServer::new(HealthService(member))
        .accept_compressed(CompressionEncoding::Gzip)
        .send_compressed(CompressionEncoding::Gzip);
    health.call(request).await.unwrap_or_else(|never| match never {})
}

fn everything(member: &Member) -> tonic::Response<ListResponse> {
    let statuses = BTreeMap::from([(String::new(), of(member, ""))]);
    tonic::Response::new(ListResponse { statuses })
}

/// The serving status of a service.
fn of(member: &Member, service: &str) -> HealthCheckResponse {
    let status = match service {
        "" if member.raft.watchdog().check_health().is_err() => ServingStatus::NotServing,
        "" => ServingStatus::Serving,
        _ => ServingStatus::ServiceUnknown,
    };
    HealthCheckResponse { status: status.into() }
}

struct HealthService(Arc<Member>);

#[tonic::async_trait]
impl Health for HealthService {
    async fn check(
        &self,
        request: tonic::Request<HealthCheckRequest>,
    ) -> Result<tonic::Response<HealthCheckResponse>, Status> {
        match request.into_inner().service.as_str() {
            "" => Ok(tonic::Response::new(of(&self.0, ""))),
            _ => Err(status::unknown_health_service()),
        }
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    /// Sends the serving status and each change of it, and ends when the member stops.
    async fn watch(
        &self,
        request: tonic::Request<HealthCheckRequest>,
    ) -> Result<tonic::Response<Self::WatchStream>, Status> {
        let watched = (Arc::clone(&self.0), request.into_inner().service, None);
        let changes = stream::try_unfold(watched, |(member, service, sent)| async move {
            loop {
                let now = of(&member, &service);
                if sent != Some(now.status) {
                    let sent = Some(now.status);
                    return Ok(Some((now, (member, service, sent))));
                }
                // Polls, because a blocked Raft thread announces nothing.
                let pause = sleep(member.election_timeout / 2);
                if member.stopping.run_until_cancelled(pause).await.is_none() {
                    return Err(status::unavailable(Unavailable::Stopped));
                }
            }
        });
        Ok(tonic::Response::new(changes.boxed()))
    }
}
