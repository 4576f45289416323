//! The options of the continuous backup: where it goes, and how long it is kept.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bucket::Location;
use bucket::encryption::Passphrase;
use bucket::s3::{self, AccessKey, Bucket, Credentials, Environment, KeyFile, Role, Sensitive};
use serde::{Deserialize, Serialize};
use store_engine::command::Event;

use super::flags::{RawOptions, Source};
use super::table;
use super::{ConfigError, invalid};

/// The timeout of one request to S3, which carries a few megabytes at most.
const S3_TIMEOUT: Duration = Duration::from_secs(30);
const PASSPHRASE_FLAG: &str = "backup-passphrase-file";

/// A continuous backup; see `store::backup`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BackupConfig {
    /// Where it goes. See also [`Location::leaving_free`] and [`Location::encrypted`].
    pub location: Location,
    /// How far back every moment stays restorable, in running time.
    pub retention: Duration,
    /// The longest that a change waits before it is written.
    pub interval: Duration,
    /// The age of a snapshot at which the next is taken, if there were changes.
    pub snapshot_interval: Duration,
    /// Memory for changes that are not saved yet.
    pub buffer_bytes: usize,
    /// Whether the changes of one revision are mere bookkeeping. They are then saved with the next
    /// urgent change, or after some minutes. It runs on the applying thread, so it must be quick.
    #[doc(hidden)]
    pub can_wait: fn(&[Event]) -> bool,
    /// The flags that it was read from, which the cluster remembers.
    #[doc(hidden)]
    pub flags: Option<BackupFlags>,
}

impl BackupConfig {
    /// A backup with the defaults of the flags.
    #[must_use]
    pub fn new(location: Location) -> Self {
        Self::read(location, &RawOptions::default()).expect("the defaults are sound")
    }

    fn read(location: Location, options: &RawOptions) -> Result<Self, ConfigError> {
        Ok(Self {
            location,
            retention: positive_time(options, "backup-retention")?,
            interval: positive_time(options, "backup-interval")?,
            snapshot_interval: positive_time(options, "backup-snapshot-interval")?,
            buffer_bytes: options.try_number("backup-buffer-bytes")?,
            can_wait: |_| false,
            flags: None,
        })
    }
}

/// The `--backup-*` flags that a member was given. They name the files of secrets, and hold none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFlags(BTreeMap<String, String>);

impl BackupFlags {
    /// Makes paths absolute, since the next start may have another working directory.
    fn of(options: &RawOptions) -> Self {
        let given = table::BACKUP.iter().filter_map(|flag| {
            let value = options.set(flag.name)?;
            let is_path =
                flag.name.ends_with("-file") || flag.name == "backup-url" && !value.contains("://");
            let value = match std::path::absolute(value) {
                Ok(path) if is_path => path.display().to_string(),
                _ => value.to_owned(),
            };
            Some((flag.name.to_owned(), value))
        });
        Self(given.collect())
    }

    pub fn has_passphrase(&self) -> bool {
        self.0.contains_key(PASSPHRASE_FLAG)
    }

    /// Takes the passphrase's file and the retention from `other` unless they are given: a forgotten
    /// flag must neither end encryption nor delete history.
    pub fn inheriting_from(mut self, other: &Self) -> Self {
        for flag in [PASSPHRASE_FLAG, "backup-retention"] {
            if let Some(value) = other.0.get(flag) {
                self.0.entry(flag.to_owned()).or_insert_with(|| value.clone());
            }
        }
        self
    }

    /// The names of the flags that differ.
    pub fn differences(&self, other: &Self) -> Vec<&'static str> {
        let names = table::BACKUP.iter().map(|flag| flag.name);
        names.filter(|name| self.0.get(*name) != other.0.get(*name)).collect()
    }

    /// Reads the flags with this machine's files and environment. Those of later releases are ignored.
    pub fn open(&self) -> Result<BackupConfig, ConfigError> {
        let mut options = RawOptions::default();
        for flag in table::BACKUP {
            if let Some(value) = self.0.get(flag.name) {
                options.put(flag, value.clone(), Source::Flag)?;
            }
        }
        read(&options)?.ok_or_else(|| invalid("--backup-url is missing".to_owned()))
    }
}

pub(crate) fn is_turned_off(options: &RawOptions) -> bool {
    matches!(&*options.text("backup-url").to_ascii_lowercase(), "none" | "off")
}

fn positive_time(options: &RawOptions, flag: &str) -> Result<Duration, ConfigError> {
    match options.time(flag) {
        Duration::ZERO => Err(invalid(format!("--{flag} must be more than 0"))),
        time => Ok(time),
    }
}

/// [`read`], which records its error and those of the durations behind it.
pub(crate) fn read_or_refuse(options: &RawOptions) -> Option<BackupConfig> {
    read(options).unwrap_or_else(|error| {
        options.refuse(error);
        for flag in table::BACKUP.iter().filter(|flag| flag.kind == table::Kind::Time) {
            options.or_refuse(positive_time(options, flag.name));
        }
        None
    })
}

