//! Authentication: passwords, tokens, client certificates.
//!
//! A client logs in once with name and password and gets a token, which it sends with every
//! request. This module only identifies the user; authorization is in `machine::auth`.
//!
//! - [`passwords`]: bcrypt, on threads that may block, a few at a time.
//! - [`tokens`]: etcd's simple tokens, valid while they are used. They are only in members' memory:
//!   not in the Raft log, on disk or in log lines. Each is sent to a majority; a member that gets
//!   an unknown token asks the others.
//! - [`jwt`]: signed tokens, which any member with the key can check.
//! - a client certificate authenticates the user of its common name, with `--client-cert-auth` and
//!   if the request has no token.
//!
//! Passwords and tokens are never logged. An unknown user takes as long to refuse as a wrong
//! password, so that timing does not reveal user names.

mod jwt;
mod keys;
mod passwords;
mod tokens;

use std::sync::atomic::{AtomicU64, Ordering};

use store_config::{AuthConfig, TokenKind};
use store_engine::command::{AuthOp, Command, Login, Outcome, PasswordHash};
use store_engine::machine::auth::Auth;
use store_engine::random::Random;

pub use jwt::TokenError;
pub(crate) use passwords::PasswordError;

use jwt::Jwt;
use passwords::Passwords;
use tokens::Tokens;

/// Why authentication failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denied {
    /// No such token, or not any more.
    #[error("invalid token")]
    InvalidToken,
    /// Wrong name or password; the client is not told which.
    #[error("wrong name or password")]
    Failed,
    /// The user has no password to log in with.
    #[error("the user has no password")]
    NoPasswordUser,
    /// Too many are logging in at this moment.
    #[error("too many logins are in progress")]
    Busy,
    /// This member can check tokens and cannot make any.
    #[error("this member cannot sign tokens, because it has no private key")]
    VerifyOnly,
    /// Tokens are turned off.
    #[error("tokens are turned off")]
    NoTokens,
}

/// A member's authenticator: checks passwords, and issues and verifies tokens.
pub struct Gate {
    passwords: Passwords,
    tokens: TokenProvider,
    /// Whether the common name of a client certificate authenticates a user.
    names_count: bool,
    /// The auth revision up to which invalidated tokens have been removed. Readers see a new
    /// revision a moment sooner.
    revision: AtomicU64,
}

/// The token provider that `--auth-token` selects.
enum TokenProvider {
    Simple(Tokens),
    Jwt(Box<Jwt>),
    None,
}

impl Gate {
    /// `names_count`: client certificates are required, so their common name authenticates a user.
    pub fn new(config: &AuthConfig, names_count: bool) -> Result<Self, TokenError> {
        let tokens = match &config.token {
            TokenKind::Simple => TokenProvider::Simple(Tokens::new(config.token_ttl)),
            TokenKind::Jwt(options) => TokenProvider::Jwt(Box::new(Jwt::new(options)?)),
            TokenKind::None => TokenProvider::None,
        };
        let passwords = Passwords::new(config.bcrypt_cost);
        Ok(Self { passwords, tokens, names_count, revision: AtomicU64::new(0) })
    }

    /// Whether the common name of a client certificate authenticates a user.
    pub(crate) fn names_count(&self) -> bool {
        self.names_count
    }

    /// Hashes a new password.
    pub(crate) async fn hash(
        &self,
        password: String,
        random: &Random,
    ) -> Result<PasswordHash, PasswordError> {
        self.passwords.hash(password, random.secret()).await
    }

    /// Checks a name and a password against the current users. Returns the hash that matched:
    /// before issuing a token, the caller must check that it has not changed.
    pub(crate) async fn check(
        &self,
        auth: &Auth,
        name: &str,
        password: String,
    ) -> Result<PasswordHash, Denied> {
        let user = auth.user(name);
        if user.is_some_and(|user| user.no_password) {
            return Err(Denied::NoPasswordUser);
        }
        let hash = user.map(|user| user.hash.clone());
        self.passwords.check(password, hash).await
    }

