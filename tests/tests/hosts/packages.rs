//! The packages and the service.
