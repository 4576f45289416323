//! The embedded store as a process of its own, with etcd's flags: envtest's `etcd`.

use std::io::Write as _;
use std::path::Path;

use store::config::{Config, Request, StorageKind};

/// How envtest names the data directory that it makes for one run, and removes at its end.
const TEMPORARY_PREFIX: &str = "k8s_test_framework_";

/// Does what `arguments` and the variables `ETCD_*` ask for. A store serves until `stop`.
pub async fn run(arguments: Vec<String>, stop: impl Future<Output = ()>) -> anyhow::Result<()> {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(name, _)| name.starts_with("ETCD_"));

    let text = match Config::parse(arguments.into_iter(), variables)? {
        Request::Help => Config::help(),
        Request::Version => format!("etcd Version: {}", store::SERVER_VERSION),
        Request::Run(config, warnings) => return Box::pin(serve(*config, warnings, stop)).await,
    };
    Ok(writeln!(std::io::stdout(), "{text}")?)
}

async fn serve(
    mut config: Config,
    warnings: Vec<String>,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    anyhow::ensure!(!config.disk.lock_memory, "--memory-mlock needs the `store` program");
    store::logging::install(&config.log)?;
    for warning in warnings {
        logging::warn!("{warning}");
    }

    // No later run can read that directory, so its files would only cost time and disk.
    if is_temporary(&config.disk.data_dir) {
        config.disk.storage = StorageKind::Memory;
        config.disk.cache_bytes = super::backend::CACHE_BYTES;
    }

    let node = store::Node::start(config).await?;
    let outcome = tokio::select! {
        () = stop => Ok(()),
        reason = node.failed() => Err(anyhow::Error::msg(reason)),
    };
    node.shutdown().await;
    outcome
}

fn is_temporary(data_dir: &Path) -> bool {
    data_dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with(TEMPORARY_PREFIX))
}
