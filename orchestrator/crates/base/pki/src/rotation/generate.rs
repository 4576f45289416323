//! Makes the new keys of a rotation, and the plan that leads to them.
//!
//! Many programs read their CA once. So the old CA of the API cross-signs the new one, and API
//! servers send that certificate along. A CA of release 0.1.0 allows no CA below it: it stays as
//! the *former* CA, which signs a second certificate for API servers and authenticates nobody.

use std::path::Path;

use time::OffsetDateTime;

use super::plan::{Files, Plan, Scope, joined};
use super::{
    ADMIN_IDS, CHAIN, FORMER_CA_CERT, FORMER_CA_KEY, FORMER_PINS, GENERATION, NO_ID, SEEDS, blocks,
    digest, generation,
};
use crate::issue::Ca;
use crate::machine::Fingerprint;
use crate::{CLUSTER_CA, Error, FRONT_PROXY_CA, STORE_CA, TOKEN_FILE, TOKEN_KEYS_FILE};

/// Certificates in [`CHAIN`]. webpki follows six.
const CHAIN_MAX: usize = 5;

/// `old` has an entry for each shared file of `dir`.
pub(super) fn plan(
    dir: &Path,
    old: &Files,
    scope: Scope,
    now: OffsetDateTime,
) -> Result<Plan, Error> {
    let mut plan = Plan::default();
    let failed =
        |error: rcgen::Error| Error::Issue { name: "of a new CA", reason: error.to_string() };
    plan.switch(GENERATION, &old[GENERATION], &format!("{}\n", generation(dir) + 1));
    if scope == Scope::Ca {
        let signer = Ca::parse(CLUSTER_CA, old["ca.crt"].clone(), &old["ca.key"])
            .map_err(|reason| Error::Authority { path: dir.join("ca.crt"), reason })?;
        replace_cas(&mut plan, old, &signer, now).map_err(failed)?;
    }
    if scope.includes(Scope::TokenKey) {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map_err(failed)?
            .serialize_pem();
        plan.roll(TOKEN_KEYS_FILE, &old[TOKEN_KEYS_FILE], &key);
    }
    if scope.includes(Scope::Admin) {
        let token = hex::encode(rand::random::<[u8; 32]>());
        let first = joined(NO_ID, &digest(old[TOKEN_FILE].trim()));
        plan.roll(ADMIN_IDS, or(&old[ADMIN_IDS], &first), &format!("{}\n", digest(&token)));
        plan.switch(TOKEN_FILE, &old[TOKEN_FILE], &format!("{token}\n"));
    }
    if scope == Scope::FormerCa {
        plan.switch(FORMER_CA_KEY, &old[FORMER_CA_KEY], "");
        plan.set(FORMER_CA_CERT, [&old[FORMER_CA_CERT], &old[FORMER_CA_CERT], ""]);
    }
    Ok(plan)
}

fn replace_cas(
    plan: &mut Plan,
    old: &Files,
    signer: &Ca,
    now: OffsetDateTime,
) -> Result<(), rcgen::Error> {
    // Verifiers find an issuer by its name, so each CA has its own.
    let tag = hex::encode(rand::random::<[u8; 4]>());
    let mut replace = |name: &str| {
        let (ca, key) = Ca::generate(&format!("{name}@{tag}"), now)?;
        for (file, new) in [(format!("{name}.crt"), &ca.cert_pem), (format!("{name}.key"), &key)] {
            plan.roll(&file, &old[&file], new);
        }
        Ok::<_, rcgen::Error>(ca)
    };
    replace(STORE_CA)?;
    replace(FRONT_PROXY_CA)?;
    let cross_signed = signer.cross_sign(&replace(CLUSTER_CA)?, now)?;

    let [root, key] =
        ["ca.crt", "ca.key"].map(|file| blocks(&old[file]).next().unwrap_or_default());
    let chain = joined(&cross_signed, or(&old[CHAIN], &root));
    plan.switch(CHAIN, &old[CHAIN], &String::from_iter(blocks(&chain).take(CHAIN_MAX)));
    let pin = Fingerprint::of_pem(&root).map(String::from).unwrap_or_default();
    plan.switch(FORMER_PINS, &old[FORMER_PINS], &joined(&old[FORMER_PINS], &pin));
    for (file, text) in [(FORMER_CA_CERT, &root), (FORMER_CA_KEY, &key)] {
        plan.switch(file, &old[file], if signer.allows_cas() { &old[file] } else { text });
    }

    // Old seeds stay: they only decrypt.
    let first =
        format!("{NO_ID} {}", String::from_iter(old["store-ca.key"].split_ascii_whitespace()));
    let seeds = or(&old[SEEDS], &first);
    let new = format!("{tag} {}", hex::encode(rand::random::<[u8; 32]>()));
    plan.switch(SEEDS, &joined(seeds, &new), &joined(&new, seeds));
    Ok(())
}

fn or<'a>(text: &'a str, default: &'a str) -> &'a str {
    if text.is_empty() { default } else { text }
}
