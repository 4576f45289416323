//! The node's routes as they were released, with IPv4 only.

use std::net::Ipv4Addr;

use ::api::Cidr;
use ::pod_network::NetworkError;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    pub range: Cidr,
    pub link: Option<String>,
    pub alias: Option<String>,
    pub metric: u32,
}

impl Route {
    fn of(route: &pod_network::Route) -> Option<Self> {
        let pod_network::Route { range, link, alias, metric } = route.clone();
        Some(Self { range: range.to_ipv4()?, link, alias, metric })
    }

    pub(crate) fn current(&self) -> pod_network::Route {
        let Self { range, link, alias, metric } = self.clone();
        pod_network::Route { range: range.into(), link, alias, metric }
    }
}

#[tasks::boxed]
pub async fn list_routes() -> Result<Vec<Route>, NetworkError> {
    Ok(pod_network::list_routes().await?.iter().filter_map(Route::of).collect())
}

pub async fn remove_routes(own: impl Fn(&Route) -> bool) -> Result<(), NetworkError> {
    pod_network::remove_routes(move |route| Route::of(route).as_ref().is_some_and(&own)).await
}

#[tasks::boxed]
pub async fn claim(range: Cidr, metric: u32) -> Result<(), NetworkError> {
    pod_network::claim(range.into(), metric).await
}

#[tasks::boxed]
pub async fn route_via(range: Cidr, gateway: Ipv4Addr, metric: u32) -> Result<(), NetworkError> {
    pod_network::route_via(range.into(), gateway.into(), metric).await
}

#[tasks::boxed]
pub async fn remove_route_via(range: Cidr, metric: u32) -> Result<(), NetworkError> {
    pod_network::remove_route_via(range.into(), metric).await
}
