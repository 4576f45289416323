//! A replicated MVCC key-value server that speaks the etcd v3 API, as a library: the `store`
//! binary is a command line around [`Node`]. The modules stand in reading order; what each layer
//! does and what must stay true is in `ARCHITECTURE.md`.
//!
//! # Inside another program
//!
//! A store can live in a process of yours, on the disk ([`Config::new`](config::Config::new)) or
//! in memory only. It listens where you tell it, or nowhere: [`Node::connect`] gives a gRPC channel
//! without a socket, for the clients of the `proto` crate or any other that takes a channel.
//!
//! ```
//! use proto::etcdserverpb::{PutRequest, kv_client::KvClient};
//! use store::{Node, config::Config};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
//! # runtime.block_on(async {
//! let node = Node::start(Config::in_memory("embedded")).await?;
//! let mut kv = KvClient::new(node.connect());
//! let put = PutRequest { key: "greeting".into(), value: "hello".into(), ..Default::default() };
//! let answer = kv.put(put).await?.into_inner();
//! assert_eq!(answer.header.map(|header| header.revision), Some(2));
//! node.shutdown().await;
//! # Ok(())
//! # })
//! # }
//! ```
//!
//! [`Node::failed`] tells when it stopped by itself. Log lines go to whatever `tracing` subscriber
//! the program has; [`logging::install`] is the binary's. It installs no signal handler, no
//! allocator and no default of rustls. With JWT tokens it installs `jsonwebtoken`'s provider, unless
//! the program has one.

pub mod config;
pub mod limits;

#[cfg(feature = "seeded-bugs")]
#[doc(hidden)]
pub mod seeded_bugs;
#[cfg(not(feature = "seeded-bugs"))]
#[allow(unreachable_pub, reason = "public with the feature")]
mod seeded_bugs;
mod released;
mod histogram;
mod varint;

pub mod command;
pub mod fault;
#[doc(hidden)]
pub mod remedy;
#[doc(hidden)]
pub mod machine;

#[doc(hidden)]
pub mod engine;
#[doc(hidden)]
pub mod wal;

pub mod compactor;
pub mod lessor;
#[doc(hidden)]
pub mod raft;
pub mod watch;

pub mod image;
pub mod backup;

mod auth;
mod random;
mod changes;
mod ids;
mod rpc;
mod cluster;

mod http;
mod listen;
mod metered;
mod pings;
pub mod logging;
mod metrics;
mod slow;
mod socket;
mod tasks;
mod tls;

pub mod offline;

mod node;

pub use auth::TokenError;
pub use node::{Node, StartError};
#[doc(hidden)]
pub use released::bugs;
pub use rpc::{API_VERSION, SERVER_VERSION};
pub use tls::TlsError;
