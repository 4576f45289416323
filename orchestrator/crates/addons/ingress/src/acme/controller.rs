//! The controller: for a namespace it gathers the input of the plan, and carries the plan out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::Key;
use api::kinds::SECRET;
use controller_runtime::{AnyCache, Api, Controller, Error, Next, Severity, WorkQueue};
use master_runtime::Context;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::acme::account::AccountStore;
use crate::acme::certificate::Certificate;
use crate::acme::gauges::{Deadlines, Gauges};
use crate::acme::ledger::{HOUR, Ledger};
use crate::acme::order::Step;
use crate::acme::plan::{self, Action, Input, Plan, Wanted};
use crate::acme::source::{self, Request, Role, Source};
use crate::acme::sources::{self, Sources};
use crate::acme::{COMPONENT, Config, issuer, secrets, status, time_text};
use crate::host_owners::Owners;

/// Orders certificates for one term of leadership.
pub(crate) async fn run(
    context: &Context,
    config: &Config,
    owners: &Owners,
    term: CancellationToken,
) {
    let context = context.separate();
    let work = WorkQueue::default();
    let secrets = context.caches.any(&SECRET);
    let queue = work.clone();
    secrets.subscribe_meta(Box::new(move |old, new| {
        let Some(meta) = new.or(old) else { return };
        queue.add(secrets::ledger_of(&meta.key()).unwrap_or(&meta.namespace).to_owned());
    }));

    let ready = async {
        sources::wait_for_kinds(&context).await;
        context.caches.synced().await;
        owners.decided().await;
    };
    if term.run_until_cancelled(ready).await.is_none() {
        return;
    }

    let controller = Certificates {
        config,
        owners,
        gauges: context.metrics().get(),
        accounts: AccountStore::new(config),
        sources: Sources::follow(&context, work.clone()),
        secrets,
        memories: Mutex::default(),
    };
    controller_runtime::controller::run(&controller, &work, &context.plain.api(COMPONENT), term)
        .await;
    controller.gauges.clear();
}

struct Certificates<'a> {
    config: &'a Config,
    owners: &'a Owners,
    gauges: Arc<Gauges>,
    accounts: AccountStore<'a>,
    sources: Sources,
    secrets: Arc<dyn AnyCache>,
    memories: Mutex<BTreeMap<String, Memory>>,
}

/// What a new leader finds out again about a namespace. Times are seconds since 1970.
#[derive(Default)]
struct Memory {
    /// The requested Secrets that have our annotation, by name.
    secrets: BTreeMap<String, KnownSecret>,
    poll_at: i64,
}

impl Memory {
    fn deadlines(&self) -> Vec<Deadlines> {
        let ours = self.secrets.iter().filter(|(_, known)| known.is_ours);
        let deadlines = ours.filter_map(|(secret, known)| {
            let certificate = known.certificate.as_ref()?;
            let renewal = certificate.renewal_time(known.window);
            Some(Deadlines { secret: secret.clone(), renewal, expiration: certificate.not_after })
        });
        deadlines.collect()
    }
}

struct KnownSecret {
    revision: i64,
    is_ours: bool,
    certificate: Option<Certificate>,
    /// The time that the issuer suggests for the renewal, and when to ask for it again.
    window: Option<(i64, i64)>,
    ask_at: i64,
}

impl Controller<Api> for Certificates<'_> {
    type Key = String;
    const NAME: &'static str = COMPONENT;

    fn keys(&self) -> Vec<String> {
        let ledgers = self.secrets.keys_in(secrets::SYSTEM);
        let ledgers = ledgers.iter().filter_map(secrets::ledger_of).map(str::to_owned);
        ledgers.chain(self.sources.namespaces()).collect()
    }

    async fn reconcile(&self, namespace: &String, api: &Api) -> Result<Next, Error> {
        let mut memory = self.memories.lock().remove(namespace).unwrap_or_default();
        let wake = Box::pin(self.sync(namespace, &mut memory, api)).await;
        let now = api.now().as_second();
        if !memory.secrets.is_empty() || memory.poll_at > now {
            self.memories.lock().insert(namespace.clone(), memory);
        }
        let wait = |time: i64| Duration::from_secs((time - now).clamp(0, HOUR).unsigned_abs());
        Ok(wake?.map_or(Next::Await, |time| Next::After(wait(time))))
    }
}

