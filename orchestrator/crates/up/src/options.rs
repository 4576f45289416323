//! Groups of flags that go with those of [`args`](crate::args). Each group is declared beside the
//! code that uses it.

pub use crate::addons::ManifestOptions;

/// Further flags of `up`.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct UpOptions {
    #[command(flatten)]
    pub kubelet: KubeletOptions,
    #[command(flatten)]
    pub manifests: ManifestOptions,
}

/// Further flags of the node, for `up` and for `kubelet`.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct KubeletOptions {}

impl KubeletOptions {
    /// Validates the flags and builds the kubelet's options.
    pub(crate) fn build(&self) -> anyhow::Result<kubelet::Options> {
        let options = kubelet::Options::default();
        Ok(options)
    }
}
