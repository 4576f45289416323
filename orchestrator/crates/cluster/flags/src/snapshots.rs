//! The flags of backups. `up` and `snapshot` share them, so one configuration file serves both. The
//! cluster keeps most of them: see `shared`.
//!
//! The flags of S3 are named `--backup-s3-*`, as in the program `store`, which has fewer of them.
//! The names of k3s are hidden aliases. Fields and stored settings use the names of k3s.

mod continuous;
mod volumes;
mod retention;
mod shared;
mod shown;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use url::Url;

use api::schedule::Schedule;
use bucket::s3::{self, AccessKey, Bucket, Credentials, Environment, KeyFile, Role, Sensitive};
use host::absolute;
use volume_copies::backup::Policy;

use crate::duration;

const CONFIG_VARIABLE: &str = "ORCHESTRATOR_CONFIG";
const CONFIG_DEFAULT: &str = "/etc/orchestrator/config.yaml";
const CRON: &str = "0 */12 * * *";
const S3_TIMEOUT: Duration = Duration::from_secs(300);
/// How the names of servers begin and end that refuse a bucket in the path: Alibaba's and Tencent's.
const VIRTUAL_HOSTED_ONLY: [(&str, &str); 3] =
    [("oss-", ".aliyuncs.com"), ("s3.", ".aliyuncs.com"), ("cos.", ".myqcloud.com")];

/// Where this machine has the settings that a snapshot includes.
#[derive(Debug, Clone, clap::Args)]
pub struct Settings {
    /// The file with the settings of image registries, as for `up` [default:
    /// /etc/orchestrator/registries.yaml]
    #[arg(long, value_name = "FILE", env = "ORCHESTRATOR_PRIVATE_REGISTRY")]
    pub private_registry: Option<PathBuf>,
    #[command(flatten)]
    pub config: ConfigFile,
}

impl Settings {
    /// The registries' file, whether it exists or not.
    #[doc(hidden)]
    pub fn registries_file(&self) -> PathBuf {
        self.private_registry.clone().unwrap_or_else(|| images::registry::DEFAULT_FILE.into())
    }
}

/// The value of `--config`, which the command line declares once for all sub-commands.
#[derive(Debug, Clone, Default)]
pub struct ConfigFile(Option<PathBuf>);

impl ConfigFile {
    pub fn path(&self) -> PathBuf {
        let named = self.0.clone().or_else(|| std::env::var_os(CONFIG_VARIABLE).map(PathBuf::from));
        let named = named.filter(|path| !path.as_os_str().is_empty());
        named.unwrap_or_else(|| CONFIG_DEFAULT.into())
    }
}

impl clap::FromArgMatches for ConfigFile {
    fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.try_get_one("config").ok().flatten().cloned()))
    }

    fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| *self = new)
    }
}

impl clap::Args for ConfigFile {
    fn augment_args(command: clap::Command) -> clap::Command {
        command
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        command
    }
}

