//! HTTP connections that turn into streams, as `kubectl exec`, `attach`, `cp`, `port-forward` and
//! `logs` use them.
//!
//! ```text
//! kubectl ──WebSocket──▶ API server ──the same bytes──▶ kubelet ──pipes──▶ program in a container
//! ```
//!
//! [`channels`] says how several streams share one WebSocket (*pure*); [`upgrade`] makes one out of an
//! HTTP request. The API server checks who asks and for what, and then only copies bytes; the kubelet
//! is the other end. [`spdy`] is what `port-forward` speaks, and `exec` before kubectl 1.30.

pub mod channels;
pub mod spdy;
pub mod upgrade;
