//! Secrets encrypted at rest: what `up --secrets-encryption` does, and `orchestrator secrets-encrypt`.
//!
//! The key file in `pki/` decides how Secrets are stored, for `up` and for components that run
//! alone. The flag only enables encryption in that file: leaving it out later decrypts nothing.

use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;

use flags::EncryptionFlags;
use host::data_dir::PKI;
use host::progress::Progress;
use store_client::encryption::{Census, Form, KeyFile, Keys, Values};
use store_client::{Store, Txn};

use crate::datastore::maintenance::{self, Target};
use crate::datastore::shared_keys::{self, Change};

/// What can be done about the encryption of Secrets.
#[derive(Debug, Clone, clap::Subcommand)]
#[non_exhaustive]
pub enum Command {
    /// Show whether encryption is enabled, and how many Secrets each key encrypts
    Status(Target),
    /// Encrypt all Secrets, as `up --secrets-encryption` does
    Enable(Target),
    /// Encrypt all Secrets with a new key
    RotateKeys(Target),
    /// Store all Secrets in plain text again
    Disable(Target),
    /// Delete the Secrets that no key decrypts: the last resort when a key is lost
    DeleteUnreadable {
        #[command(flatten)]
        target: Target,
        /// Delete them; without this flag they are only named
        #[arg(long)]
        force: bool,
    },
}

pub(crate) fn key_file(data_dir: &Path) -> KeyFile {
    KeyFile::in_dir(&data_dir.join(PKI))
}

/// Whether new Secrets are encrypted.
pub fn is_enabled(data_dir: &Path) -> anyhow::Result<bool> {
    Ok(key_file(data_dir).load()?.form() != Form::Plain)
}

fn prefix() -> String {
    registry::key::prefix(&api::kinds::SECRET, None)
}

/// Where Secrets are stored. A federation's hub has copies of them in its Works.
fn encrypted_prefixes() -> Vec<String> {
    let works =
        registry::key::custom_prefix(federation::names::GROUP, federation::names::WORK.plural);
    vec![prefix(), works]
}

fn encrypting(store: &Store, keys: KeyFile) -> Store {
    let keys: Arc<dyn store_client::Transformer> = Arc::new(keys);
    let add = |store: Store, prefix| store.with_transformer(prefix, Arc::clone(&keys));
    encrypted_prefixes().into_iter().fold(store.clone(), add)
}

fn secrets<'a>(store: &Store, keys: &'a KeyFile) -> Values<'a> {
    Values::new(store, encrypted_prefixes(), keys)
}

/// The handle for components: it encrypts and decrypts Secrets with the data directory's keys.
pub fn with_keys(store: &Store, data_dir: &Path) -> Store {
    encrypting(store, key_file(data_dir))
}

/// How the Secrets of a store are stored, by the keys in `data_dir`.
#[tasks::boxed]
pub(crate) async fn census(store: &Store, data_dir: &Path) -> anyhow::Result<Census> {
    secrets(store, &key_file(data_dir)).census().await
}

/// Fails if a Secret cannot be decrypted, unless another API server encrypted it.
fn ensure_readable(census: &Census) -> anyhow::Result<()> {
    let Some(error) = &census.first_error else { return Ok(()) };
    anyhow::bail!(
        "{error:#} (unreadable Secrets: {}); put that file back from a snapshot, or give those \
         Secrets up with `{}`",
        census.unreadable.len(),
        advice::command!("secrets-encrypt delete-unreadable")
    )
}

/// Whether a change is unfinished, or some Secret is not stored as `keys` would store it.
fn is_unfinished(file: &KeyFile, keys: &Keys, census: &Census) -> bool {
    file.is_pending() || census.readable.keys().any(|form| *form != keys.form())
}