/// Scheduled snapshots, for `up`.
#[derive(Debug, Clone, Default, clap::Args, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct SnapshotFlags {
    /// Take no scheduled snapshots on this master
    #[arg(long)]
    #[serde(skip)]
    etcd_disable_snapshots: bool,
    /// When snapshots are taken, in local time; also @daily or @every 6h. With --store-endpoints
    /// only if this flag, a folder or S3 is given [default: 0 */12 * * *]
    #[arg(long, value_name = "CRON")]
    etcd_snapshot_schedule_cron: Option<String>,
    /// How the names of scheduled snapshots begin [default: etcd-snapshot]
    #[arg(long, value_name = "NAME", value_parser = base_name)]
    etcd_snapshot_name: Option<String>,
    /// How far back objects, volumes and images can be restored, such as 30d. After a day one
    /// version a day stays, and after 30 days one a week [default: with --backup-url 7d, and at
    /// least 24 versions and 5 snapshots]
    #[arg(long, value_name = "DURATION", value_parser = retention::period)]
    backup_keep: Option<Duration>,
    /// Scheduled snapshots of each master to keep, in place of --backup-keep; 0 keeps all [default:
    /// 5]
    #[arg(long, value_name = "COUNT", hide = true)]
    etcd_snapshot_retention: Option<usize>,
    /// Scheduled snapshots to keep in S3 [default: --etcd-snapshot-retention]
    #[arg(long, value_name = "COUNT", hide = true)]
    etcd_s3_retention: Option<usize>,
    /// When volumes are backed up besides the snapshots, or none [default: hourly with
    /// --backup-url]
    #[arg(long, value_name = "CRON")]
    volume_backup_schedule_cron: Option<String>,
    #[command(flatten)]
    #[doc(hidden)]
    #[serde(flatten)]
    pub places: Places,
    #[command(flatten)]
    #[doc(hidden)]
    #[serde(skip)]
    pub config: ConfigFile,
    #[command(flatten)]
    #[doc(hidden)]
    #[serde(flatten)]
    pub continuous: continuous::ContinuousFlags,
}

#[doc(hidden)]
impl SnapshotFlags {
    /// Validates the flags, so that a mistake shows at the start and not at midnight.
    pub fn check(&self, data_dir: &Path, is_store_remote: bool) -> anyhow::Result<()> {
        // Settings that the cluster has kept never stop a start. `status` shows their failures.
        if !self.is_any_given()? {
            return Ok(());
        }
        self.continuous.check(is_store_remote)?;
        let proposed = self.proposed(data_dir)?;
        let policy = proposed.policy(false)?;
        if self.places.backup_url.as_deref().is_some_and(is_none) {
            return Ok(());
        }

        ensure!(
            policy.is_continuous
                || self.continuous.continuous_backup.is_some()
                || self.continuous.continuous_backup_retention.is_none(),
            "--continuous-backup-retention needs --continuous-backup or --backup-url"
        );
        ensure!(
            self.backup_keep.is_none() || proposed.has_place(),
            "--backup-keep needs --backup-url"
        );
        let is_scheduled = policy.snapshot_schedule.is_some() || policy.volume_schedule.is_some();
        if is_scheduled || policy.is_continuous {
            proposed.places.place(data_dir)?;
            self.places.volumes.check_passphrase()?;
        }
        self.check_volume_schedule(&proposed)
    }

    /// Whether backups are on. Without that, a master only keeps snapshots on its own disk.
    pub fn has_place(&self) -> bool {
        self.places.is_named() || self.places.has_volumes() || self.is_continuous()
    }

    /// What is saved when, and how long it is kept.
    pub fn policy(&self, is_store_remote: bool) -> anyhow::Result<Policy> {
        Ok(Policy {
            is_continuous: self.is_continuous() && !is_store_remote,
            has_volumes: self.places.has_volumes(),
            is_place_shared: self.places.save_everything == Some(true),
            snapshot_schedule: self.schedule(is_store_remote)?,
            volume_schedule: self.volume_schedule()?,
            retention: self.retention(),
        })
    }

    fn is_continuous(&self) -> bool {
        self.continuous.continuous_backup.or(self.places.save_everything) == Some(true)
    }

    /// The schedule, if there is one. A remote store may serve others and have backups of its own,
    /// so it needs a flag that asks for snapshots.
    pub fn schedule(&self, remote_store: bool) -> anyhow::Result<Option<Schedule>> {
        let cron = self.etcd_snapshot_schedule_cron.as_deref();
        let is_asked_for = cron.is_some() || self.places.is_named();
        if self.etcd_disable_snapshots || (remote_store && !is_asked_for) {
            return Ok(None);
        }
        parse_schedule("--etcd-snapshot-schedule-cron", cron.unwrap_or(CRON)).map(Some)
    }

    pub fn name(&self) -> &str {
        self.etcd_snapshot_name.as_deref().unwrap_or("etcd-snapshot")
    }
}

