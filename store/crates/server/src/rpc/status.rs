//! Maps our three kinds of failure to gRPC statuses. Only this file builds a status from a code,
//! and only it holds etcd's exact messages.
//!
//! Clients map errors by their *text*, so the texts are part of the interface. A [`Refusal`] is the
//! store's deterministic "no", an [`Invalid`] request never reaches it, and [`Unavailable`] means
//! that no response could be had; of a write this can also mean that its fate is unknown.

use std::fmt::Display;

use store_engine::command::{AuthRefusal, Refusal};
use store_engine::fault::Fault;
use store_engine::logging;
use store_raft::{MemberChangeError, Unavailable};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use super::convert::Invalid;
use super::deadline::Malformed;
use crate::auth::{Denied, PasswordError};
use crate::watch::CreateRefusal;

/// The status for a refusal.
pub(crate) fn refusal(refusal: Refusal) -> Status {
    let (code, text) = match refusal {
        Refusal::Compacted { .. } => {
            (Code::OutOfRange, "mvcc: required revision has been compacted")
        }
        Refusal::FutureRevision { .. } => {
            (Code::OutOfRange, "mvcc: required revision is a future revision")
        }
        Refusal::LeaseNotFound => (Code::NotFound, "requested lease not found"),
        Refusal::LeaseExists => (Code::FailedPrecondition, "lease already exists"),
        Refusal::LeaseTtlTooLarge => (Code::OutOfRange, "too large lease TTL"),
        Refusal::EmptyKey => (Code::InvalidArgument, "key is not provided"),
        Refusal::KeyNotFound => (Code::InvalidArgument, "key not found"),
        Refusal::ValueProvided => (Code::InvalidArgument, "value is provided"),
        Refusal::LeaseProvided => (Code::InvalidArgument, "lease is provided"),
        Refusal::DuplicateKey => (Code::InvalidArgument, "duplicate key given in txn request"),
        Refusal::NoSpace => (Code::ResourceExhausted, "mvcc: database space exceeded"),
        Refusal::Corrupt => (Code::DataLoss, "corrupt cluster"),
        Refusal::Auth(refusal) => return auth_refusal(refusal),
    };
    etcd(code, text)
}

/// The status for a refusal about users, roles and permissions.
fn auth_refusal(refusal: AuthRefusal) -> Status {
    let (code, text) = match refusal {
        AuthRefusal::UserNameEmpty => (Code::InvalidArgument, "user name is empty"),
        AuthRefusal::PermissionDenied => (Code::PermissionDenied, "permission denied"),
        AuthRefusal::OldRevision => (Code::InvalidArgument, "revision of auth store is old"),
        AuthRefusal::RootUserMissing => (Code::FailedPrecondition, "root user does not exist"),
        AuthRefusal::RootRoleMissing => {
            (Code::FailedPrecondition, "root user does not have root role")
        }
        AuthRefusal::InvalidManagement => (Code::InvalidArgument, "invalid auth management"),
        AuthRefusal::UserExists => (Code::FailedPrecondition, "user name already exists"),
        AuthRefusal::UserNotFound => (Code::FailedPrecondition, "user name not found"),
        AuthRefusal::RoleNameEmpty => (Code::InvalidArgument, "role name is empty"),
        AuthRefusal::RoleExists => (Code::FailedPrecondition, "role name already exists"),
        AuthRefusal::RoleNotFound => (Code::FailedPrecondition, "role name not found"),
        AuthRefusal::RoleNotGranted => {
            (Code::FailedPrecondition, "role is not granted to the user")
        }
        AuthRefusal::PermissionNotGranted => {
            (Code::FailedPrecondition, "permission is not granted to the role")
        }
    };
    etcd(code, text)
}

/// The status for failed authentication. A user without a password gets a message without a
/// documented code.
pub(crate) fn denied(denied: Denied) -> Status {
    match denied {
        Denied::InvalidToken => etcd(Code::Unauthenticated, "invalid auth token"),
        Denied::Failed => {
            etcd(Code::InvalidArgument, "authentication failed, invalid user ID or password")
        }
        Denied::NoPasswordUser => {
            Status::unknown("auth: authentication failed, password was given for no password user")
        }
        Denied::Busy => unavailable(Unavailable::Overloaded),
        Denied::VerifyOnly => Status::unknown("auth: token signing attempted with verify-only key"),
        Denied::NoTokens => auth_refusal(AuthRefusal::InvalidManagement),
    }
}