/// For a starting `up`: checks that no key of ours is lost, enables encryption if asked to, and
/// finishes an interrupted change. Returns the handle for components.
#[tasks::boxed]
pub async fn start(
    flags: &EncryptionFlags,
    store: &Store,
    data_dir: &Path,
    progress: &mut Progress,
) -> anyhow::Result<Store> {
    shared_keys::catch_up(store, data_dir).await?;
    let file = key_file(data_dir);
    let values = secrets(store, &file);
    let keys = file.load()?;
    let census = values.census().await?;

    ensure_readable(&census)?;
    if let Some((first, _)) = census.unreadable.first() {
        let text = format!(
            "Secrets that kube-apiserver encrypted cannot be read, and lists leave them out ({}, \
             first {}); if it used aesgcm, add its keys to {} and restart",
            census.unreadable.len(),
            name_of(first),
            file.path().display()
        );
        logging::warn!("{text}");
        progress.warn(&text);
    }

    if flags.is_given_as_false() && keys.form() != Form::Plain {
        let text = format!(
            "Secrets stay encrypted in spite of --secrets-encryption=false; to decrypt them, run `{}`",
            advice::command!("secrets-encrypt disable")
        );
        logging::warn!("{text}");
        progress.warn(&text);
    }

    let must_enable = |keys: &Keys| flags.secrets_encryption && keys.form() == Form::Plain;
    if must_enable(&keys) || is_unfinished(&file, &keys, &census) {
        registry::claim(store).await?;
        let _lock = maintenance::lock(data_dir).await?;
        let change = Change::begin(store, &file, data_dir).await?;
        let mut keys = Keys::clone(&*file.load()?);
        if must_enable(&keys) {
            change.add_key(&mut keys)?;
            if change.publish(&keys).await.is_err() {
                // Another master with the same flag may have been first.
                Change::begin(store, &file, data_dir).await?;
                keys = Keys::clone(&*file.load()?);
                anyhow::ensure!(!must_enable(&keys), "cannot enable the encryption of Secrets");
            }
        }

        // Every Secret stays readable, so a failure, as on a full disk, need not stop the start.
        match values.change(keys.clone()).await {
            Err(error) if must_enable(&*file.load()?) => return Err(error),
            Ok(count) => progress.done("secrets", &format!("{}; {count} rewritten", state(&keys))),
            Err(error) => {
                let text = format!("rewriting the Secrets resumes at the next start: {error:#}");
                logging::warn!("{text}");
                progress.warn(&text);
            }
        }
    }

    // `file` has its keys loaded, so they outlive a file that is removed by mistake.
    Ok(encrypting(store, file))
}

fn state(keys: &Keys) -> String {
    match keys.form() {
        Form::AesGcm(name) => format!("encrypted with {name}"),
        Form::Plain | Form::Other(_) => "in plain text".to_owned(),
    }
}

/// Runs one command.
pub fn run(command: &Command) -> anyhow::Result<()> {
    let (Command::Status(target)
    | Command::Enable(target)
    | Command::RotateKeys(target)
    | Command::Disable(target)
    | Command::DeleteUnreadable { target, .. }) = command;
    let data_dir = target.data_dir()?;
    let file = key_file(&data_dir);

    let work = target.with_store(async |store| {
        let shared = Change::begin(store, &file, &data_dir).await?;
        let keys = file.load()?;
        let census = secrets(store, &file).census().await?;
        match command {
            Command::Status(_) => {
                write!(std::io::stdout(), "{}", status(&file, &keys, &census))?;
                ensure_readable(&census)
            }
            Command::DeleteUnreadable { force, .. } => {
                delete_unreadable(store, census, *force).await
            }
            _ => change(command, store, &file, &shared, &census).await,
        }
    });
    host::runtime()?.block_on(Box::pin(work))
}