/// The backup that the options ask for.
fn read(options: &RawOptions) -> Result<Option<BackupConfig>, ConfigError> {
    if is_turned_off(options) {
        return Ok(None);
    }
    let url = options.text("backup-url");
    if matches!(&*url.to_ascii_lowercase(), "false" | "no" | "true" | "yes" | "on") {
        return Err(invalid(format!(
            "--backup-url takes a directory, s3://BUCKET/FOLDER or none, not {url:?}"
        )));
    }

    let text = |flag| options.set(flag).map(str::to_owned);
    let place = BackupPlace {
        backup_url: text("backup-url"),
        backup_passphrase_file: text(PASSPHRASE_FLAG).map(PathBuf::from),
        backup_s3_endpoint: text("backup-s3-endpoint"),
        backup_s3_region: text("backup-s3-region"),
        backup_s3_ca_file: text("backup-s3-ca-file").map(PathBuf::from),
        backup_s3_virtual_hosted: options.switch("backup-s3-virtual-hosted"),
        backup_s3_credentials_file: text("backup-s3-credentials-file").map(PathBuf::from),
        backup_s3_instance_credentials: options.switch("backup-s3-instance-credentials"),
    };
    let Some(location) = place.open().map_err(invalid)? else {
        // Whoever sets one of these believes that there is a backup.
        let given = table::BACKUP.iter().find(|flag| options.text(flag.name) != flag.default);
        return given
            .map_or(Ok(None), |flag| Err(invalid(format!("--{} needs --backup-url", flag.name))));
    };
    let location = location.leaving_free(options.try_number("backup-min-free-bytes")?);
    let flags = Some(BackupFlags::of(options));
    Ok(Some(BackupConfig { flags, ..BackupConfig::read(location, options)? }))
}

/// The flags that name the place of a backup, for the server and the sub-commands alike.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub struct BackupPlace {
    /// The continuous backup: a directory, or s3://BUCKET/FOLDER
    #[arg(long, value_name = "URL")]
    backup_url: Option<String>,
    /// The file with the passphrase of an encrypted backup
    #[arg(long, value_name = "FILE", requires = "backup_url")]
    backup_passphrase_file: Option<PathBuf>,
    /// The S3 server, if it is not AWS
    #[arg(long, value_name = "URL")]
    backup_s3_endpoint: Option<String>,
    /// The bucket's region [default: AWS_REGION, or us-east-1]
    #[arg(long, value_name = "REGION")]
    backup_s3_region: Option<String>,
    /// The CA of the S3 server's certificate
    #[arg(long, value_name = "FILE")]
    backup_s3_ca_file: Option<PathBuf>,
    /// The endpoint's host names the bucket, and paths do not
    #[arg(long)]
    backup_s3_virtual_hosted: bool,
    /// A file like ~/.aws/credentials [default: the variables AWS_*]
    #[arg(long, value_name = "FILE")]
    backup_s3_credentials_file: Option<PathBuf>,
    /// Use the role of this machine
    #[arg(long)]
    backup_s3_instance_credentials: bool,
}

impl BackupPlace {
    /// The place, if one is named. Nothing is sent or written yet.
    pub fn open(&self) -> Result<Option<Location>, String> {
        let env = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let Some(location) = self.open_with(&env)? else { return Ok(None) };
        let passphrase = self.backup_passphrase_file.as_deref().map(Passphrase::read).transpose();
        let passphrase = passphrase.map_err(|error| format!("--{PASSPHRASE_FLAG}: {error:#}"))?;
        Ok(Some(location.encrypted(passphrase)))
    }

    fn open_with(&self, env: Environment<'_>) -> Result<Option<Location>, String> {
        let url = self.backup_url.as_deref();
        if let Some(path) = url.and_then(|url| url.strip_prefix("s3://")) {
            let bucket = Bucket::new(&self.s3(path, env)?);
            return Ok(Some(bucket.map_err(|error| format!("--backup-url: {error:#}"))?.into()));
        }
        let without_s3 = Self {
            backup_url: self.backup_url.clone(),
            backup_passphrase_file: self.backup_passphrase_file.clone(),
            ..Self::default()
        };
        if *self != without_s3 {
            return Err("the flags --backup-s3-* need --backup-url s3://BUCKET/FOLDER".to_owned());
        }
        match url {
            Some(url) if url.is_empty() || url.contains("://") => {
                Err(format!("--backup-url {url:?} is neither a directory nor s3://BUCKET/FOLDER"))
            }
            url => Ok(url.map(Location::folder)),
        }
    }

