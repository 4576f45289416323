//! `orchestrator federation join`. It may be repeated: the cluster keeps its key, and so its name.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::status::warn_of_ranges;
use super::{POLL, Target, is_hub, print, wait_for};
use crate::member::Member;
use crate::membership::credential::Credential;
use crate::membership::token::Token;
use crate::membership::{certificate, parse_name, properties};
use crate::names::{CLUSTER_PROFILE, NAMESPACE, SECRET, SYSTEM_NAMESPACE};
use crate::{Api, Error, hub};
use api::validate::names::{label_value, qualified_name};
use api::{Key, Object};
use pki::machine::{Fingerprint, MachineKey};
use tasks::Tasks;

const AGENT_TIMEOUT: Duration = Duration::from_secs(10);
const CRD_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The hub, as both this command and the cluster's masters reach it, e.g. https://192.0.2.1:7443
    #[arg(value_name = "URL", value_parser = parse_server)]
    server: String,
    /// What `orchestrator federation token` has printed; other users can read a command line, so
    /// prefer --token-file
    #[arg(long, required_unless_present = "token_file")]
    token: Option<String>,
    /// File that holds the token
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// The name of this cluster in the federation
    #[arg(long, value_parser = parse_name)]
    name: String,
    /// A label by which policies select this cluster; may be repeated. Later only the hub changes them
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = parse_label)]
    label: Vec<(String, String)>,
    #[command(flatten)]
    target: Target,
}

impl Args {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let (Self { server, name, .. }, token, tasks) = (&self, self.token()?, Tasks::new());
        let local = self.target.connect().await?;
        ensure!(
            !is_hub(&local).await?,
            "this cluster is a hub; name the one that is to join with --context or --kubeconfig"
        );
        let hub = connect(server, &token, &tasks)?;
        certificate::ca(&hub).await.map_err(|error| explain(server, &error))?;
        let credential = self.prepare(&local, &token.pin).await?;
        let credential =
            credential.renew(&hub, &local, &self.label.iter().cloned().collect()).await?;
        let cluster_set = &credential.cluster_set();
        let published = timeout(CRD_TIMEOUT, properties::publish(&local, name, cluster_set)).await;
        published.context("cannot install the CRD of ClusterProperty")??;
        print(&format!("{name} has joined the federation at https://{server}."));

        let hub = credential.connect(&tasks)?;
        let profile = CLUSTER_PROFILE.path(&Member::key(name));
        let deadline = Instant::now() + AGENT_TIMEOUT;
        if wait_for(&hub, &profile, AGENT_TIMEOUT, is_healthy).await {
            while !warn_of_ranges(&hub, name).await? {
                if Instant::now() >= deadline {
                    print(
                        "It shares no Services until the hub knows its pod range. \
                         `orchestrator federation agent` reports that only with --cluster-cidr. \
                         A cluster with --pod-network wireguard, or whose primary family is IPv6, \
                         never does.",
                    );
                    break;
                }
                sleep(POLL).await;
            }
        } else {
            print(&format!(
                "Its agent has not reported yet. `orchestrator up` runs it, and logs what fails; \
                 for another Kubernetes, run `{}`.",
                advice::command!("federation agent")
            ));
        }
        let has_labels = |profile: Object| {
            self.label.iter().all(|(key, value)| profile.label(key) == Some(value))
        };
        if !hub.get(&profile).await?.is_none_or(has_labels) {
            print(&format!(
                "warning: the hub knew {name} before, and keeps the labels that it has"
            ));
        }
        Ok(())
    }

    fn token(&self) -> anyhow::Result<Token> {
        let text = match &self.token_file {
            Some(path) => std::fs::read_to_string(path)
                .with_context(|| format!("--token-file {}", path.display()))?,
            None => self.token.clone().unwrap_or_default(),
        };
        text.parse().map_err(anyhow::Error::msg)
    }

    /// Stores a key before the hub learns of it, so that an interrupted join loses no name.
    async fn prepare(&self, local: &Api, pin: &Fingerprint) -> anyhow::Result<Credential> {
        let name = self.name.clone();
        let server = self.server.clone();
        if let Some(old) = Credential::read(local).await? {
            let is_same = old.name == name
                && (Fingerprint::of_pem(&old.ca).as_ref() == Some(pin)
                    || old.trusts(&server).await);
            ensure!(
                old.leaving.is_none() && (is_same || !old.has_joined()),
                "this cluster is the member {} of https://{}; run `{}` first",
                old.name,
                old.server,
                advice::command!("federation leave")
            );
            return Ok(Credential { name, server, ..old });
        }
        let namespace = Key::cluster(SYSTEM_NAMESPACE);
        local.apply(&NAMESPACE.path(&namespace), &NAMESPACE.object(&namespace, json!({}))).await?;
        let new =
            Credential { name, server, key: certificate::new_key()?, ..Credential::default() };
        local.create(&SECRET.list_path(Some(SYSTEM_NAMESPACE)), &new.to_secret()).await?;
        Ok(new)
    }
}

/// The token is sent only to a server that shows the pinned CA.
fn connect(server: &str, token: &Token, tasks: &Tasks) -> anyhow::Result<Api> {
    // A pinned handshake shows a key. This one is used for nothing else.
    let key = MachineKey::open(&tempfile::tempdir()?.path().join("key"))?;
    let tls = pki::pinned::client(token.pin.clone(), &key)?;
    let client = component_client::Client::new(vec![server.to_owned()], tls, tasks);
    Ok(Api::Joining(client, token.bootstrap.clone()))
}

fn explain(server: &str, error: &Error) -> anyhow::Error {
    match (error.code(), error.message()) {
        (Some(401), _) => anyhow!(
            "the token has expired, was revoked, or is mistyped; `{}` on the hub makes a new one",
            advice::elsewhere!("federation token")
        ),
        (_, why) if why.contains("UnknownIssuer") => {
            anyhow!("https://{server} is not the hub that made this token")
        }
        (_, why) => anyhow!("cannot join the hub: {why}"),
    }
}

fn is_healthy(profile: Option<Object>) -> bool {
    profile.as_ref().and_then(Member::of).is_some_and(|member| member.unhealthy_since.is_none())
}

/// `HOST:PORT` of a URL.
fn parse_server(text: &str) -> Result<String, &'static str> {
    let rest = text.strip_prefix("https://").unwrap_or(text).trim_end_matches('/');
    match rest.parse::<http::uri::Authority>() {
        Ok(it) if it.host() == rest => Ok(format!("{rest}:{}", hub::PORT)),
        Ok(it) if it.port().is_some() && !rest.contains('@') => Ok(rest.to_owned()),
        _ => Err("expected https://HOST:PORT, the address of the hub"),
    }
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    let mistake = qualified_name(key).into_iter().chain(label_value(value)).next();
    mistake.map_or_else(|| Ok((key.to_owned(), value.to_owned())), Err)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_in_the_flags_are_found_before_any_request() {
        assert_eq!(parse_server("https://hub.example/").unwrap(), "hub.example:7443");
        assert_eq!(parse_server("[::1]:443").unwrap(), "[::1]:443");
        for url in ["", "http://hub", "https://hub/api", "me@hub:1", "hub:99999"] {
            assert!(parse_server(url).is_err(), "{url}");
        }
        assert!(parse_name(&"a".repeat(45)).is_ok());
        for name in ["", "EU", "-eu", "a.b", "a:b", &"a".repeat(46)] {
            assert!(parse_name(name).is_err(), "{name}");
        }
        assert!(parse_label("tier").is_err() && parse_label("tier=a b").is_err());
    }
}