/// Runs `enable`, `rotate-keys` or `disable`: publishes the active key, then rewrites the Secrets.
async fn change(
    command: &Command,
    store: &Store,
    file: &KeyFile,
    shared: &Change<'_>,
    census: &Census,
) -> anyhow::Result<()> {
    ensure_readable(census)?;

    let mut keys = Keys::clone(&*file.load()?);
    let mut out = std::io::stdout();
    match (command, keys.form() != Form::Plain) {
        (Command::RotateKeys(_), false) => {
            anyhow::bail!(
                "Secrets are not encrypted; `{}` makes the first key",
                advice::command!("secrets-encrypt enable")
            )
        }
        (Command::RotateKeys(_), true) | (Command::Enable(_), false) => {
            shared.add_key(&mut keys)?
        }
        (Command::Disable(_), true) => keys.disable(),
        _ if is_unfinished(file, &keys, census) => {}
        _ if !shared.lagging_masters().await?.is_empty() => {}
        _ => return Ok(writeln!(out, "Secrets are stored {} already.", state(&keys))?),
    }

    registry::claim(store).await?;
    shared.publish(&keys).await?;
    // Before the rewrite, or another master could write an old form behind it.
    let lagging = shared.await_adoption().await?;
    let count = secrets(store, file).change(keys.clone()).await;
    let count = count.context("unfinished, but every Secret is readable; run the command again")?;
    anyhow::ensure!(
        lagging.is_empty(),
        "unfinished, but every Secret is readable: these masters still store Secrets as before: \
         {}; mend the cause that their log names, and run `{}`",
        lagging.join(", "),
        finishing_command(&keys)
    );

    writeln!(out, "Secrets are stored {}; {count} rewritten.", state(&keys))?;
    let note = match command {
        Command::Disable(_) => {
            "`up` encrypts them again if it is given --secrets-encryption or --profile hardened."
        }
        _ => "Earlier snapshots and the store's write-ahead log still hold their earlier form.",
    };
    Ok(writeln!(out, "{note}")?)
}

/// The command that finishes a change to `keys`, without making another key.
fn finishing_command(keys: &Keys) -> String {
    let verb = if keys.form() == Form::Plain { "disable" } else { "enable" };
    advice::command!("secrets-encrypt {}", verb)
}

fn status(file: &KeyFile, keys: &Keys, census: &Census) -> String {
    let count = |form: &Form| census.readable.get(form).copied().unwrap_or(0);
    let enabled = if keys.form() == Form::Plain { "Disabled" } else { "Enabled" };
    let mut lines = vec![format!("Encryption Status: {enabled}")];
    if file.path().exists() {
        lines.push(format!("Keys: {}", file.path().display()));
    }
    if is_unfinished(file, keys, census) {
        let command = finishing_command(keys);
        lines.push(format!("A change is unfinished: run `{command}`, or restart."));
    }

    let mut rows = vec![["ACTIVE", "SECRETS", "KEY"].map(str::to_owned)];
    let named = keys.names().map(|name| (Form::AesGcm(name.to_owned()), name));
    for (form, name) in named.chain([(Form::Plain, "none (plain text)")]) {
        let active = if form == keys.form() { "*" } else { "" };
        rows.push([active.to_owned(), count(&form).to_string(), name.to_owned()]);
    }
    lines.push(format!("\n{}", base::table::render(rows).trim_end()));
    lines.extend(census.unreadable.iter().map(|(key, _)| format!("unreadable: {}", name_of(key))));
    lines.join("\n") + "\n"
}

/// `NAMESPACE/NAME` of a Secret's key in the store.
fn name_of(key: &[u8]) -> String {
    String::from_utf8_lossy(key).replacen(&prefix(), "", 1)
}

async fn delete_unreadable(store: &Store, census: Census, force: bool) -> anyhow::Result<()> {
    let mut out = std::io::stdout();
    if census.unreadable.is_empty() {
        return Ok(writeln!(out, "Every Secret can be read.")?);
    }
    if !force {
        census.unreadable.iter().try_for_each(|(key, _)| writeln!(out, "{}", name_of(key)))?;
        anyhow::bail!("nothing was deleted; --force deletes these Secrets for good");
    }

    // A kube-apiserver that still runs on this store can read them.
    registry::claim(store).await?;
    for (key, revision) in census.unreadable {
        let txn = Txn::new().when_modified_at(key.clone(), revision).delete(key.clone());
        if store.txn(txn).await?.succeeded {
            writeln!(out, "deleted {}", name_of(&key))?;
        } else {
            writeln!(out, "skipped {}, which has changed meanwhile", name_of(&key))?;
        }
    }
    Ok(())
}