/// Whether a flag's value turns its setting off.
fn is_none(value: &Path) -> bool {
    ["none", "off"].iter().any(|word| value.as_os_str() == *word)
}

fn parse_schedule(flag: &str, cron: &str) -> anyhow::Result<Schedule> {
    let wrong = || format!("{flag} {cron:?}");
    let schedule = Schedule::parse(cron.trim(), TimeZone::system());
    let schedule = schedule.map_err(anyhow::Error::msg).with_context(wrong)?;
    ensure!(schedule.next(Timestamp::now()).is_some(), "{}: that time never comes", wrong());
    Ok(schedule)
}

/// Where snapshots are kept.
#[derive(Debug, Clone, Default, clap::Args, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct Places {
    /// Folder or s3://BUCKET/FOLDER for the backups: objects, volumes and pushed images. none turns
    /// backups off
    #[arg(long, value_name = "PLACE", value_parser = backup_url)]
    #[arg(value_hint = clap::ValueHint::DirPath)]
    #[serde(skip)]
    backup_url: Option<PathBuf>,
    /// Whether the place was named by `--backup-url`.
    #[arg(skip)]
    save_everything: Option<bool>,
    /// Folder of snapshots [default: DATA_DIR/snapshots]
    #[arg(long, value_name = "DIR")]
    etcd_snapshot_dir: Option<PathBuf>,
    /// Keep snapshots in S3 too [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new())]
    #[arg(hide_possible_values = true, hide = true)]
    etcd_s3: Option<bool>,
    /// S3 bucket for snapshots, which must exist
    #[arg(long, value_name = "NAME", hide = true)]
    pub etcd_s3_bucket: Option<String>,
    /// Folder in that bucket
    #[arg(long, value_name = "PATH", hide = true)]
    pub etcd_s3_folder: Option<String>,
    /// The S3 server, as HOST, HOST:PORT or a URL; http:// is without TLS [default: that of AWS in the region]
    #[arg(long = "backup-s3-endpoint", alias = "etcd-s3-endpoint")]
    #[arg(value_name = "HOST")]
    etcd_s3_endpoint: Option<String>,
    /// Where the bucket's name goes: dns puts it into the host name, and path into the path; auto
    /// is dns for Alibaba OSS and Tencent COS, else path [default: auto]
    #[arg(long = "backup-s3-bucket-lookup-type", alias = "etcd-s3-bucket-lookup-type")]
    #[arg(value_name = "TYPE", ignore_case = true, hide_possible_values = true)]
    etcd_s3_bucket_lookup_type: Option<BucketLookup>,
    /// The bucket's region [default: $AWS_REGION, $AWS_DEFAULT_REGION or us-east-1]
    #[arg(long = "backup-s3-region", alias = "etcd-s3-region")]
    #[arg(value_name = "NAME")]
    etcd_s3_region: Option<String>,
    /// CA that signed the server's certificate, or that certificate (PEM); it applies to STS too
    /// [default: the CAs of this host]
    #[arg(long = "backup-s3-ca-file", alias = "etcd-s3-endpoint-ca")]
    #[arg(value_name = "FILE")]
    etcd_s3_endpoint_ca: Option<PathBuf>,
    /// Accept any certificate from the server
    #[arg(long = "backup-s3-skip-ssl-verify", alias = "etcd-s3-skip-ssl-verify")]
    etcd_s3_skip_ssl_verify: bool,
    /// Reach the S3 server by HTTP, without TLS
    #[arg(long, hide = true)]
    etcd_s3_insecure: bool,
    /// Access key [default: $AWS_ACCESS_KEY_ID]
    #[arg(long = "backup-s3-access-key", alias = "etcd-s3-access-key")]
    #[arg(value_name = "ID")]
    etcd_s3_access_key: Option<String>,
    /// Secret key; other users can read a command line, so prefer a file [default:
    /// $AWS_SECRET_ACCESS_KEY]
    #[arg(long = "backup-s3-secret-key", alias = "etcd-s3-secret-key")]
    #[arg(value_name = "SECRET")]
    #[serde(with = "shared::secret")]
    etcd_s3_secret_key: Option<Sensitive>,
    /// Session token of temporary credentials [default: $AWS_SESSION_TOKEN]
    #[arg(long = "backup-s3-session-token", alias = "etcd-s3-session-token")]
    #[arg(value_name = "TOKEN")]
    #[serde(with = "shared::secret")]
    etcd_s3_session_token: Option<Sensitive>,
    /// File with the keys for S3, like ~/.aws/credentials; it is read at each use, and $AWS_PROFILE chooses the profile [default:
    /// $AWS_SHARED_CREDENTIALS_FILE]
    #[arg(long = "backup-s3-credentials-file", alias = "etcd-s3-credentials-file")]
    #[arg(value_name = "FILE")]
    etcd_s3_credentials_file: Option<PathBuf>,
    /// Use a role: the web identity or the container's role that the AWS_* variables name, or else
    /// the machine's, from the instance metadata service
    #[arg(long = "backup-s3-instance-credentials", alias = "etcd-s3-instance-credentials")]
    etcd_s3_instance_credentials: bool,
    /// Time for one request, which carries up to 5 MiB [default: 5m]
    #[arg(long = "backup-s3-timeout", alias = "etcd-s3-timeout")]
    #[arg(value_name = "DURATION", value_parser = duration::request_timeout)]
    etcd_s3_timeout: Option<Duration>,
    #[command(flatten)]
    #[serde(flatten)]
    volumes: volumes::VolumeFlags,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum BucketLookup {
    /// dns for Alibaba OSS and Tencent COS, else path
    Auto,
    /// BUCKET.HOST/KEY
    Dns,
    /// HOST/BUCKET/KEY
    Path,
}

