//! The cluster's account at the issuer. It is made for the first order, and kept in a Secret for
//! each directory.

use api::kinds::SECRET;
use api::{Key, Object};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use controller_runtime::Api;
use instant_acme::{Account, AccountBuilder, ExternalAccountKey, NewAccount};
use serde_json::json;
use tokio::sync::Mutex;

use crate::acme::secrets::{self, SYSTEM};
use crate::acme::transport::{Error, Transport};
use crate::acme::{Config, digest};

/// The Secret for an issuer that asks for external account binding. It is not a flag, because all
/// nodes can read the flags that masters share.
const EXTERNAL_ACCOUNT: &str = "acme-external-account";

pub(crate) struct AccountStore<'a> {
    config: &'a Config,
    pub(crate) transport: Result<Transport, Error>,
    key: Key,
    /// The account, after the revision of its Secret.
    /// The lock keeps two namespaces from making two accounts.
    opened: Mutex<Option<(Option<i64>, Account)>>,
}

impl<'a> AccountStore<'a> {
    pub(crate) fn new(config: &'a Config) -> Self {
        let name = format!("acme-account-{}", &digest(&config.directory)[..8]);
        let transport = Transport::new(config);
        let key = Key::namespaced(SYSTEM, name);
        Self { config, transport, key, opened: Mutex::default() }
    }

    pub(crate) async fn get(&self, api: &Api) -> Result<Account, Error> {
        let mut opened = self.opened.lock().await;
        let (secret, account) = match (api.get(&SECRET, &self.key).await?, &*opened) {
            (Some(secret), Some((revision, account))) if secret.resource_version() == *revision => {
                return Ok(account.clone());
            }
            (Some(secret), _) => Box::pin(self.open(secret, api)).await?,
            (None, _) => Box::pin(self.register(api)).await?,
        };
        *opened = Some((secret.resource_version(), account.clone()));
        Ok(account)
    }

    /// Deletes an account that the issuer does not know, unless a new one has replaced it.
    pub(crate) async fn forget(
        &self,
        account: &Account,
        api: &Api,
    ) -> Result<(), controller_runtime::Error> {
        let mut opened = self.opened.lock().await;
        if opened.take_if(|(_, opened)| opened.id() == account.id()).is_some() {
            api.delete(&SECRET, &self.key, &Default::default()).await?;
        }
        Ok(())
    }

    fn builder(&self) -> Result<AccountBuilder, Error> {
        Ok(Account::builder_with_http(Box::new(self.transport.clone()?)))
    }

    fn contact(&self) -> String {
        format!("mailto:{}", self.config.email)
    }

    async fn open(&self, secret: Object, api: &Api) -> Result<(Object, Account), Error> {
        let credentials = secrets::text(&secret, "account.json");
        // The parser's error may quote the key.
        let Ok(parsed) = serde_json::from_str(&credentials) else {
            let key = &self.key;
            return Err(Error::Refused(format!(
                "the Secret {key} is damaged; restore or delete it"
            )));
        };

        let account = self.builder()?.from_credentials(parsed).await?;
        if secrets::text(&secret, "email") == self.config.email {
            return Ok((secret, account));
        }

        // Certificates do not depend on the contact, so the next leader may try again.
        if let Err(error) = account.update_contacts(&[&self.contact()]).await {
            logging::warn!(%error, "cannot change the e-mail address of the ACME account");
            return Ok((secret, account));
        }
        Ok((self.save(&credentials, api).await?, account))
    }

    async fn register(&self, api: &Api) -> Result<(Object, Account), Error> {
        let external = api.get(&SECRET, &Key::namespaced(SYSTEM, EXTERNAL_ACCOUNT)).await?;
        let external = external.as_ref().map(external_key).transpose()?;

        let contact = self.contact();
        let contact = &[contact.as_str()];
        let new =
            NewAccount { contact, terms_of_service_agreed: true, only_return_existing: false };
        let directory = self.config.directory.clone();
        let (account, credentials) =
            self.builder()?.create(&new, directory, external.as_ref()).await?;
        logging::info!(account = account.id(), "registered an ACME account");
        Ok((self.save(&json!(credentials).to_string(), api).await?, account))
    }

    async fn save(&self, credentials: &str, api: &Api) -> Result<Object, Error> {
        let Config { email, directory, .. } = self.config;
        let data = [("account.json", credentials), ("email", email), ("directory", directory)];
        Ok(secrets::put(api, &self.key, &data, None).await?)
    }
}

fn external_key(secret: &Object) -> Result<ExternalAccountKey, Error> {
    let [id, key] = ["key-id", "hmac-key"].map(|name| secrets::text(secret, name));
    match URL_SAFE_NO_PAD.decode(key.trim().trim_end_matches('=')) {
        Ok(key) if !key.is_empty() && !id.is_empty() => {
            Ok(ExternalAccountKey::new(id.trim().to_owned(), &key))
        }
        _ => Err(Error::Refused(format!(
            "the Secret {SYSTEM}/{EXTERNAL_ACCOUNT} needs the keys key-id and hmac-key, the second \
             in base64url as the issuer gives it"
        ))),
    }
}