/// The status for a password that cannot be hashed, with the message of Go's bcrypt.
pub(crate) fn password(error: PasswordError) -> Status {
    match error {
        PasswordError::TooLong => Status::unknown("bcrypt: password length exceeds 72 bytes"),
        PasswordError::Busy => unavailable(Unavailable::Overloaded),
    }
}

/// A permission was to be granted and none was given.
pub(crate) fn permission_not_given() -> Status {
    etcd(Code::InvalidArgument, "permission not given")
}

/// The status for a method that has no authorization rule.
pub(crate) fn undeclared() -> Status {
    auth_refusal(AuthRefusal::PermissionDenied)
}

/// An error as Go prints it, which is what a canceled watch gives as its reason.
pub(crate) fn go_text(status: &Status) -> String {
    let code = match status.code() {
        Code::InvalidArgument => "InvalidArgument",
        Code::PermissionDenied => "PermissionDenied",
        Code::Unauthenticated => "Unauthenticated",
        // No other code occurs when a watch is denied.
        _ => "Unknown",
    };
    format!("rpc error: code = {code} desc = {}", status.message())
}

/// Keeps the message of an inner call's error and drops its code. etcd's locks and elections do the
/// same, and clients match on the message.
pub(crate) fn without_code(status: Status) -> Status {
    match status.message().starts_with("etcdserver: ") {
        true => Status::unknown(status.message()),
        false => status,
    }
}

/// The status for an invalid request.
pub(crate) fn invalid(invalid: Invalid) -> Status {
    let text = match invalid {
        Invalid::EmptyKey => "key is not provided",
        Invalid::EmptyOp => "key not found",
        Invalid::SortOption => "invalid sort option",
        Invalid::ValueProvided => "value is provided",
        Invalid::LeaseProvided => "lease is provided",
        Invalid::TooManyOps => "too many operations in txn request",
        Invalid::DuplicateKey => "duplicate key given in txn request",
        Invalid::TooLarge => "request is too large",
    };
    etcd(Code::InvalidArgument, text)
}

/// The status for a request without an outcome.
pub(crate) fn unavailable(unavailable: Unavailable) -> Status {
    match unavailable {
        Unavailable::NoLeader { .. } => etcd(Code::Unavailable, "no leader"),
        Unavailable::Stopped => etcd(Code::Unavailable, "server stopped"),
        Unavailable::Timeout | Unavailable::Unknown => etcd(Code::Unavailable, "request timed out"),
        Unavailable::LeaderFailed => {
            etcd(Code::Unavailable, "request timed out, possibly due to previous leader failure")
        }
        Unavailable::Learner => learner(),
        Unavailable::Overloaded => etcd(Code::ResourceExhausted, "too many requests"),
        Unavailable::TooLarge { .. } => invalid(Invalid::TooLarge),
    }
}

/// The RPC is not supported on a learner.
pub(crate) fn learner() -> Status {
    etcd(Code::FailedPrecondition, "rpc not supported for learner")
}

/// The client's deadline has passed.
pub(crate) fn deadline_exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// The `grpc-timeout` header is malformed.
pub(super) fn malformed_timeout(malformed: &Malformed) -> Status {
    let why = match malformed {
        Malformed::TooShort(text) => format!("transport: timeout string is too short: {text:?}"),
        Malformed::TooLong(text) => format!("transport: timeout string is too long: {text:?}"),
        Malformed::Unit(text) => format!("transport: timeout unit is not recognized: {text:?}"),
        Malformed::Number(text) => format!("strconv.ParseUint: parsing {text:?}: invalid syntax"),
    };
    Status::internal(format!("malformed grpc-timeout: {why}"))
}

/// The client's API version is not valid UTF-8.
pub(crate) fn invalid_client_version() -> Status {
    etcd(Code::InvalidArgument, "invalid client api version")
}

/// The `cancel_reason` of a watcher that could not be created.
pub(crate) fn watch_refusal(reason: CreateRefusal) -> String {
    let text = match reason {
        CreateRefusal::Denied(text) => return text,
        CreateRefusal::EmptyRange => "mvcc: watcher range is empty",
        CreateRefusal::DuplicateId => "mvcc: duplicate watch ID provided on the WatchStream",
        CreateRefusal::NegativeStart => "etcdserver: mvcc: required revision has been compacted",
        CreateRefusal::TooMany => "etcdserver: too many watchers on one stream",
    };
    text.to_owned()
}