fn backup_url(text: &str) -> Result<PathBuf, &'static str> {
    let text = text.trim();
    let text = text.strip_prefix("file://").unwrap_or(text);
    // A mistyped URL or "false" must not become a folder on this machine.
    if !is_none(text.as_ref()) && !["s3://", "/", "./", "../"].iter().any(|it| text.starts_with(it))
    {
        return Err("expected s3://BUCKET/FOLDER, a folder that begins with / or ./, or none");
    }
    Ok(text.into())
}

impl Places {
    pub fn has_backup_url(&self) -> bool {
        self.backup_url.is_some()
    }

    pub fn has_s3(&self) -> bool {
        self.etcd_s3 == Some(true)
    }

    /// Whether backups go anywhere but the data directory.
    fn is_named(&self) -> bool {
        self.has_s3() || self.etcd_snapshot_dir.is_some()
    }

    pub fn folder(&self, data_dir: &Path) -> anyhow::Result<PathBuf> {
        absolute(&self.etcd_snapshot_dir.clone().unwrap_or_else(|| data_dir.join("snapshots")))
    }

    /// A warning if a bucket is named and S3 is off. It is no error, so that `--etcd-s3=false`
    /// overrides a configuration file.
    pub fn unused_bucket(&self, in_effect: &Self) -> Option<String> {
        let bucket = self.etcd_s3_bucket.as_ref()?;
        (!in_effect.has_s3())
            .then(|| format!("no snapshot goes to the bucket {bucket} without --etcd-s3"))
    }

    /// The bucket, if S3 is enabled.
    pub fn bucket(&self) -> anyhow::Result<Option<Bucket>> {
        let env = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        self.s3_config(&env)?.as_ref().map(Bucket::new).transpose()
    }

