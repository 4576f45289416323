//! Startup, readiness and liveness probes.
//!
//! [`Schedule`] is the pure part: when to probe, and when the results reach a threshold.
//! [`probe_once`] runs one probe: an exec in the container, an HTTP request, a gRPC health check or
//! a TCP connection.

mod grpc;
pub mod http;
mod schedule;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, ExecAction, Probe};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use tokio::net::TcpStream;
use tokio::time::timeout;

use container_runtime::{PodRuntime, RuntimeError};
use object_model::ip::join_host_port;
use pod_spec::budget::Budget;
pub use schedule::{Schedule, ScheduleUpdate};

/// The type of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeType {
    /// Tells whether the container has started. The other probes wait for this one.
    Startup,
    /// Tells whether the container may get traffic.
    Readiness,
    /// Tells whether the container has to be restarted.
    Liveness,
}

impl ProbeType {
    /// The capitalized name used in events.
    pub fn text(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Readiness => "Readiness",
            Self::Liveness => "Liveness",
        }
    }
}

/// The container's probe of this type, if it has one.
pub fn of(container: &Container, probe_type: ProbeType) -> Option<&Probe> {
    match probe_type {
        ProbeType::Startup => container.startup_probe.as_ref(),
        ProbeType::Readiness => container.readiness_probe.as_ref(),
        ProbeType::Liveness => container.liveness_probe.as_ref(),
    }
}

/// A probe's timing, defaults filled in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The time before the first probe.
    pub initial_delay: Duration,
    /// The time between two probes.
    pub period: Duration,
    /// The time that one probe may take.
    pub timeout: Duration,
}

/// The timing of a probe.
pub fn timing(probe: &Probe) -> Timing {
    // Zero means the default, as an absent field does.
    let seconds = |value: Option<i32>, default: u64| {
        let given = value.and_then(|seconds| u64::try_from(seconds).ok());
        Duration::from_secs(given.filter(|seconds| *seconds > 0).unwrap_or(default))
    };
    Timing {
        initial_delay: seconds(probe.initial_delay_seconds, 0),
        period: seconds(probe.period_seconds, 10),
        timeout: seconds(probe.timeout_seconds, 1),
    }
}

/// A running container, as probes and hooks reach it.
#[derive(Debug, Clone)]
pub struct ProbeTarget {
    pub id: String,
    pub container: Container,
    /// The pod's IP address.
    pub address: IpAddr,
    pub runtime: Arc<dyn PodRuntime>,
}

/// The result of one probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeResult {
    /// The probe succeeded.
    Success,
    /// The probe succeeded, with a message for a warning event.
    Warning(String),
    /// The probe failed, with its output.
    Failure(String),
    /// The probe could not be run, which says nothing about the container.
    Unknown(String),
}

/// Runs a probe once.
pub async fn probe_once(probe: &Probe, target: &ProbeTarget) -> ProbeResult {
    let limit = timing(probe).timeout;
    let container = &target.container;
    let address = target.address.to_string();

    if let Some(action) = &probe.exec {
        return run_exec_probe(action, target, limit).await;
    }

    if let Some(action) = &probe.http_get {
        return match http::Get::new(action, container, &address, "probe") {
            Ok(get) => run_http_probe(get, limit).await,
            Err(message) => ProbeResult::Unknown(message),
        };
    }

    if let Some(action) = &probe.grpc {
        let Ok(port) = u16::try_from(action.port) else {
            return ProbeResult::Unknown(format!("invalid port number: {}", action.port));
        };
        let service = action.service.as_deref().unwrap_or_default();
        return match grpc::check(&address, port, service, limit).await {
            Ok(()) => ProbeResult::Success,
            Err(message) => ProbeResult::Failure(message),
        };
    }

    let Some(action) = &probe.tcp_socket else {
        return ProbeResult::Unknown("missing probe handler".to_owned());
    };
    let host = action.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(&address);
    let port = match port(&action.port, container) {
        Ok(port) => port,
        Err(message) => return ProbeResult::Unknown(message),
    };
    match timeout(limit, dial(host, port)).await {
        Ok(Ok(_)) => ProbeResult::Success,
        Ok(Err(message)) => ProbeResult::Failure(message),
        Err(_) => {
            ProbeResult::Failure(format!("dial tcp {}: i/o timeout", join_host_port(host, port)))
        }
    }
}

