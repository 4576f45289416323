//! Aliases that keep released names compiling.

use std::io;

use api::Cidr;

use crate::install_service_route;

/// The former name of [`install_service_route`].
#[deprecated(note = "renamed to `install_service_route`")]
pub async fn claim(service: Cidr, metric: u32) -> io::Result<()> {
    install_service_route(service, metric).await
}
