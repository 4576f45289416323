//! Ships a node's logs to Elasticsearch, OpenSearch or an OTLP receiver.