impl Certificates<'_> {
    /// Returns when to run again, if no object changes.
    async fn sync(
        &self,
        namespace: &str,
        memory: &mut Memory,
        api: &Api,
    ) -> Result<Option<i64>, Error> {
        let roles = [Role::Ingress, Role::Gateway, Role::ListenerSet, Role::Certificate];
        let sources = self.sources.list(&roles, Some(namespace), api).await?;
        let classes =
            self.sources.list(&[Role::IngressClass, Role::GatewayClass], None, api).await?;
        let requests = source::requests(&sources, &classes, self.sources.has_cert_manager());
        let requests = self.read_secrets(namespace, requests, memory, api).await?;
        self.gauges.set(namespace, memory.deadlines());

        let has_ledger = self.secrets.has(&secrets::ledger_key(namespace), &|_| true);
        let is_read = has_ledger || !requests.is_empty();
        let stored = if is_read { secrets::read_ledger(api, namespace).await? } else { None };
        let mut ledger = stored.clone().unwrap_or_default();
        ledger.prune(&self.config.directory, &requests, api.now().as_second());
        let plan = self.plan(namespace, requests.clone(), &ledger, memory, api.now().as_second());
        ledger.note_owed(requests.iter().filter(|request| plan.is_orderable(request)));

        let none = BTreeMap::new();
        for source in sources.iter().filter(|source| source.role.terminates_tls()) {
            let statuses = if source.is_ours(&classes) { &plan.statuses } else { &none };
            if let Some(about) = self.sources.reference(source) {
                status::publish(source, &about, statuses, api).await;
            }
        }

        let Self { config, accounts, .. } = self;
        let step = Step { config, accounts, api, namespace, ledger: &mut ledger };
        if let Some(action) = &plan.action {
            Box::pin(self.act(action, step, &sources, memory)).await?;
        }

        if ledger.is_empty() && plan.statuses.is_empty() {
            if stored.is_some() {
                api.delete(&SECRET, &secrets::ledger_key(namespace), &Default::default()).await?;
            }
        } else if plan.action.is_some() || stored.as_ref() != Some(&ledger) {
            secrets::write_ledger(api, namespace, &ledger).await?;
        }

        // After a step there is a new plan. Questions wait, so that slow answers delay no order.
        if plan.action.is_some() {
            return Ok(Some(0));
        }
        let mut ask_at = None;
        if ledger.pending.is_none() {
            ask_at = self.ask_for_renewal_info(memory, api.now().as_second()).await;
        }
        Ok(plan.wake.into_iter().chain(ask_at).min())
    }

    /// Reads the Secrets that have changed, and leaves out the requests for other people's.
    async fn read_secrets(
        &self,
        namespace: &str,
        requests: Vec<Request>,
        memory: &mut Memory,
        api: &Api,
    ) -> Result<Vec<Request>, Error> {
        let mut before = std::mem::take(&mut memory.secrets);
        let mut ours = Vec::new();
        for request in requests {
            let key = Key::namespaced(namespace, &request.secret);
            let known = match (self.secrets.meta(&key), before.remove(&request.secret)) {
                (None, _) => None,
                (Some(meta), _) if !secrets::may_be_ours(&meta) => continue,
                (Some(meta), Some(known)) if known.revision >= meta.revision => Some(known),
                (Some(_), _) => api.get(&SECRET, &key).await?.map(|secret| KnownSecret {
                    revision: secret.resource_version().unwrap_or_default(),
                    is_ours: secrets::is_ours(&secret),
                    certificate: secrets::certificate(&secret, &self.config.directory),
                    window: None,
                    ask_at: 0,
                }),
            };
            let is_ours = known.as_ref().is_none_or(|known| known.is_ours);
            memory.secrets.extend(known.map(|known| (request.secret.clone(), known)));
            if is_ours {
                ours.push(request);
            }
        }
        Ok(ours)
    }

    /// Asks about one certificate, so that a slow issuer delays orders only so long. Returns when to
    /// run again: at once after an answer, which may change the plan.
    async fn ask_for_renewal_info(&self, memory: &mut Memory, now: i64) -> Option<i64> {
        let transport = self.accounts.transport.as_ref().ok()?;
        let all = memory.secrets.values_mut().filter(|known| known.is_ours);
        let all = all.filter_map(|KnownSecret { certificate, window, ask_at, .. }| {
            Some((certificate.as_ref()?.id.as_ref()?, window, ask_at))
        });
        let mut all = Vec::from_iter(all);
        if let Some((id, window, ask_at)) = all.iter_mut().find(|(.., ask_at)| **ask_at <= now) {
            match Box::pin(issuer::renewal_info(transport, &self.config.directory, id, now)).await {
                Ok(info) => {
                    **window = info.window;
                    **ask_at = info.next_request;
                }
                Err(error) => {
                    logging::warn!(%error, "cannot ask the issuer when to renew a certificate");
                    **ask_at = now + HOUR;
                }
            }
            return Some(now);
        }
        all.iter().map(|(.., ask_at)| **ask_at).min()
    }

    fn plan(
        &self,
        namespace: &str,
        requests: Vec<Request>,
        ledger: &Ledger,
        memory: &Memory,
        now: i64,
    ) -> Plan {
        let wanted = Vec::from_iter(requests.into_iter().map(|request| {
            let current = memory.secrets.get(&request.secret).and_then(|known| {
                let certificate = known.certificate.as_ref()?;
                Some((certificate.hosts.clone(), certificate.renewal_time(known.window)))
            });
            Wanted { request, current }
        }));
        plan::plan(&Input {
            namespace,
            wanted: &wanted,
            ledger,
            namespace_limit: self.config.namespace_limit.into(),
            poll_at: memory.poll_at,
            owners: self.owners,
            now,
        })
    }

    async fn act(
        &self,
        action: &Action,
        mut step: Step<'_>,
        sources: &[Arc<Source>],
        memory: &mut Memory,
    ) -> Result<(), Error> {
        let api = step.api;
        match action {
            Action::Order(request) => {
                let known = memory.secrets.get(&request.secret);
                let replaces = known.and_then(|known| known.certificate.as_ref()?.id.clone());
                memory.poll_at = 0;
                step.place(request, replaces).await?;
            }
            Action::Poll => {
                let pending = step.ledger.pending.clone().unwrap_or_default();
                if let Some(certificate) = step.poll().await? {
                    self.report_issued(&pending.secret, &certificate, sources, api);
                }
                let now = api.now().as_second();
                memory.poll_at = now + ((now - pending.started) / 8).clamp(1, 60);
            }
            Action::Abandon => step.ledger.abandon(api.now().as_second()),
            Action::TimeOut => step.time_out(),
        }
        Ok(())
    }

    fn report_issued(
        &self,
        secret: &str,
        issued: &Certificate,
        sources: &[Arc<Source>],
        api: &Api,
    ) {
        let expires = time_text(issued.not_after);
        let message = format!("Secret {secret}: The new certificate is valid until {expires}.");
        let naming = sources.iter().filter(|source| source.secrets.contains_key(secret));
        for about in naming.filter_map(|source| self.sources.reference(source)) {
            api.report(&about, Severity::Normal, "CertificateIssued", message.clone());
        }
    }
}
