//! The gRPC health check, `grpc.health.v1.Health/Check`.

use std::time::Duration;

use object_model::ip::join_host_port;
use tonic::Code;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

/// Memory is reserved for whatever length an answer announces, up to this.
const ANSWER_BYTES_MAX: usize = 10 << 10;

/// Checks whether `service` is serving; the error is the probe's failure message.
pub(super) async fn check(
    address: &str,
    port: u16,
    service: &str,
    limit: Duration,
) -> Result<(), String> {
    let server = join_host_port(address, port);
    let endpoint = Endpoint::from_shared(format!("http://{server}"))
        .and_then(|endpoint| endpoint.user_agent("kube-probe/1.37"))
        .map_err(|error| error.to_string())?;

    // Upstream retries until the timeout, and then reports this message.
    let Ok(Ok(channel)) = tokio::time::timeout(limit, endpoint.connect()).await else {
        return Err(format!(
            "timeout: failed to connect service \"{server}\" within {}s: context deadline exceeded",
            limit.as_secs()
        ));
    };

    let request = HealthCheckRequest { service: service.to_owned() };
    let mut client = HealthClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
    let response = tokio::time::timeout(limit, client.check(request)).await;
    match response {
        Err(_) => Err(timed_out(limit)),
        Ok(Err(status)) => Err(match status.code() {
            Code::Unimplemented => format!(
                "error: this server does not implement the grpc health protocol \
                 (grpc.health.v1.Health): {}",
                status.message()
            ),
            Code::DeadlineExceeded => timed_out(limit),
            code => format!(
                "error: health rpc probe failed: rpc error: code = {code:?} desc = {}",
                status.message()
            ),
        }),
        Ok(Ok(response)) => match response.into_inner().status() {
            ServingStatus::Serving => Ok(()),
            other => Err(format!("service unhealthy (responded with \"{}\")", other.as_str_name())),
        },
    }
}

fn timed_out(limit: Duration) -> String {
    format!("timeout: health rpc did not complete within {}s", limit.as_secs())
}
