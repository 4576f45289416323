//! Certificates and certificate requests as objects carry them: in PEM.

use x509_parser::pem::Pem;
use x509_parser::prelude::{
    FromDer as _, GeneralName, ParsedCriAttribute, ParsedExtension, X509Certificate,
    X509CertificationRequest, X509Name,
};

use super::bytes;

/// The label of a certificate in PEM.
pub const CERTIFICATE: &str = "CERTIFICATE";

/// The blocks of a PEM text.
pub fn blocks(text: &[u8]) -> Result<Vec<Pem>, String> {
    Pem::iter_from_buffer(text).collect::<Result<_, _>>().map_err(|error| error.to_string())
}

/// Reads a certificate.
pub fn certificate(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

/// The common name of a subject. Of several the last counts, as it does for an approver that is
/// written in Go.
pub fn common_name(subject: &X509Name<'_>) -> Option<String> {
    subject.iter_common_name().last()?.as_str().ok().map(str::to_owned)
}

/// One PEM block.
pub fn to_pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<String> = der.chunks(48).map(bytes::encode).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

/// A PKCS #10 request with a verified signature.
#[derive(Debug, Default)]
pub struct Request {
    /// The user.
    pub common_name: String,
    /// The groups.
    pub organizations: Vec<String>,
    /// The types of the alternative names: `DNS`, `IP`, `Email`, `URI`.
    pub name_types: Vec<&'static str>,
    /// The subject, in DER.
    pub subject: Vec<u8>,
    /// The public key with its algorithm, in DER.
    pub public_key: Vec<u8>,
    /// The alternative names, in DER.
    pub names: Option<Vec<u8>>,
}

impl Request {
    /// Reads one from PEM.
    pub fn from_pem(text: &[u8]) -> Result<Self, String> {
        const BEGIN: &[u8] = b"-----BEGIN CERTIFICATE REQUEST-----";
        let is_request = text.windows(BEGIN.len()).any(|line| line == BEGIN);
        let block = blocks(text)?.into_iter().next().filter(|_| is_request);
        Self::from_der(&block.ok_or("PEM block type must be CERTIFICATE REQUEST")?.contents)
    }

    /// Reads one from DER.
    pub fn from_der(der: &[u8]) -> Result<Self, String> {
        let (_, parsed) =
            X509CertificationRequest::from_der(der).map_err(|error| error.to_string())?;
        let info = &parsed.certification_request_info;
        let key = &info.subject_pki.subject_public_key.data;
        let signature = &parsed.signature_value.data;
        #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
        let known = rustls::crypto::ring::default_provider().signature_verification_algorithms.all;
        if !known
            .iter()
            .any(|algorithm| algorithm.verify_signature(key, info.raw, signature).is_ok())
        {
            return Err("x509: the signature is wrong, or of an unsupported algorithm".to_owned());
        }
        let organizations =
            info.subject.iter_organization().map(|name| name.as_str().map(str::to_owned));
        let mut request = Self {
            common_name: common_name(&info.subject).unwrap_or_default(),
            organizations: organizations
                .collect::<Result<_, _>>()
                .map_err(|error| error.to_string())?,
            subject: info.subject.as_raw().to_vec(),
            public_key: info.subject_pki.raw.to_vec(),
            ..Self::default()
        };
        let extensions =
            info.iter_attributes().flat_map(|attribute| match attribute.parsed_attribute() {
                ParsedCriAttribute::ExtensionRequest(requested) => requested.extensions.as_slice(),
                _ => &[],
            });
        for extension in extensions {
            if let ParsedExtension::SubjectAlternativeName(names) = extension.parsed_extension() {
                request.name_types = names.general_names.iter().map(name_type).collect();
                request.names = Some(extension.value.to_vec());
            }
        }
        Ok(request)
    }
}

fn name_type(name: &GeneralName<'_>) -> &'static str {
    match name {
        GeneralName::DNSName(_) => "DNS",
        GeneralName::IPAddress(_) => "IP",
        GeneralName::RFC822Name(_) => "Email",
        GeneralName::URI(_) => "URI",
        _ => "Other",
    }
}
