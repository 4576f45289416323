//! The names of a pod with a network of its own. Pure.

use k8s_openapi::api::core::v1::PodSpec;

const SHORT_BYTES_MAX: usize = 63;
const KERNEL_BYTES_MAX: usize = 64;

/// A pod's host name.
pub struct Hostname {
    pub short: String,
    /// The fully qualified name, if the pod has a subdomain.
    pub full: Option<String>,
}

impl Hostname {
    /// The host name of the pod named `pod`, in a cluster whose DNS domain is `domain`.
    pub fn of(spec: &PodSpec, namespace: &str, pod: &str, domain: &str) -> Self {
        let own = spec.hostname_override.as_deref().or(spec.hostname.as_deref());
        let name = own.filter(|name| !name.is_empty()).unwrap_or(pod);
        // The cut must not leave a dash or a dot at the end.
        let short = name.get(..SHORT_BYTES_MAX).unwrap_or(name).trim_end_matches(['-', '.']);

        let subdomain = spec.subdomain.as_deref();
        let subdomain =
            subdomain.filter(|name| !name.is_empty() && spec.hostname_override.is_none());
        let full = subdomain.map(|name| format!("{short}.{name}.{namespace}.svc.{domain}"));
        Self { short: short.to_owned(), full }
    }

    /// What `uname -n` says in the pod.
    pub fn for_kernel(self, spec: &PodSpec) -> Result<String, String> {
        if spec.set_hostname_as_fqdn != Some(true) {
            return Ok(self.short);
        }
        match self.full {
            Some(full) if full.len() > KERNEL_BYTES_MAX => Err(format!(
                "failed to construct FQDN from pod hostname and cluster domain, FQDN {full} is too \
                 long ({KERNEL_BYTES_MAX} characters is the max, {} characters requested)",
                full.len()
            )),
            full => Ok(full.unwrap_or(self.short)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_gets_the_full_name_on_request_if_it_fits() {
        let name = |pod: &str, subdomain: &str, as_fqdn| {
            let spec = PodSpec {
                subdomain: Some(subdomain.into()),
                set_hostname_as_fqdn: Some(as_fqdn),
                ..PodSpec::default()
            };
            Hostname::of(&spec, "n", pod, "c").for_kernel(&spec)
        };
        assert_eq!(name("a", "b", true), Ok("a.b.n.svc.c".to_owned()));
        assert_eq!(name("a", "b", false), Ok("a".to_owned()));
        assert_eq!(name("a", "", true), Ok("a".to_owned()));
        assert_eq!(
            [54, 55].map(|bytes| name(&"a".repeat(bytes), "b", true).is_ok()),
            [true, false]
        );
    }
}
