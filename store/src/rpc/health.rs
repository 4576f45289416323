//! gRPC's health checking protocol. A member that can respond reports SERVING.
//!
//! There is one service to ask about, the one without a name, as in etcd. `List` came to the
//! protocol later than the crate that the other two calls are taken from, so its messages are
//! written here.

use std::collections::BTreeMap;

use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};
use http::{Request, Response};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tower::{Service as _, service_fn};

use super::status;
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
    stopping: CancellationToken,
) -> Response<Body> {
    if request.uri().path().ends_with("/List") {
        let all = |_: tonic::Request<ListRequest>| std::future::ready(Ok(everything()));
        let mut grpc = tonic::server::Grpc::new(proto::Codec::default())
            .max_decoding_message_size(bytes_max)
            .accept_compressed(CompressionEncoding::Gzip)
            .send_compressed(CompressionEncoding::Gzip);
        return grpc.unary(service_fn(all), request).await;
    }
    let mut health = HealthServer::new(HealthService { stopping })
        .accept_compressed(CompressionEncoding::Gzip)
        .send_compressed(CompressionEncoding::Gzip);
    health.call(request).await.unwrap_or_else(|never| match never {})
}

fn everything() -> tonic::Response<ListResponse> {
    tonic::Response::new(ListResponse { statuses: BTreeMap::from([(String::new(), of(""))]) })
}

/// The serving status of a service.
fn of(service: &str) -> HealthCheckResponse {
    let status = match service {
        "" => ServingStatus::Serving,
        _ => ServingStatus::ServiceUnknown,
    };
    HealthCheckResponse { status: status.into() }
}

#[derive(Clone, Debug)]
struct HealthService {
    stopping: CancellationToken,
}

#[tonic::async_trait]
impl Health for HealthService {
    async fn check(
        &self,
        request: tonic::Request<HealthCheckRequest>,
    ) -> Result<tonic::Response<HealthCheckResponse>, Status> {
        match request.into_inner().service.as_str() {
            "" => Ok(tonic::Response::new(of(""))),
            _ => Err(status::unknown_health_service()),
        }
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    /// Sends the serving status once, since it never changes, and ends when the member stops.
    async fn watch(
        &self,
        request: tonic::Request<HealthCheckRequest>,
    ) -> Result<tonic::Response<Self::WatchStream>, Status> {
        let now = of(&request.into_inner().service);
        let now = stream::once(std::future::ready(Ok(now)));
        let stopped = self.stopping.clone().cancelled_owned();
        let stopped = stopped.map(|()| Err(status::unavailable(Unavailable::Stopped)));
        Ok(tonic::Response::new(now.chain(stream::once(stopped)).boxed()))
    }
}
