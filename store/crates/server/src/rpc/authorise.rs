//! The authorization layer: every RPC passes through it before it does anything.
//!
//! ```text
//! request ──▶ the method's rule ([`rule`])
//!         ──▶ authenticate the caller, by token or certificate ([`Member::caller`])
//!         ──▶ the permissions this request requires (`machine::auth::needs`) ──▶ permitted?
//! ```
//!
//! Each method has a declared [`Rule`]. Rules that do not depend on the request (any authenticated
//! user; root only) are checked before dispatch, so that the service cannot forget them. The others
//! are [`Rule::Content`]: the service converts the request and calls [`Member::allow`] or
//! [`Caller::may`], or proposes it, which checks too. A method without a rule is denied to
//! everyone.
//!
//! Writes are authorized twice: here, so that a denied write costs no log entry, and by the state
//! machine when they are applied, for which the command carries its sender. Reads are authorized
//! against the same view that serves them.
//!
//! While auth is disabled all this costs one look at a flag.

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use store_engine::command::{Login, Refusal, Sender};
use store_engine::engine::View;
use store_engine::machine::auth::needs::{Requirement, Requirements};
use store_engine::machine::lease::Leases;
use tonic::{Request, Status};

use super::{Member, ThroughGateway, status};
use crate::tls::PeerCertificate;

/// The authorization rule of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// No authentication is needed.
    Public,
    /// Any authenticated user.
    Login,
    /// Users with the role `root`.
    Root,
    /// Depends on the request's content: the service checks.
    Content,
    /// Implemented by calls of other methods, each of which checks.
    Steps,
}

/// The rule of a method; `None` if it has not been declared.
pub(crate) fn rule(path: &str) -> Option<Rule> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    Some(match (service, method) {
        ("grpc.health.v1.Health", _) => Rule::Public,
        ("etcdserverpb.KV", "Range" | "RangeStream" | "Put" | "DeleteRange" | "Txn") => {
            Rule::Content
        }
        ("etcdserverpb.KV", "Compact") => Rule::Root,
        ("etcdserverpb.Watch", "Watch") => Rule::Content,
        ("etcdserverpb.Lease", "LeaseGrant") => Rule::Login,
        (
            "etcdserverpb.Lease",
            "LeaseRevoke" | "LeaseKeepAlive" | "LeaseTimeToLive" | "LeaseLeases",
        ) => Rule::Content,
        ("etcdserverpb.Cluster", "MemberList") => Rule::Login,
        (
            "etcdserverpb.Cluster",
            "MemberAdd" | "MemberRemove" | "MemberUpdate" | "MemberPromote",
        ) => Rule::Root,
        ("etcdserverpb.Maintenance", "Status") => Rule::Login,
        ("etcdserverpb.Maintenance", "Alarm") => Rule::Content,
        (
            "etcdserverpb.Maintenance",
            "Defragment" | "Hash" | "HashKV" | "Snapshot" | "MoveLeader" | "Downgrade",
        ) => Rule::Root,
        ("etcdserverpb.Auth", "Authenticate" | "AuthStatus") => Rule::Public,
        ("etcdserverpb.Auth", "UserGet" | "RoleGet") => Rule::Content,
        (
            "etcdserverpb.Auth",
            "AuthEnable"
            | "AuthDisable"
            | "UserAdd"
            | "UserList"
            | "UserDelete"
            | "UserChangePassword"
            | "UserGrantRole"
            | "UserRevokeRole"
            | "RoleAdd"
            | "RoleList"
            | "RoleDelete"
            | "RoleGrantPermission"
            | "RoleRevokePermission",
        ) => Rule::Root,
        ("v3lockpb.Lock", "Lock" | "Unlock") => Rule::Steps,
        ("v3electionpb.Election", "Campaign" | "Proclaim" | "Leader" | "Observe" | "Resign") => {
            Rule::Steps
        }
        _ => return None,
    })
}