    fn s3_config(&self, env: Environment<'_>) -> anyhow::Result<Option<s3::Config>> {
        if !self.has_s3() {
            return Ok(None);
        }
        let bucket = self.etcd_s3_bucket.clone().context("--etcd-s3 needs --etcd-s3-bucket")?;
        ensure!(
            is_plain_name(&bucket),
            "--etcd-s3-bucket {bucket:?} is not a bucket name; for a folder use --etcd-s3-folder"
        );
        let region = self.etcd_s3_region.clone();
        let region = region.or_else(|| env("AWS_REGION")).or_else(|| env("AWS_DEFAULT_REGION"));
        let region = region.unwrap_or_else(|| "us-east-1".to_owned());
        ensure!(
            is_plain_name(&region),
            "--backup-s3-region {region:?} is not a region name such as us-east-1"
        );
        let mut endpoint = self.endpoint()?;
        let is_virtual_hosted = self.is_virtual_hosted(endpoint.as_ref());
        if is_virtual_hosted {
            endpoint = endpoint.map(|url| with_bucket_in_host(url, &bucket)).transpose()?;
        }
        let credentials = self.credentials(env, &region)?;
        Ok(Some(s3::Config {
            endpoint,
            is_virtual_hosted,
            ca_file: self.etcd_s3_endpoint_ca.clone(),
            skip_verify: self.etcd_s3_skip_ssl_verify,
            region,
            bucket,
            folder: self.etcd_s3_folder.clone().unwrap_or_default(),
            credentials,
            timeout: self.etcd_s3_timeout.unwrap_or(S3_TIMEOUT),
        }))
    }

    fn is_virtual_hosted(&self, endpoint: Option<&Url>) -> bool {
        let host = endpoint.and_then(Url::domain).unwrap_or_default();
        match self.etcd_s3_bucket_lookup_type {
            Some(BucketLookup::Dns) => true,
            Some(BucketLookup::Path) => false,
            Some(BucketLookup::Auto) | None => VIRTUAL_HOSTED_ONLY
                .iter()
                .any(|(start, end)| host.starts_with(start) && host.ends_with(end)),
        }
    }

    fn endpoint(&self) -> anyhow::Result<Option<Url>> {
        // k3s's default, which stands for the region's server.
        let given = self.etcd_s3_endpoint.as_deref().filter(|host| *host != "s3.amazonaws.com");
        let Some(given) = given else {
            ensure!(!self.etcd_s3_insecure, "--etcd-s3-insecure needs --backup-s3-endpoint");
            return Ok(None);
        };
        let scheme = if self.etcd_s3_insecure { "http" } else { "https" };
        let url = if given.contains("://") { given.into() } else { format!("{scheme}://{given}") };
        match Url::parse(&url) {
            Ok(url) if [scheme, "http"].contains(&url.scheme()) => Ok(Some(url)),
            Ok(url) if url.scheme() == "https" => {
                bail!("--etcd-s3-insecure means HTTP, but --backup-s3-endpoint is {given}")
            }
            _ => bail!("--backup-s3-endpoint {given:?} is not like s3.example.com:9000"),
        }
    }

    /// Flags go before variables, and keys before roles. The machine's role is never a fallback.
    fn credentials(&self, env: Environment<'_>, region: &str) -> anyhow::Result<Credentials> {
        let file = |path: &Path| KeyFile::open(path, env("AWS_PROFILE")).map(Credentials::File);
        let has_key = self.etcd_s3_access_key.is_some() || self.etcd_s3_secret_key.is_some();
        match (has_key, &self.etcd_s3_credentials_file, self.etcd_s3_instance_credentials) {
            (false, Some(path), false) => return file(path),
            (false, None, true) => {
                let role = Role::of_process(env, region)?;
                return role.map_or_else(|| Role::of_instance(env), Ok).map(Credentials::Role);
            }
            (_, None, false) => {}
            _ => bail!(
                "give only one of --backup-s3-access-key, --backup-s3-credentials-file and \
                 --backup-s3-instance-credentials"
            ),
        }
        let sensitive = |name: &str| env(name).map(Sensitive);
        let id = self.etcd_s3_access_key.clone().or_else(|| env("AWS_ACCESS_KEY_ID"));
        let secret = self.etcd_s3_secret_key.clone().or_else(|| sensitive("AWS_SECRET_ACCESS_KEY"));
        // The environment's token belongs to the environment's secret.
        let token = sensitive("AWS_SESSION_TOKEN").filter(|_| self.etcd_s3_secret_key.is_none());
        let session_token = self.etcd_s3_session_token.clone().or(token);
        match (id, secret, env("AWS_SHARED_CREDENTIALS_FILE")) {
            (Some(id), Some(secret), _) => {
                Ok(Credentials::Key(AccessKey { id, secret, session_token }))
            }
            (None, None, Some(path)) => file(Path::new(&path)),
            (None, None, None) if let Some(role) = Role::of_process(env, region)? => {
                Ok(Credentials::Role(role))
            }
            _ => bail!(
                "S3 needs credentials: --backup-s3-credentials-file, or --backup-s3-access-key with \
                 --backup-s3-secret-key, or AWS_ACCESS_KEY_ID with AWS_SECRET_ACCESS_KEY, or \
                 --backup-s3-instance-credentials"
            ),
        }
    }
}