/// The entry of `Status.errors` while there is no leader.
pub(crate) fn no_leader_text() -> &'static str {
    "etcdserver: no leader"
}

/// Authenticate was called while auth is disabled.
pub(crate) fn auth_not_enabled() -> Status {
    etcd(Code::FailedPrecondition, "authentication is not enabled")
}

/// `RangeStream` cannot sort or filter. As in etcd, the message lacks the usual prefix.
pub(crate) fn stream_unsupported(what: &str) -> Status {
    Status::unimplemented(format!("RangeStream does not support {what}"))
}

/// The status for a refused membership change.
pub(crate) fn members(refusal: MemberChangeError) -> Status {
    let (code, text) = match refusal {
        MemberChangeError::NotFound => (Code::NotFound, "member not found"),
        MemberChangeError::Exists => (Code::FailedPrecondition, "member ID already exist"),
        MemberChangeError::UrlsExist => (Code::FailedPrecondition, "Peer URLs already exists"),
        MemberChangeError::NotLearner => {
            (Code::FailedPrecondition, "can only promote a learner member")
        }
        MemberChangeError::LearnerLags => (
            Code::FailedPrecondition,
            "can only promote a learner member which is in sync with leader",
        ),
        MemberChangeError::TooManyLearners => {
            (Code::FailedPrecondition, "too many learner members in cluster")
        }
        MemberChangeError::TooFewStarted => {
            (Code::FailedPrecondition, "re-configuration failed due to not enough started members")
        }
        MemberChangeError::Unhealthy => (Code::Unavailable, "unhealthy cluster"),
    };
    etcd(code, text)
}

/// The peer URLs are missing or malformed.
pub(crate) fn bad_peer_urls() -> Status {
    etcd(Code::InvalidArgument, "given member URLs are invalid")
}

/// The transferee cannot become the leader.
pub(crate) fn bad_transferee() -> Status {
    etcd(Code::FailedPrecondition, "bad leader transferee")
}

/// Only the leader can be asked to step down.
pub(crate) fn not_leader() -> Status {
    etcd(Code::FailedPrecondition, "not leader")
}

/// The leadership transfer timed out; etcd has no code for it.
pub(crate) fn transfer_timeout() -> Status {
    etcd(Code::Unknown, "request timed out, leader transfer took too long")
}

/// The message that peers send to a removed member, and that it exits with.
pub const REMOVED: &str = "the member has been permanently removed from the cluster";

/// Why a peer's call is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerRefusal {
    /// The caller speaks an incompatible version of the protocol.
    Version,
    /// The caller belongs to another cluster.
    Cluster,
    /// The call is addressed to another member.
    Member,
    /// The caller was removed from the cluster.
    Removed,
    /// The caller has another history id.
    History,
    /// The caller has another history id and was removed, as by `--force-new-cluster`.
    HistoryAndRemoved,
    /// Another process of the same member has a link to this one. The refusal ends with that link.
    Duplicate,
}

impl PeerRefusal {
    fn message(self) -> &'static str {
        match self {
            Self::Version => "incompatible version",
            Self::Cluster => "cluster ID mismatch",
            Self::Member => "to field mismatch",
            Self::Removed => REMOVED,
            Self::History => "history mismatch",
            Self::HistoryAndRemoved => "history mismatch, and the caller was removed",
            Self::Duplicate => {
                "another process is connected with the caller's member ID; if its data directory \
                 was copied, stop the copy"
            }
        }
    }

    /// The refusal's value in the [`PEER_REFUSAL`] metadata.
    fn code(self) -> &'static str {
        match self {
            Self::Version => "version",
            Self::Cluster => "cluster",
            Self::Member => "member",
            Self::Removed => "removed",
            Self::History => "history",
            Self::HistoryAndRemoved => "history-and-removed",
            Self::Duplicate => "duplicate",
        }
    }

    /// The refusal that a failed call stands for.
    pub(crate) fn of(status: &Status) -> Option<Self> {
        use PeerRefusal::{
            Cluster, Duplicate, History, HistoryAndRemoved, Member, Removed, Version,
        };
        let Some(code) = status.metadata().get(PEER_REFUSAL) else {
            return crate::released::peer_refusal::parse(status.message());
        };
        let all = [Version, Cluster, Member, Removed, History, HistoryAndRemoved, Duplicate];
        all.into_iter().find(|refusal| code == refusal.code())
    }
}