    fn s3(&self, path: &str, env: Environment<'_>) -> Result<s3::Config, String> {
        let (bucket, folder) = path.split_once('/').unwrap_or((path, ""));
        let region = self.backup_s3_region.clone().or_else(|| env("AWS_REGION"));
        let region = region.or_else(|| env("AWS_DEFAULT_REGION"));
        let region = region.unwrap_or_else(|| "us-east-1".to_owned());
        for (what, name) in [("bucket", bucket), ("region", &region)] {
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
            if name.is_empty() || !name.bytes().all(is_plain) {
                return Err(format!("the backup's {what} {name:?} is not a valid {what} name"));
            }
        }
        let endpoint = self.backup_s3_endpoint.as_ref().map(|given| {
            let url = match given.split_once("://") {
                None => format!("https://{given}").parse().ok(),
                Some(("http" | "https", _)) => given.parse().ok(),
                Some(_) => None,
            };
            url.ok_or_else(|| format!("--backup-s3-endpoint {given:?} is not an HTTP or HTTPS URL"))
        });
        Ok(s3::Config {
            endpoint: endpoint.transpose()?,
            is_virtual_hosted: self.backup_s3_virtual_hosted,
            ca_file: self.backup_s3_ca_file.clone(),
            skip_verify: false,
            credentials: self.credentials(env, &region)?,
            region,
            bucket: bucket.to_owned(),
            folder: folder.to_owned(),
            timeout: S3_TIMEOUT,
        })
    }

    /// The instance metadata service is asked only if the flag says so.
    fn credentials(&self, env: Environment<'_>, region: &str) -> Result<Credentials, String> {
        let from_file = |path: &Path| {
            let file = KeyFile::open(path, env("AWS_PROFILE"));
            file.map(Credentials::File).map_err(|error| format!("{error:#}"))
        };
        let role = || Role::of_process(env, region).map_err(|error| format!("{error:#}"));
        match (&self.backup_s3_credentials_file, self.backup_s3_instance_credentials) {
            (Some(_), true) => {
                let both = "--backup-s3-credentials-file and --backup-s3-instance-credentials";
                return Err(format!("give only one of {both}"));
            }
            (Some(path), false) => return from_file(path),
            (None, true) => {
                let role = role()?.map_or_else(|| Role::of_instance(env), Ok);
                return role.map(Credentials::Role).map_err(|error| format!("{error:#}"));
            }
            (None, false) => {}
        }
        if let Some((id, secret)) = env("AWS_ACCESS_KEY_ID").zip(env("AWS_SECRET_ACCESS_KEY")) {
            let session_token = env("AWS_SESSION_TOKEN").map(Sensitive);
            return Ok(Credentials::Key(AccessKey { id, secret: secret.into(), session_token }));
        }
        if let Some(path) = env("AWS_SHARED_CREDENTIALS_FILE") {
            return from_file(Path::new(&path));
        }
        role()?.map(Credentials::Role).ok_or_else(|| {
            "S3 needs credentials: --backup-s3-credentials-file, or AWS_ACCESS_KEY_ID with \
             AWS_SECRET_ACCESS_KEY, or --backup-s3-instance-credentials"
                .to_owned()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, flags};

    #[test]
    fn options_that_would_leave_no_backup_are_refused() {
        for (args, expected) in [
            ("--backup-retention=1h", "--backup-retention needs --backup-url"),
            ("--backup-url=d --backup-s3-region=r", "need --backup-url s3://"),
            ("--backup-url=False", "or none"),
            ("--backup-url=gs://b/f", "is neither a directory nor"),
            ("--backup-url=s3:///f", "is not a valid bucket name"),
            ("--backup-url=s3://b --backup-s3-endpoint=ftp://h", "is not an HTTP or HTTPS URL"),
            ("--backup-url=d --backup-interval=0", "must be more than 0"),
        ] {
            let options = flags::from_args(args.split(' ').map(String::from))
                .accepted()
                .expect("well formed");
            let error = read(&options).expect_err(args).to_string();
            assert!(error.contains(expected), "{args}: {error}");
        }
    }

    #[test]
    fn the_file_sets_the_same_options() {
        let text = "backup-url: /b\nbackup-retention: 60000000000\n";
        let backup = Config::from_yaml(text).expect("sound").0.cluster.backup.expect("a backup");
        assert_eq!((backup.location.url("x"), backup.retention.as_secs()), ("/b/x".to_owned(), 60));
    }

    #[test]
    fn a_bucket_needs_credentials() {
        let place = BackupPlace { backup_url: Some("s3://b/f/".into()), ..BackupPlace::default() };
        let refused = place.s3("b/f", &|_| None).expect_err("there is no key");
        assert!(refused.starts_with("S3 needs credentials"), "{refused}");
        let key = |name: &str| name.contains("ACCESS_KEY").then(|| "k".to_owned());
        let config = place.s3("b/f/g", &key).expect("a key");
        assert_eq!((&*config.bucket, &*config.folder, &*config.region), ("b", "f/g", "us-east-1"));
    }
}