fn with_bucket_in_host(mut url: Url, bucket: &str) -> anyhow::Result<Url> {
    let wrong = "--backup-s3-bucket-lookup-type dns needs";
    let host = url.domain().with_context(|| format!("{wrong} a name as --backup-s3-endpoint"))?;
    let host = format!("{bucket}.{host}");
    ensure!(
        url.set_host(Some(&host)).is_ok() && url.domain() == Some(&*host),
        "{wrong} a bucket whose name is a DNS name in lower case, not {bucket:?}"
    );
    Ok(url)
}

/// Whether a name needs no escaping in a path or a URL.
fn is_plain_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|char| char.is_ascii_alphanumeric() || "._-".contains(char))
}

/// Parses the beginning of the names of snapshots.
pub fn base_name(text: &str) -> Result<String, &'static str> {
    let name = (is_plain_name(text) && text.len() <= 100).then(|| text.to_owned());
    name.ok_or("up to 100 letters, digits, '.', '_' and '-', with a letter or digit first")
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    pub(super) fn options(flags: &str) -> SnapshotFlags {
        let command = SnapshotFlags::augment_args(clap::Command::new("up"));
        let words = ["up"].into_iter().chain(flags.split_whitespace());
        let matches = command.try_get_matches_from(words).expect("known flags");
        SnapshotFlags::from_arg_matches(&matches).expect("known flags")
    }

    /// The configuration alone: no client is made.
    fn s3(flags: &str, variables: &[(&str, &str)]) -> Result<s3::Config, String> {
        let env = |name: &str| Some(variables.iter().find(|(key, _)| *key == name)?.1.to_owned());
        let config = options(flags).places.s3_config(&env);
        config.map(|config| config.expect("enabled")).map_err(|error| error.to_string())
    }

    #[test]
    fn flags_go_before_variables_and_secrets_stay_out_of_logs() {
        let env = [
            ("AWS_ACCESS_KEY_ID", "env"),
            ("AWS_SECRET_ACCESS_KEY", "hush"),
            ("AWS_SESSION_TOKEN", "hush"),
            ("AWS_REGION", "eu-west-1"),
        ];
        let key = |flags: &str| {
            let config = s3(&format!("--etcd-s3 --etcd-s3-bucket b {flags}"), &env).expect("valid");
            assert!(config.region == "eu-west-1" && !format!("{config:?}").contains("hush"));
            let Credentials::Key(key) = config.credentials else { panic!("a key was given") };
            (key.id, key.session_token.is_some())
        };
        assert_eq!(key(""), ("env".into(), true));
        assert_eq!(key("--etcd-s3-access-key flag --etcd-s3-secret-key s"), ("flag".into(), false));
    }

    #[test]
    fn the_machines_role_needs_its_flag_and_comes_last() {
        let web = [("AWS_WEB_IDENTITY_TOKEN_FILE", "/token"), ("AWS_ROLE_ARN", "arn")];
        let key = [("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "s")];
        let signer = |flags: &str, env: &[(&str, &str)]| {
            let config = s3(&format!("--etcd-s3 --etcd-s3-bucket b {flags}"), env).expect("valid");
            match config.credentials {
                Credentials::Key(key) => key.id,
                Credentials::File(_) => panic!("no file was given"),
                Credentials::Role(role) => role.to_string(),
            }
        };
        let flag = "--etcd-s3-instance-credentials";
        assert_eq!(signer("", &[web, key].concat()), "key");
        assert!(signer("", &web).starts_with("arn at "));
        assert!(signer(flag, &[web, key].concat()).starts_with("arn at "));
        assert!(signer(flag, &key).starts_with("the machine's role"));
    }

    #[test]
    fn the_lookup_type_puts_the_bucket_into_the_host() {
        for (endpoint, lookup, url, is_virtual_hosted) in [
            ("s3.test:9000", "auto", "https://s3.test:9000/", false),
            ("s3.test:9000", "DNS", "https://b.s3.test:9000/", true),
            ("oss-eu.aliyuncs.com", "auto", "https://b.oss-eu.aliyuncs.com/", true),
            ("cos.eu.myqcloud.com", "path", "https://cos.eu.myqcloud.com/", false),
        ] {
            let flags = format!(
                "--etcd-s3 --etcd-s3-bucket b --etcd-s3-access-key a --etcd-s3-secret-key s \
                 --etcd-s3-endpoint {endpoint} --etcd-s3-bucket-lookup-type {lookup}"
            );
            let config = s3(&flags, &[]).expect("valid");
            assert_eq!(config.endpoint.expect("given").as_str(), url);
            assert_eq!(config.is_virtual_hosted, is_virtual_hosted, "{endpoint} {lookup}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        let dns = "--etcd-s3 --etcd-s3-bucket-lookup-type dns --etcd-s3-endpoint";
        for (flags, says) in [
            (&*format!("{dns} 192.0.2.1 --etcd-s3-bucket b"), "needs a name"),
            (&*format!("{dns} s3.test --etcd-s3-bucket B"), "in lower case"),
            ("--etcd-s3", "needs --etcd-s3-bucket"),
            ("--etcd-s3 --etcd-s3-bucket b/c", "--etcd-s3-folder"),
            ("--etcd-s3 --etcd-s3-bucket b", "needs credentials"),
            ("--etcd-s3 --etcd-s3-bucket b --etcd-s3-access-key a", "needs credentials"),
            ("--etcd-s3 --etcd-s3-bucket b --etcd-s3-endpoint ftp://h", "is not like"),
            ("--etcd-s3 --etcd-s3-bucket b --etcd-s3-insecure", "needs --backup-s3-endpoint"),
        ] {
            let error = s3(flags, &[]).expect_err(flags);
            assert!(error.contains(says), "{flags}: {error}");
        }
    }

    #[test]
    fn the_configuration_file_is_that_of_the_global_flag() {
        let config = clap::Arg::new("config").long("config").global(true);
        let up = SnapshotFlags::augment_args(clap::Command::new("up"));
        let program = clap::Command::new("program").subcommand(up);
        let program = program.arg(config.value_parser(clap::value_parser!(PathBuf)));
        for words in [["program", "--config=/c", "up"], ["program", "up", "--config=/c"]] {
            let matches = program.clone().get_matches_from(words);
            let up = matches.subcommand_matches("up").expect("typed");
            let options = SnapshotFlags::from_arg_matches(up).expect("known flags");
            assert_eq!(options.config.path(), Path::new("/c"));
        }
    }

    #[test]
    fn a_remote_store_has_a_schedule_only_on_request() {
        let has = |flags, remote| options(flags).schedule(remote).expect("valid").is_some();
        assert!(has("", false) && !has("", true) && !has("--etcd-disable-snapshots", false));
        assert!(has("--etcd-snapshot-schedule-cron @daily", true) && has("--etcd-s3", true));
    }
}
