//! gRPC's health checking protocol. A member reports SERVING unless it is stalled.
//!
//! There is one service to ask about, the one without a name, as in etcd. `List` came to the
//! protocol later than the crate that the other two calls are taken from, so its messages are
//! written here.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use store_raft::Unavailable;
use tokio::time::sleep;
use tonic::Status;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::{Member, status};

/// Has no fields: all services are listed.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ListRequest {}

/// Every service and how it is.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ListResponse {
    #[prost(btree_map = "string, message", tag = "1")]
    statuses: BTreeMap<String, HealthCheckResponse>,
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

pub(super) struct HealthService(pub(super) Arc<Member>);

impl HealthService {
    pub(super) fn list(&self, _: tonic::Request<ListRequest>) -> tonic::Response<ListResponse> {
        let statuses = BTreeMap::from([(String::new(), of(&self.0, ""))]);
        tonic::Response::new(ListResponse { statuses })
    }
}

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