    /// Issues a token for an authenticated user.
    pub(crate) fn token(
        &self,
        login: Login,
        index: u64,
        random: &Random,
    ) -> Result<String, Denied> {
        match &self.tokens {
            TokenProvider::Simple(tokens) => Ok(tokens.assign(login.user, index, random)),
            TokenProvider::Jwt(jwt) => jwt.assign(&login),
            TokenProvider::None => Err(Denied::NoTokens),
        }
    }

    /// Invalidates a token that was never returned to its client. A JWT needs no invalidation:
    /// nobody has seen it.
    pub(crate) fn forget(&self, token: &str) {
        if let TokenProvider::Simple(tokens) = &self.tokens {
            tokens.forget(token);
        }
    }

    /// Drops all simple tokens, for when users and roles may have changed without [`Self::observe`]
    /// seeing it.
    pub fn forget_all(&self) {
        if let TokenProvider::Simple(tokens) = &self.tokens {
            tokens.forget_all();
        }
    }

    /// Whether it may be a simple token that only other members know.
    pub(crate) fn is_strange(&self, token: &str) -> bool {
        matches!(&self.tokens, TokenProvider::Simple(tokens) if tokens.user(token).is_none())
    }

    /// The log entry that was applied when a simple token was made.
    pub(crate) fn entry_of(&self, token: &str) -> Option<u64> {
        let TokenProvider::Simple(_) = &self.tokens else { return None };
        token.split_once('.')?.1.parse().ok()
    }

    /// Stores a simple token that another member knows.
    pub(crate) fn cache_token(&self, token: &str, user: String) {
        if let TokenProvider::Simple(tokens) = &self.tokens {
            tokens.insert(token.to_owned(), user);
        }
    }

    /// Records that all changes up to this auth revision were observed.
    pub fn caught_up(&self, auth: &Auth) {
        self.revision.store(auth.revision(), Ordering::Release);
    }

    /// The user of a simple token and the auth revision of that answer, for another member.
    pub(crate) fn vouch(&self, token: &str) -> Option<Login> {
        let TokenProvider::Simple(tokens) = &self.tokens else { return None };
        let revision = self.revision.load(Ordering::Acquire);
        Some(Login { user: tokens.user(token)?, revision })
    }

    /// Authenticates a token.
    pub(crate) fn authenticate_token(&self, token: &str, auth: &Auth) -> Result<Login, Denied> {
        match &self.tokens {
            // Kept up to date by `observe`, so good for users and roles as they are now.
            TokenProvider::Simple(tokens) => match tokens.user(token) {
                Some(user) => Ok(Login { user, revision: auth.revision() }),
                None => Err(Denied::InvalidToken),
            },
            TokenProvider::Jwt(jwt) => jwt.verify(token),
            TokenProvider::None => Err(Denied::InvalidToken),
        }
    }

    /// Invalidates a user's simple tokens when the user is deleted or the password changes, and all
    /// of them when auth is disabled.
    pub fn observe(&self, commands: &[Command], outcomes: &[Outcome]) {
        let TokenProvider::Simple(tokens) = &self.tokens else { return };
        for (command, outcome) in commands.iter().zip(outcomes) {
            let Command::Auth(op) = command.parts().1 else { continue };
            if outcome.result.is_err() {
                continue;
            }
            match op {
                AuthOp::Disable => tokens.forget_all(),
                AuthOp::UserDelete { name } | AuthOp::UserChangePassword { name, .. } => {
                    tokens.forget_user(name);
                }
                AuthOp::Enable
                | AuthOp::UserAdd { .. }
                | AuthOp::UserGrantRole { .. }
                | AuthOp::UserRevokeRole { .. }
                | AuthOp::RoleAdd { .. }
                | AuthOp::RoleDelete { .. }
                | AuthOp::RoleGrantPermission { .. }
                | AuthOp::RoleRevokePermission { .. } => {}
            }
        }
    }
}
