//! Signs certificate requests with the cluster's CA.
//!
//! Subject and key are copied from the request byte for byte. `rcgen`, which makes our own
//! certificates, cannot write a subject with two organisations: a user in two groups.

use std::sync::Arc;

use rcgen::{KeyPair, SigningKey as _};
use time::{Duration, OffsetDateTime};
use x509_parser::prelude::ParsedExtension;
use yasna::models::{GeneralizedTime, ObjectIdentifier, UTCTime};
use yasna::{DERWriter, Tag, construct_der};

use object_model::x509::{self, CERTIFICATE, Request};

/// Hosts whose clocks run behind still accept a fresh certificate.
const BACKDATE: Duration = Duration::minutes(5);
const ECDSA_WITH_SHA256: &[u64] = &[1, 2, 840, 10045, 4, 3, 2];
/// The last arcs of the extensions below 2.5.29.
const KEY_USAGE: u64 = 15;
const SUBJECT_ALT_NAME: u64 = 17;
const BASIC_CONSTRAINTS: u64 = 19;
const CA_KEY_ID: u64 = 35;
const EXTENDED_KEY_USAGE: u64 = 37;

/// The cluster's CA with its key.
#[derive(Debug, Clone)]
pub struct Signer {
    key: Arc<KeyPair>,
    key_id: Vec<u8>,
    subject: Vec<u8>,
    not_after: OffsetDateTime,
    duration: std::time::Duration,
}

impl Signer {
    /// The default of `--cluster-signing-duration`: a year.
    pub const DEFAULT_DURATION: std::time::Duration = std::time::Duration::from_hours(365 * 24);

    /// Reads a CA with a P-256 key.
    pub fn from_pem(certificate: &str, key: &str) -> Option<Self> {
        let key = KeyPair::from_pem_and_sign_algo(key, &rcgen::PKCS_ECDSA_P256_SHA256).ok()?;
        let blocks = x509::blocks(certificate.as_bytes()).ok()?;
        let own = x509::certificate(&blocks.first()?.contents)?;
        let key_id =
            own.extensions().iter().find_map(|extension| match extension.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
                _ => None,
            })?;
        let subject = own.subject().as_raw().to_vec();
        let not_after = own.validity().not_after.to_datetime();
        Some(Self {
            key: Arc::new(key),
            key_id,
            subject,
            not_after,
            duration: Self::DEFAULT_DURATION,
        })
    }

    /// The same signer with another [`Self::duration`].
    #[must_use]
    pub fn with_duration(self, duration: std::time::Duration) -> Self {
        Self { duration, ..self }
    }

    /// The longest life that a request may ask for.
    pub fn duration(&self) -> std::time::Duration {
        self.duration
    }

    /// A certificate in PEM that lasts so many seconds, or as long as the CA does.
    pub fn sign(
        &self,
        request: &Request,
        usages: &[String],
        seconds: i64,
    ) -> Result<String, String> {
        let now = OffsetDateTime::now_utc().replace_nanosecond(0).expect("zero is in range");
        if self.not_after <= now {
            return Err("the signer has expired".to_owned());
        }
        let algorithm = sequence([oid(ECDSA_WITH_SHA256)]);
        let body = sequence([
            tagged(0, &construct_der(|version| version.write_u8(2))),
            construct_der(|serial| serial.write_bigint_bytes(&rand::random::<[u8; 16]>(), true)),
            algorithm.clone(),
            self.subject.clone(),
            sequence(
                [now - BACKDATE, self.not_after.min(now + Duration::seconds(seconds))]
                    .map(asn1_time),
            ),
            request.subject.clone(),
            request.public_key.clone(),
            tagged(3, &sequence(self.extensions(request, usages))),
        ]);
        let signature = self.key.sign(&body).map_err(|error| error.to_string())?;
        let signature = construct_der(|to| to.write_bitvec_bytes(&signature, signature.len() * 8));
        Ok(x509::to_pem(CERTIFICATE, &sequence([body, algorithm, signature])))
    }

    fn extensions(&self, request: &Request, usages: &[String]) -> Vec<Vec<u8>> {
        let has = |usage: &str| usages.iter().any(|given| given == usage);
        let purposes =
            [("server auth", 1), ("client auth", 2)].into_iter().filter(|(name, _)| has(name));
        let purposes = purposes.map(|(_, arc)| oid(&[1, 3, 6, 1, 5, 5, 7, 3, arc]));
        let id = |to: DERWriter<'_>| to.write_bytes(&self.key_id);
        let id = construct_der(|to| to.write_tagged_implicit(Tag::context(0), id));
        let mut all = vec![
            extension(BASIC_CONSTRAINTS, true, &sequence([])),
            extension(EXTENDED_KEY_USAGE, false, &sequence(purposes)),
            extension(CA_KEY_ID, false, &sequence([id])),
        ];
        let bits = u8::from(has("digital signature")) << 7 | u8::from(has("key encipherment")) << 5;
        if bits != 0 {
            let length = 8 - bits.trailing_zeros() as usize;
            all.push(extension(
                KEY_USAGE,
                true,
                &construct_der(|to| to.write_bitvec_bytes(&[bits], length)),
            ));
        }
        all.extend(request.names.iter().map(|names| extension(SUBJECT_ALT_NAME, false, names)));
        all
    }
}

fn sequence(parts: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    construct_der(|to| {
        to.write_sequence(|to| parts.into_iter().for_each(|part| to.next().write_der(&part)))
    })
}

fn tagged(tag: u64, inner: &[u8]) -> Vec<u8> {
    construct_der(|to| to.write_tagged(Tag::context(tag), |to| to.write_der(inner)))
}

fn oid(arcs: &[u64]) -> Vec<u8> {
    construct_der(|to| to.write_oid(&ObjectIdentifier::from_slice(arcs)))
}

fn asn1_time(at: OffsetDateTime) -> Vec<u8> {
    construct_der(|to| match UTCTime::from_datetime_opt(at) {
        Some(before_2050) => to.write_utctime(&before_2050),
        None => to.write_generalized_time(&GeneralizedTime::from_datetime(at)),
    })
}

fn extension(arc: u64, critical: bool, value: &[u8]) -> Vec<u8> {
    let critical = if critical { construct_der(|to| to.write_bool(true)) } else { Vec::new() };
    sequence([oid(&[2, 5, 29, arc]), critical, construct_der(|to| to.write_bytes(value))])
}
