//! Carries out the steps of an order, and records each in the ledger.

use api::Key;
use controller_runtime::Api;
use instant_acme::{Account, CertificateIdentifier};

use crate::acme::account::AccountStore;
use crate::acme::certificate::Certificate;
use crate::acme::issuer::{self, Progress};
use crate::acme::ledger::{Cause, Ledger, Pending};
use crate::acme::source::Request;
use crate::acme::transport::Error;
use crate::acme::{Config, secrets};

/// The failure to read or write the ledger. Any other failure is recorded in it.
type StoreError = controller_runtime::Error;

/// One step for one namespace. The caller writes the ledger afterwards.
pub(crate) struct Step<'a> {
    pub(crate) config: &'a Config,
    pub(crate) accounts: &'a AccountStore<'a>,
    pub(crate) api: &'a Api,
    pub(crate) namespace: &'a str,
    pub(crate) ledger: &'a mut Ledger,
}

impl Step<'_> {
    pub(crate) async fn place(
        &mut self,
        request: &Request,
        replaces: Option<CertificateIdentifier<'static>>,
    ) -> Result<(), StoreError> {
        self.ledger.add_order(request, self.now());
        secrets::write_ledger(self.api, self.namespace, self.ledger).await?;

        let account = match self.accounts.get(self.api).await {
            Ok(account) => account,
            Err(error) => {
                let message = format!("Cannot use the issuer {}: {error}", self.config.directory);
                self.fail(request, cause(&error, Cause::Account), &message);
                return Ok(());
            }
        };

        let placed = async {
            let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .map_err(|error| Error::Refused(error.to_string()))?;
            let placed = issuer::place(&account, &request.hosts, replaces).await?;
            Ok((key.serialize_pem(), placed))
        };
        match placed.await {
            Ok((key, (url, challenges))) => {
                let Request { secret, hosts, retry } = request.clone();
                let started = self.now();
                let order = Pending { secret, hosts, retry, started, ..Pending::default() };
                self.ledger.pending = Some(Pending { url, key, challenges, ..order });
                Ok(())
            }
            Err(error) => self.refuse(request, &account, &error).await,
        }
    }

    /// Returns the certificate, if this step has written it.
    pub(crate) async fn poll(&mut self) -> Result<Option<Certificate>, StoreError> {
        let Some(pending) = self.ledger.pending.clone() else { return Ok(None) };
        let account = self.accounts.get(self.api).await;
        let advanced = match &account {
            Ok(account) => Box::pin(self.advance(account, &pending)).await,
            Err(error) => Err(Error::Unavailable(error.to_string())),
        };

        match (advanced, account) {
            (Ok(Some(certificate)), _) => {
                self.ledger.add_certificate(certificate.not_after, self.now());
                return Ok(Some(certificate));
            }
            (Ok(None), _) => self.hold(String::new(), 0),
            (Err(Error::RateLimited { message, until }), _)
                if pending.outlasts_pause(until, self.now()) =>
            {
                self.hold(format!("The issuer is busy: {message}"), until);
            }
            (Err(error @ Error::Unavailable(_)), _) | (Err(error), Err(_)) => {
                self.hold(format!("The order is held up: {error}"), 0);
            }
            (Err(error), Ok(account)) => {
                if pending.is_finalized {
                    self.ledger.abandon(self.now());
                }
                self.refuse(&pending.request(), &account, &error).await?;
            }
        }
        Ok(None)
    }

    pub(crate) fn time_out(&mut self) {
        let Some(pending) = self.ledger.pending.clone() else { return };
        self.ledger.abandon(self.now());
        let message = format!("The order has timed out. {}", pending.error);
        let is_busy = pending.busy_until > self.now();
        let cause = if is_busy { Cause::RateLimit(pending.busy_until) } else { Cause::Order };
        self.fail(&pending.request(), cause, message.trim_end());
    }

    async fn advance(
        &mut self,
        account: &Account,
        pending: &Pending,
    ) -> Result<Option<Certificate>, Error> {
        match issuer::poll(account, &pending.url).await? {
            Progress::Waiting => Ok(None),
            Progress::Ready(mut order) => {
                self.ledger.pending = Some(Pending { is_finalized: true, ..pending.clone() });
                secrets::write_ledger(self.api, self.namespace, self.ledger).await?;
                issuer::finalize(&mut order, &pending.hosts, &pending.key).await.map(|()| None)
            }
            Progress::Issued(chain) => {
                let unusable =
                    |why| Error::Refused(format!("the certificate is unusable: {why:#}"));
                let certificate = Certificate::parse(&chain, &pending.key).map_err(unusable)?;
                if !pending.hosts.is_subset(&certificate.hosts) {
                    return Err(unusable(anyhow::anyhow!("it lacks a host")));
                }
                let key = Key::namespaced(self.namespace, &pending.secret);
                let directory = &self.config.directory;
                secrets::write_certificate(self.api, &key, [&chain, &pending.key], directory)
                    .await?;
                Ok(Some(certificate))
            }
        }
    }

    async fn refuse(
        &mut self,
        request: &Request,
        account: &Account,
        error: &Error,
    ) -> Result<(), StoreError> {
        self.fail(request, cause(error, Cause::Order), &format!("The order has failed: {error}"));
        if *error == Error::UnknownAccount {
            self.accounts.forget(account, self.api).await?;
        }
        Ok(())
    }

    fn fail(&mut self, request: &Request, cause: Cause, why: &str) {
        logging::warn!(namespace = self.namespace, secret = request.secret, why, "no certificate");
        self.ledger.add_failure(request, cause, why, self.now());
    }

    /// Keeps the pending order for another poll.
    fn hold(&mut self, error: String, busy_until: i64) {
        if let Some(pending) = &mut self.ledger.pending {
            pending.error = error;
            pending.busy_until = busy_until;
        }
    }

    fn now(&self) -> i64 {
        self.api.now().as_second()
    }
}

fn cause(error: &Error, otherwise: Cause) -> Cause {
    match error {
        Error::RateLimited { until, .. } => Cause::RateLimit(*until),
        _ => otherwise,
    }
}
