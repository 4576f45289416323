//! A client of the other masters' API servers, with the administrator's certificate.
//!
//! Each is asked on its own, and the one with the highest revision counts: after a restore, masters
//! of the cluster that it replaced may still answer.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::Method;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use host::data_dir::PKI;
use join::Membership;
use tasks::Tasks;

use crate::datastore::member_file::MemberFile;
use crate::members::roster::Roster;
use crate::members::service::PATH;

/// How long a master may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(6);
/// How long the others are waited for once one has answered.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(300);

/// A master that is ready and has a quorum.
pub(crate) struct Answer {
    /// The `HOST:PORT` of the master's API server.
    pub(crate) server: String,
    pub(crate) client: component_client::Client,
    pub(crate) roster: Roster,
}

/// The masters that a data directory knows of. Connections end when this is dropped.
#[derive(Debug)]
pub(crate) struct Masters {
    data_dir: PathBuf,
    /// The `HOST:PORT` of `--join`.
    hint: Option<String>,
    clients: Mutex<BTreeMap<String, component_client::Client>>,
    tasks: Tasks,
    /// The CA and the certificate that the clients were made with; a rotation replaces them.
    credentials: Mutex<[Option<Vec<u8>>; 2]>,
}

impl Masters {
    pub(crate) fn of(data_dir: &Path) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            hint: None,
            credentials: Mutex::default(),
            clients: Mutex::default(),
            tasks: Tasks::new(),
        }
    }

    pub(crate) fn with_hint(mut self, hint: Option<String>) -> Self {
        self.hint = hint;
        self
    }

    pub(crate) fn hint(&self) -> Option<&str> {
        self.hint.as_deref()
    }

    /// The address of a master that is ready and has a quorum, if there is one.
    #[tasks::boxed]
    pub(crate) async fn any_ready(&self) -> Option<String> {
        self.newest().await.ok().map(|answer| answer.server)
    }

    /// The master whose store is furthest; the error says why none has answered.
    pub(crate) async fn newest(&self) -> anyhow::Result<Answer> {
        let mut asked = FuturesUnordered::new();
        for (server, client) in self.clients()? {
            asked.push(ask(server, client));
        }

        let mut answers = Vec::new();
        let mut failure = None;
        let mut deadline = Instant::now() + ANSWER_TIMEOUT;
        while let Ok(Some(answer)) = timeout_at(deadline, asked.next()).await {
            match answer {
                Ok(answer) => {
                    answers.push(answer);
                    deadline = deadline.min(Instant::now() + STRAGGLER_TIMEOUT);
                }
                Err(error) => failure = Some(error),
            }
        }

        let newest = answers.into_iter().max_by_key(|answer| answer.roster.revision);
        newest.ok_or_else(|| failure.unwrap_or_else(|| anyhow::anyhow!("no other master answers")))
    }

    /// A client for each known master. Clients are reused until the credentials change.
    fn clients(&self) -> anyhow::Result<BTreeMap<String, component_client::Client>> {
        let mut servers = BTreeSet::from_iter(MemberFile::read(&self.data_dir)?.api_servers);
        if let Some(Membership { joined_at, masters, .. }) = Membership::read(&self.data_dir)? {
            servers.extend(masters.iter().map(ToString::to_string).chain(joined_at));
        }
        servers.extend(self.hint.clone());

        let mut clients = self.clients.lock();
        let files = ["ca.crt", "admin.crt"]
            .map(|name| std::fs::read(self.data_dir.join(PKI).join(name)).ok());
        if std::mem::replace(&mut *self.credentials.lock(), files.clone()) != files {
            clients.clear();
        }

        // This drops the clients of former masters, and leaves in `servers` those without a client.
        clients.retain(|server, _| servers.remove(server));
        for server in servers {
            clients.insert(server.clone(), admin_client(&self.data_dir, server, &self.tasks)?);
        }
        Ok(clients.clone())
    }
}

impl Drop for Masters {
    fn drop(&mut self) {
        self.tasks.stop();
    }
}

async fn ask(server: String, client: component_client::Client) -> anyhow::Result<Answer> {
    let roster = serde_json::from_value(client.json(Method::GET, PATH, None).await?)?;
    Ok(Answer { server, client, roster })
}

/// A client of one API server, with the administrator's certificate in `data_dir`.
pub(crate) fn admin_client(
    data_dir: &Path,
    server: String,
    tasks: &Tasks,
) -> anyhow::Result<component_client::Client> {
    let [ca, certificate, key] = admin_credentials(data_dir)?;
    let tls = component_client::tls(&ca, &certificate, &key)?;
    Ok(component_client::Client::new(vec![server], tls, tasks))
}

/// The cluster's CA, and the administrator's certificate and key, in PEM.
pub(crate) fn admin_credentials(data_dir: &Path) -> anyhow::Result<[String; 3]> {
    let read = |name| {
        let path = data_dir.join(PKI).join(name);
        std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    };
    Ok([read("ca.crt")?, read("admin.crt")?, read("admin.key")?])
}