/// The credentials of a request. Streams keep them, since a token may expire during a stream.
#[derive(Clone, Default)]
pub(crate) struct Credentials {
    token: Option<String>,
    certificate: Option<PeerCertificate>,
}

/// Request extension: the token has already been looked up at the other members.
#[derive(Clone, Copy, Debug)]
pub(super) struct TokenLookedUp;

/// The header that gRPC clients send, and the one that the gateway passes on.
const TOKEN_HEADERS: [&str; 2] = ["token", "authorization"];

impl Credentials {
    pub(crate) fn of<T>(request: &Request<T>) -> Self {
        let header = |name| request.metadata().get(name)?.to_str().ok();
        Self::new(header, request.extensions())
    }

    fn new<'a>(
        header: impl Fn(&'static str) -> Option<&'a str>,
        extensions: &http::Extensions,
    ) -> Self {
        let token = TOKEN_HEADERS.into_iter().find_map(&header);
        let token = token.map(|token| token.strip_prefix("Bearer ").unwrap_or(token).to_owned());

        // A gateway, ours or another, acts for a client that does not own the certificate.
        let relayed =
            extensions.get::<ThroughGateway>().is_some() || header("grpcgateway-accept").is_some();
        let certificate = if relayed { None } else { extensions.get().cloned() };
        Self { token, certificate }
    }
}

/// The authenticated sender of a request, which its commands will carry. `None` without
/// credentials, and while auth is disabled.
#[derive(Clone, Debug, Default)]
pub(crate) struct Caller(Option<Sender>);

impl Caller {
    /// Authorizes a request against a view. A view has no leases: use [`Member::allow`] for
    /// requests that touch them.
    pub(crate) fn may(&self, view: &View, request: &impl Requirements) -> Result<(), Refusal> {
        let auth = view.auth();
        if !auth.enabled() {
            return Ok(());
        }

        let by = self.0.as_ref();
        Ok(request.each(&mut |need| {
            assert!(
                !matches!(need, Requirement::Lease(..)),
                "a view does not know what is attached"
            );
            auth.permits(by, need, &Leases::default())
        })?)
    }

    pub(super) fn into_sender(self) -> Option<Sender> {
        self.0
    }
}

impl Member {
    /// Enforces the method's [`Rule`], before the request is decoded.
    pub(super) fn check_method<B>(&self, request: &http::Request<B>) -> Result<(), Status> {
        if !self.reader.auth_enabled() {
            return Ok(());
        }

        let need = match rule(request.uri().path()) {
            Some(Rule::Public | Rule::Content | Rule::Steps) => return Ok(()),
            Some(Rule::Login) => Requirement::Login,
            Some(Rule::Root) => Requirement::Root,
            None => return Err(status::undeclared()),
        };

        let header = |name| request.headers().get(name)?.to_str().ok();
        let credentials = Credentials::new(header, request.extensions());
        self.allow(&self.authenticate_caller(&credentials)?, &need)
    }

    /// The request's token, if this member cannot validate it yet: another member may have issued
    /// it, or it is newer than the applied auth revision.
    pub(super) fn unknown_token<B>(&self, request: &http::Request<B>) -> Option<String> {
        if self.raft.may_skip_read_index() || request.extensions().get::<TokenLookedUp>().is_some()
        {
            return None;
        }

        let header = |name| request.headers().get(name)?.to_str().ok();
        let token = Credentials::new(header, request.extensions()).token?;
        let is_newer = self.gate.entry_of(&token)? > self.raft.status().applied;
        let is_unknown = is_newer || (self.reader.auth_enabled() && self.gate.is_strange(&token));
        if is_unknown { Some(token) } else { None }
    }

