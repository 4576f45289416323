//! A replicated MVCC key-value server that speaks the etcd v3 API, as a library: the `store`
//! binary is a command line around [`Node`]. This crate puts a member together from those in
//! `crates/`; what each does and what must stay true is in `ARCHITECTURE.md`.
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

mod node;

mod changes;
mod cluster;
pub mod compactor;
pub mod logging;

mod released;

pub use store_server::auth::TokenError;
pub use store_server::rpc::{API_VERSION, SERVER_VERSION};
pub use store_server::tls::TlsError;

pub use node::{Node, StartError};
#[doc(hidden)]
pub use released::bugs;
pub use released::of_config::config;
pub use released::of_engine::{command, fault, limits};
#[doc(hidden)]
pub use released::of_engine::{engine, machine, remedy, wal};
pub use released::of_etcd_files::image;
#[doc(hidden)]
pub use released::of_raft::raft;
#[cfg(feature = "seeded-bugs")]
#[doc(hidden)]
pub use released::of_raft::seeded_bugs;
pub use released::of_server::{lessor, watch};
pub use released::of_tools::{backup, offline};
