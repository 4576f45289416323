//! Images and containers as Docker and containerd run them.