    /// Catches up with the token's auth revision, and looks the token up at the other members.
    pub(super) async fn look_up_token(&self, token: &str) {
        // The token's issuer may have finished a long entry that this member still applies.
        let entry = self.gate.entry_of(token).unwrap_or(0);
        let is_busy = self.raft.watchdog().is_applying_long();
        tokio::select! {
            biased;
            () = self.wait_applied(entry) => {}
            () = self.raft.wait_for_auth_commands(entry), if is_busy => {}
        }

        let others = self.others();
        let mut responses: FuturesUnordered<_> =
            others.iter().map(|other| self.peers.look_up_token(other, token)).collect();
        while self.gate.is_strange(token)
            && let Some(response) = responses.next().await
        {
            if let Ok(Some(login)) = response {
                self.cache_peer_token(token, login);
            }
        }
    }

    /// Looks up the token of an open stream again: installing a snapshot drops this member's
    /// tokens.
    pub(super) async fn refresh_token(&self, credentials: &Credentials) {
        if let Some(token) = &credentials.token
            && self.reader.auth_enabled()
            && !self.raft.is_sole_voter()
            && self.gate.is_strange(token)
        {
            Box::pin(self.look_up_token(token)).await;
        }
    }

    /// Caches a token that another member vouched for. A reply from an older auth revision is
    /// ignored: that member may not know yet that the token is invalid.
    pub(super) fn cache_peer_token(&self, token: &str, Login { user, revision }: Login) {
        let is_current = || revision >= self.reader.view().auth().revision();
        if is_current() {
            self.gate.cache_token(token, user);
            // A change that was applied meanwhile missed this token.
            if !is_current() {
                self.gate.forget(token);
            }
        }
    }

    /// Replicates a new simple token to a majority of the voters, so that it outlives this member.
    pub(super) async fn share_token(&self, token: &str, login: Login) {
        if self.raft.is_sole_voter() || self.gate.entry_of(token).is_none() {
            return;
        }

        let others = self.other_voters();
        let mut responses: FuturesUnordered<_> = others
            .iter()
            .map(|other| self.peers.share_token(other, token, login.clone()))
            .collect();

        // A voter counts itself towards the majority; a learner does not.
        let mut missing = match self.raft.is_learner() {
            true => others.len() / 2 + 1,
            false => others.len().div_ceil(2),
        };
        while missing > 0
            && let Some(response) = responses.next().await
        {
            missing -= usize::from(response.is_ok());
        }
    }

    /// Authenticates a request; fails if its token is invalid.
    pub(crate) fn caller<T>(&self, request: &Request<T>) -> Result<Caller, Status> {
        if !self.reader.auth_enabled() {
            return Ok(Caller::default());
        }
        self.authenticate_caller(&Credentials::of(request))
    }

    /// Authenticates credentials. A token takes precedence over a certificate, even an invalid
    /// token.
    pub(crate) fn authenticate_caller(&self, credentials: &Credentials) -> Result<Caller, Status> {
        let view = self.reader.view();
        let auth = view.auth();
        if !auth.enabled() {
            return Ok(Caller::default());
        }

        let certificate =
            if self.gate.names_count() { credentials.certificate.as_ref() } else { None };
        let login = match (&credentials.token, certificate) {
            (Some(token), _) => {
                Some(self.gate.authenticate_token(token, auth).map_err(status::denied)?)
            }
            (None, Some(certificate)) => certificate
                .common_name()
                .map(|name| Login { user: name.to_owned(), revision: auth.revision() }),
            (None, None) => None,
        };
        Ok(Caller(login.map(Sender::User)))
    }

    /// Authorizes a request against the current state.
    pub(crate) fn allow(&self, caller: &Caller, request: &impl Requirements) -> Result<(), Status> {
        self.check(caller, request).map_err(status::refusal)
    }

    /// Like [`Self::allow`], but returns the refusal itself.
    pub(super) fn check(
        &self,
        caller: &Caller,
        request: &impl Requirements,
    ) -> Result<(), Refusal> {
        if !self.reader.auth_enabled() {
            return Ok(());
        }

        let view = self.reader.view();
        let by = caller.0.as_ref();
        Ok(request.each(&mut |need| match need {
            // Only these need the keys attached to leases.
            Requirement::Lease(..) => self.reader.permits(by, need),
            need => view.auth().permits(by, need, &Leases::default()),
        })?)
    }
}