/// The metadata that says why a peer's call is refused.
const PEER_REFUSAL: &str = "store-refusal";

/// The status for a refused peer call.
pub(crate) fn peer(refusal: PeerRefusal) -> Status {
    let mut status = Status::failed_precondition(refusal.message());
    status.metadata_mut().insert(PEER_REFUSAL, MetadataValue::from_static(refusal.code()));
    status
}

/// A call to a peer has timed out.
pub(crate) fn peer_timeout() -> Status {
    Status::deadline_exceeded("it does not answer in time")
}

pub(crate) fn snapshot_unsound() -> Status {
    Status::failed_precondition("that member is damaged or stalled itself")
}

/// A call on a link has got no response from its service.
pub(crate) fn link_failed(reason: &str) -> Status {
    Status::unavailable(reason)
}

/// Whether a peer's release does not have the call.
pub(crate) fn is_unknown_call(status: &Status) -> bool {
    status.code() == Code::Unimplemented
}

/// A peer's message lacks a required field.
pub(crate) fn peer_field_missing() -> Status {
    Status::invalid_argument("the message of another member lacks a field")
}

/// Logs why another member's snapshot was rejected, and returns the status for its sender.
pub(crate) fn snapshot_refused(error: &dyn Display) -> Status {
    logging::warn!(%error, "failed to receive a snapshot from another member");
    Status::aborted(error.to_string())
}

/// The store has ended Maintenance.Snapshot to save its disk.
pub(crate) fn snapshot_too_slow() -> Status {
    Status::resource_exhausted(
        "the client took the snapshot so slowly that writes doubled the database's file \
         meanwhile; save it to a faster disk",
    )
}

/// The target version of a downgrade is unsupported, or malformed.
pub(crate) fn downgrade_target(well_formed: bool) -> Status {
    let text = if well_formed {
        "invalid downgrade target version"
    } else {
        "wrong downgrade target version format"
    };
    etcd(Code::InvalidArgument, text)
}

/// An action outside the enum.
pub(crate) fn unknown_action() -> Status {
    etcd(Code::Unknown, "unknown method")
}

/// Defragmenting failed; unless the store has stopped, it goes on with what it had.
pub(crate) fn defragment(error: &dyn std::error::Error) -> Status {
    logging::error!(%error, "defragmenting failed");
    Status::internal(format!("defragmenting failed: {error}"))
}

/// Why a lock or election call fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueRefusal {
    /// The lease ended while its owner waited for the lock.
    Expired,
    /// The election has no leader.
    NoLeader,
    /// The caller has lost the election's key.
    NotLeader,
    /// The request does not say which leader it speaks for.
    LeaderMissing,
}

/// The status for a failed lock or election call. etcd gives it no code, and clients match on the
/// message.
pub(crate) fn queue(refusal: QueueRefusal) -> Status {
    Status::unknown(match refusal {
        QueueRefusal::Expired => "mutex: session is expired",
        QueueRefusal::NoLeader => "election: no leader",
        QueueRefusal::NotLeader => "election: not leader",
        QueueRefusal::LeaderMissing => "\"leader\" field must be provided",
    })
}

/// An unknown service or method, with grpc-go's message.
pub(crate) fn unknown_method(service: &str, method: &str, known_service: bool) -> Status {
    if known_service {
        Status::unimplemented(format!("unknown method {method} for service {service}"))
    } else {
        Status::unimplemented(format!("unknown service {service}"))
    }
}

/// A service that the health protocol does not know.
pub(crate) fn unknown_health_service() -> Status {
    Status::not_found("unknown service")
}

/// Converts tonic's OutOfRange for an oversized message into grpc-go's ResourceExhausted, which
/// clients expect. `None` for any other response.
pub(crate) fn oversize<B>(response: &http::Response<B>, code: Code) -> Option<Status> {
    let message = response.headers().get("grpc-message")?.to_str().ok()?;
    if code != Code::OutOfRange || !message.starts_with("Error,%20decoded") {
        return None;
    }
    let mut sizes = message.split("%20").filter_map(|word| word.parse::<u64>().ok());
    Some(message_too_large(sizes.next()?, sizes.next()?))
}

/// A message that is larger than it may be.
pub(crate) fn message_too_large(bytes: impl Display, bytes_max: impl Display) -> Status {
    let text = format!("grpc: received message larger than max ({bytes} vs. {bytes_max})");
    Status::resource_exhausted(text)
}