/// The most bytes that all `$(NAME)` together may insert into the command of a probe.
const COMMAND_BYTES_MAX: usize = 128 << 10;

/// Runs an exec probe: the exit code decides the result, the output is its message.
async fn run_exec_probe(action: &ExecAction, target: &ProbeTarget, limit: Duration) -> ProbeResult {
    let command = match probe_command(action, &target.container) {
        Ok(command) => command,
        Err(message) => return ProbeResult::Unknown(message),
    };

    match target.runtime.exec_sync(&target.id, &command, limit).await {
        Ok(done) if done.code == 0 => ProbeResult::Success,
        Ok(done) => ProbeResult::Failure(String::from_utf8_lossy(&done.text).into_owned()),
        Err(RuntimeError::TimedOut(limit)) => ProbeResult::Failure(format!(
            "command timed out: \"{}\" timed out after {}s",
            command.join(" "),
            limit.as_secs()
        )),
        Err(error) => ProbeResult::Unknown(error.to_string()),
    }
}

/// The command of an exec probe. Only variables with a literal value in the spec are expanded.
fn probe_command(action: &ExecAction, container: &Container) -> Result<Vec<String>, String> {
    let variables = container.env.iter().flatten();
    let literal: BTreeMap<&str, &str> = variables
        .filter_map(|variable| Some((variable.name.as_str(), variable.value.as_deref()?)))
        .collect();

    let budget = Budget::new("the probe's command", COMMAND_BYTES_MAX);
    let expand = |word: &String| budget.expand(word, |name| literal.get(name).copied());
    action.command.iter().flatten().map(|word| expand(word).map_err(|error| error.0)).collect()
}

async fn run_http_probe(get: http::Get, limit: Duration) -> ProbeResult {
    let late = format!(
        "Get \"{}\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)",
        get.url()
    );
    match timeout(limit, get.send()).await {
        Err(_) => ProbeResult::Failure(late),
        Ok(Err(error)) => ProbeResult::Failure(error.to_string()),
        Ok(Ok(response)) if response.status.is_success() => ProbeResult::Success,
        Ok(Ok(response)) if response.status.is_redirection() => ProbeResult::Warning(format!(
            "Probe terminated redirects, Response body: {}",
            response.body
        )),
        // Without the body, which may hold data that must not appear in events.
        Ok(Ok(response)) => ProbeResult::Failure(format!(
            "HTTP probe failed with statuscode: {}",
            response.status.as_u16()
        )),
    }
}

/// Opens a connection; the error reads as Go's does.
async fn dial(host: &str, port: u16) -> Result<TcpStream, String> {
    TcpStream::connect((host, port)).await.map_err(|error: io::Error| {
        let text = error.raw_os_error().map_or_else(
            || error.to_string(),
            |code| nix::errno::Errno::from_raw(code).desc().to_lowercase(),
        );
        format!("dial tcp {}: connect: {text}", join_host_port(host, port))
    })
}

