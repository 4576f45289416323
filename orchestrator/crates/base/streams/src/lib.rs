//! HTTP connections that turn into streams, as `kubectl exec`, `attach`, `cp`, `port-forward` and
//! `logs` use them.
//!
//! ```text
//! kubectl ──WebSocket──▶ API server ──the same bytes──▶ kubelet ──pipes──▶ program in a container
//! ```
//!
//! [`channels`] multiplexes several streams over one WebSocket (*pure*); [`upgrade`] turns an HTTP
//! request into a WebSocket or SPDY connection. The API server authenticates and authorizes the
//! request and then only copies bytes; the kubelet is the other end. [`spdy`] is the protocol of
//! `port-forward`, and of `exec` before kubectl 1.30. [`connections`] bounds the connections of the
//! servers that carry streams: the API server, the kubelet and the dashboard. [`shares`] shares
//! all their bounded pools out among teams. [`http1`] serves and makes HTTP/1 connections, with or
//! without an upgrade, for all crates but on their hot paths.

pub mod channels;
pub mod connections;
pub mod http1;
pub mod local;
pub mod shares;
pub mod spdy;
pub mod upgrade;
