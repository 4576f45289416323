//! A client of the cluster that serves as discovery service (`cluster/discovery`).

use proto::etcdserverpb as pb;
use store_config::{DiscoveryService, Url};
use tokio_util::either::Either;
use tonic::Request;
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint};

use super::channel;
use super::peer::{reason, secure};
use crate::{socket, tls};

/// A session with one endpoint. Errors are for the log.
pub struct DiscoveryClient {
    kv: pb::kv_client::KvClient<Channel>,
    credentials: MetadataMap,
}

impl DiscoveryClient {
    pub async fn connect(service: &DiscoveryService, url: &Url) -> Result<Self, String> {
        let rules = url.tls().then(|| tls::to_discovery(service)).transpose();
        let url = url.clone();
        let rules = rules.map_err(|error| error.to_string())?;
        let endpoint = Endpoint::from_static("http://discovery")
            .connect_timeout(service.dial_timeout)
            .timeout(service.request_timeout);
        let channel = channel::lazy(&endpoint, move || {
            let url = url.clone();
            let rules = rules.clone();
            async move {
                let stream = socket::connect(&url, None).await?;
                match rules {
                    Some(rules) => secure(stream, rules, url.host()).await,
                    None => Ok(Either::Left(stream)),
                }
            }
        });
        let mut credentials = MetadataMap::new();
        if let Some((name, password)) = service.login.clone() {
            let mut auth = pb::auth_client::AuthClient::new(channel.clone());
            match auth.authenticate(pb::AuthenticateRequest { name, password }).await {
                Ok(response) => {
                    let token = response.into_inner().token.parse();
                    credentials.insert("token", token.map_err(|_| "the token is not text")?);
                }
                Err(error) if error.message() == super::status::auth_not_enabled().message() => {}
                Err(error) => return Err(reason(&error)),
            }
        }
        Ok(Self { kv: pb::kv_client::KvClient::new(channel), credentials })
    }

    fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.credentials.clone(), tonic::Extensions::new(), message)
    }

    pub async fn put(&mut self, key: String, value: String) -> Result<(), String> {
        let put = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        self.kv.put(self.request(put)).await.map(drop).map_err(|error| reason(&error))
    }

    /// The keys below `directory/` with their values, in the order of their creation.
    pub async fn list(&mut self, directory: &str) -> Result<Vec<(String, String)>, String> {
        let key = format!("{directory}/").into();
        let range_end = format!("{directory}0").into();
        let range = self.request(pb::RangeRequest { key, range_end, ..Default::default() });
        let mut rows = self.kv.range(range).await.map_err(|error| reason(&error))?.into_inner().kvs;
        rows.sort_by_key(|row| row.create_revision);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        Ok(rows.iter().map(|row| (text(&row.key), text(&row.value))).collect())
    }
}