/// A port by number, or by its name in the container.
fn port(port: &IntOrString, container: &Container) -> Result<u16, String> {
    let number = match port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => container
            .ports
            .iter()
            .flatten()
            .find(|port| port.name.as_deref() == Some(name))
            .map(|port| port.container_port)
            .ok_or_else(|| format!("port \"{name}\" not found"))?,
    };
    let valid = u16::try_from(number).ok().filter(|port| *port > 0);
    valid.ok_or_else(|| format!("invalid port number: {number}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    fn container() -> Container {
        let ports = json!([{"name": "web", "containerPort": 80}]);
        serde_json::from_value(json!({"name": "c", "ports": ports})).expect("a container")
    }

    async fn result(probe: Value) -> ProbeResult {
        let probe = serde_json::from_value(probe).expect("a probe");
        let target = ProbeTarget {
            id: "c-0".into(),
            container: container(),
            address: IpAddr::from([127, 0, 0, 1]),
            runtime: Arc::new(shim::Shim::at("/nonexistent")),
        };
        probe_once(&probe, &target).await
    }

    #[test]
    fn ports_go_by_name_too() {
        let named = |name: &str| port(&IntOrString::String(name.into()), &container());
        assert_eq!(named("web"), Ok(80));
        assert_eq!(named("no"), Err("port \"no\" not found".to_owned()));
        assert_eq!(port(&IntOrString::Int(81), &container()), Ok(81));
        assert!(port(&IntOrString::Int(0), &container()).is_err());
    }

    #[tokio::test]
    async fn http_answers_are_judged_by_their_status() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let port = listener.local_addr().expect("has an address").port();
        let answers = ["204 No Content", "500 Oh", "302 Found\r\nLocation: http://localhost/"];
        let server = async {
            for result in answers {
                let (mut stream, _) = listener.accept().await.expect("accepts");
                let _ = stream.read(&mut [0_u8; 512]).await;
                let text = format!("HTTP/1.1 {result}\r\nConnection: close\r\n\r\n");
                stream.write_all(text.as_bytes()).await.expect("writes");
            }
        };
        let client = async {
            let probe = || json!({"httpGet": {"port": port}});
            [result(probe()).await, result(probe()).await, result(probe()).await]
        };
        let ((), [success, bad, doubtful]) = tokio::join!(server, client);
        assert_eq!(success, ProbeResult::Success);
        assert_eq!(bad, ProbeResult::Failure("HTTP probe failed with statuscode: 500".to_owned()));
        assert!(matches!(doubtful, ProbeResult::Warning(_)), "{doubtful:?}");
    }

    #[tokio::test]
    async fn a_refused_connection_reads_as_everywhere() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let port = listener.local_addr().expect("has an address").port();
        assert_eq!(result(json!({"tcpSocket": {"port": port}})).await, ProbeResult::Success);
        drop(listener);
        let refused = format!("dial tcp 127.0.0.1:{port}: connect: connection refused");
        let dialled = result(json!({"tcpSocket": {"port": port}})).await;
        assert_eq!(dialled, ProbeResult::Failure(refused.clone()));
        let got = result(json!({"httpGet": {"port": port, "path": "x"}})).await;
        assert_eq!(
            got,
            ProbeResult::Failure(format!("Get \"http://127.0.0.1:{port}/x\": {refused}"))
        );
    }

    #[tokio::test]
    async fn what_cannot_be_asked_says_nothing_about_the_container() {
        assert!(matches!(
            result(json!({"tcpSocket": {"port": "no"}})).await,
            ProbeResult::Unknown(_)
        ));
        assert!(matches!(result(json!({})).await, ProbeResult::Unknown(_)));
        let command = json!({"exec": {"command": ["true"]}});
        assert!(matches!(result(command).await, ProbeResult::Unknown(_)), "its shim is gone");
    }

    #[tokio::test]
    async fn grpc_servers_tell_whether_a_service_serves() {
        let (reporter, health) = tonic_health::server::health_reporter();
        reporter.set_service_status("up", tonic_health::ServingStatus::Serving).await;
        reporter.set_service_status("down", tonic_health::ServingStatus::NotServing).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let port = listener.local_addr().expect("has an address").port();
        let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
        let server = tonic::transport::Server::builder();
        let asking = async {
            let probe = |service: &str| json!({"grpc": {"port": port, "service": service}});
            [result(probe("up")).await, result(probe("down")).await]
        };
        let [up, down] = tokio::select! {
            answers = asking => answers,
            _ = server.serve_with_incoming(health, incoming) => panic!("the server ended"),
        };
        assert_eq!(up, ProbeResult::Success);
        let why = "service unhealthy (responded with \"NOT_SERVING\")";
        assert_eq!(down, ProbeResult::Failure(why.to_owned()));
    }
}