/// A response that is too long for gRPC's length prefix.
pub(crate) fn response_too_large() -> Status {
    Status::resource_exhausted("grpc: trying to send message larger than max")
}

/// A request that ends before its message does, or without one.
pub(crate) fn incomplete(empty: bool) -> Status {
    Status::internal(if empty { "the request has no message" } else { "the message is cut short" })
}

/// The status for a request that cannot be decoded. Only transactions nest, so reaching the
/// decoder's recursion limit is reported as too many operations.
pub(crate) fn undecodable(error: &dyn std::error::Error) -> Status {
    let text = error.to_string();
    match text.ends_with("recursion limit reached") {
        true => invalid(Invalid::TooManyOps),
        false => Status::internal(text),
    }
}

/// A message has a compressed flag that its request's `grpc-encoding` does not allow.
pub(crate) fn bad_compression(flag: u8) -> Status {
    Status::internal(match flag {
        1 => "compressed flag is 1, but the request has no grpc-encoding".to_owned(),
        _ => format!("compressed flag is {flag}; valid flags are 0 and 1"),
    })
}

/// A `grpc-encoding` other than gzip. This text and the next two are those of streaming calls,
/// which tonic writes.
pub(crate) fn unknown_compression(encoding: &str) -> Status {
    let text = format!("Content is compressed with `{encoding}` which isn't supported");
    let mut status = Status::unimplemented(text);
    let accepted = MetadataValue::from_static("gzip,identity");
    status.metadata_mut().insert("grpc-accept-encoding", accepted);
    status
}

/// A compressed message is not valid gzip.
pub(crate) fn bad_gzip(error: &std::io::Error) -> Status {
    Status::internal(format!("Error decompressing: {error}, while sending request"))
}

/// A compressed message grows beyond the limit.
pub(crate) fn decompressed_too_large(bytes_max: usize) -> Status {
    Status::resource_exhausted(format!(
        "Error decompressing: size limit, of {bytes_max} bytes, exceeded while decompressing message"
    ))
}

/// A panic in a handler.
pub(crate) fn handler_panicked() -> Status {
    Status::internal("the request failed inside the server; it is logged there")
}

/// The disk or an invariant failed while answering.
pub(crate) fn fault(error: &dyn std::error::Error) -> Status {
    logging::error!(%error, "a read failed");
    match error.to_string() {
        damage if damage.starts_with(Fault::DAMAGED) => Status::data_loss(damage),
        _ => Status::internal("the store could not be read; see the server's log"),
    }
}

/// Why the JSON gateway fails a request itself.
pub(super) enum GatewayError<'a> {
    NotFound,
    MethodNotAllowed,
    /// The value of a `Grpc-Timeout` header that cannot be parsed.
    InvalidTimeout(&'a str),
    /// The first JSON object of the body did not arrive in time.
    RequestTimeout,
    /// The body is not a JSON object.
    Syntax(&'a str),
    /// The JSON does not fit the request message.
    InvalidMessage(&'a dyn Display),
    TooLarge,
    /// The client disconnected.
    Canceled,
    /// A unary call succeeded without a message.
    NoResponse,
    /// The response cannot be converted to JSON.
    Unencodable(&'a dyn Display),
}

/// The status for an error of the JSON gateway.
pub(super) fn gateway(error: GatewayError<'_>) -> Status {
    match error {
        GatewayError::NotFound => Status::not_found("Not Found"),
        GatewayError::MethodNotAllowed => Status::unimplemented("Method Not Allowed"),
        GatewayError::InvalidTimeout(value) => {
            Status::invalid_argument(format!("invalid grpc-timeout: {value}"))
        }
        GatewayError::RequestTimeout => {
            Status::deadline_exceeded("the request did not come in time")
        }
        GatewayError::Syntax(what) => Status::invalid_argument(what),
        GatewayError::InvalidMessage(error) => Status::invalid_argument(format!("proto: {error}")),
        GatewayError::TooLarge => {
            Status::resource_exhausted("grpc: received message larger than max")
        }
        GatewayError::Canceled => Status::cancelled("context canceled"),
        GatewayError::NoResponse => Status::internal("the server sent no message"),
        GatewayError::Unencodable(error) => {
            Status::internal(format!("an answer could not be written as JSON: {error}"))
        }
    }
}

fn etcd(code: Code, text: &str) -> Status {
    Status::new(code, format!("etcdserver: {text}"))
}
