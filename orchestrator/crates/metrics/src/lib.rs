//! Pages of metrics for Prometheus.
