//! The names of images that were pushed to the cluster.
//!
//! | who | names the image |
//! |---|---|
//! | a user | `shop:v2`, within a namespace |
//! | the distribution API | `/v2/NAMESPACE/shop/manifests/v2` |
//! | a node, [after admission](super::resolution) | `registry.orchestrator.local/NAMESPACE/shop:v2@sha256:…` |

use crate::image_name::Reference;

/// The registry host in the name of a pushed image. It is never resolved: nodes ask their masters.
pub const REGISTRY: &str = "registry.orchestrator.local";
/// The namespace whose images all pods may use.
pub const PUBLIC_NAMESPACE: &str = "kube-public";

/// The repository that a name without tag and digest has within a namespace.
///
/// Names that mean the same image to Docker have the same repository. `localhost` is dropped too:
/// Podman puts it before local names, and so does a push through the relay.
pub fn repository(mut name: &str) -> String {
    while let Some((first, rest)) = name.split_once('/') {
        let host = first.split(':').next().unwrap_or(first);
        let is_implied = ["docker.io", "index.docker.io", "localhost", "127.0.0.1"].contains(&host)
            || (first == "library" && !rest.contains('/'));
        if !is_implied {
            break;
        }
        name = rest;
    }

    // The repository becomes part of a path of the distribution API, which allows no colon.
    name.to_ascii_lowercase().replace(':', "-")
}

/// The namespace and the repository of an image in the cluster's registry; `None` for any other.
pub fn locate(reference: &Reference) -> Option<(&str, String)> {
    if reference.registry() != REGISTRY {
        return None;
    }
    let path = reference.repository();
    let (namespace, name) = path.split_once('/').unwrap_or((path, ""));
    Some((namespace, repository(name)))
}

/// Whether the pods of `namespace` may use the images of the namespace `owner`.
pub fn is_usable(owner: &str, namespace: &str) -> bool {
    owner == namespace || owner == PUBLIC_NAMESPACE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_one_image_have_one_repository() {
        for (image, expected) in [
            ("shop:v2", "shop"),
            ("docker.io/library/shop", "shop"),
            ("localhost/shop", "shop"),
            ("localhost:5050/library/shop", "shop"),
            ("127.0.0.1:1/docker.io/team/shop", "team/shop"),
            ("library/a/b", "library/a/b"),
            ("ghcr.io/team/shop", "ghcr.io/team/shop"),
            ("Reg.example:5000/shop", "reg.example-5000/shop"),
        ] {
            let found = repository(&Reference::parse(image).unwrap().name());
            assert_eq!(found, expected, "{image}");
            let full = Reference::parse(&format!("{REGISTRY}/a/{found}")).unwrap();
            assert_eq!(locate(&full), Some(("a", found)));
        }
        assert_eq!(locate(&Reference::parse("a/shop").unwrap()), None);
    }
}
