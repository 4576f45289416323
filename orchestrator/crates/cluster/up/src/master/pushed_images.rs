//! A master's part of the cluster's registry of images.

use std::net::{Ipv4Addr, SocketAddr};

use admin::datastore::reserve;
use flags::config::Config;
use host::data_dir::PUSHED_IMAGES;

pub(super) fn registry(config: &Config) -> pushed_images::Config {
    let with_reserve = config.has_embedded_store().then(|| config.data_dir.clone());
    pushed_images::Config {
        master: config.node_name.clone(),
        directory: config.data_dir.join(PUSHED_IMAGES),
        reserved_bytes: Box::new(move || with_reserve.as_deref().map_or(0, reserve::bytes_wanted)),
    }
}

/// Where this master's node reaches the API server that listens at `api`.
pub(super) fn own_server(mut api: SocketAddr) -> String {
    if api.ip().is_unspecified() {
        api.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    api.to_string()
}
