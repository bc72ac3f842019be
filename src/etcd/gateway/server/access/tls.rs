//! TLS for etcd clients. Connections to replicas have their own, stricter setup in `quorate_net`.

use super::ServeError;
use super::revocation::{Revocations, UnlessRevoked};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{RootCertStore, ServerConfig};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A revocation list of this size has about a million entries.
const MAX_FILE_BYTES: u64 = 64 << 20;

/// The files with which a gateway serves TLS.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// The gateway's certificate, followed by any intermediate ones, in PEM format.
    pub certificate: PathBuf,
    /// The private key of that certificate, in PEM format.
    pub key: PathBuf,
    /// If set, each client needs a certificate from one of the CAs in this PEM file.
    pub client_ca: Option<PathBuf>,
    /// Revocation lists of those CAs, in PEM or DER format.
    pub client_crl: Option<PathBuf>,
}

impl TlsFiles {
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        let required = [&self.certificate, &self.key].into_iter();
        required.chain(&self.client_ca).chain(&self.client_crl).cloned().collect()
    }
}

/// One version of the files. Each has its own cache of sessions, so a client cannot resume a
/// session to get around a new revocation list.
pub(super) struct Tls {
    pub(super) config: Arc<ServerConfig>,
    clients: Option<Arc<dyn ClientCertVerifier>>,
}

impl Tls {
    pub(super) fn load(files: &TlsFiles) -> Result<Tls, ServeError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let clients = match (&files.client_ca, &files.client_crl) {
            (Some(ca), crl) => Some(client_verifier(ca, crl.as_deref(), &provider)?),
            (None, Some(crl)) => return Err(invalid(crl, "it needs the CA of the clients")),
            (None, None) => None,
        };
        let chain = certificates(&files.certificate)?;
        let key = PrivateKeyDer::from_pem_slice(&read(&files.key)?).map_err(|error| {
            invalid(&files.key, format!("expected an unencrypted key in PEM format ({error})"))
        })?;
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider has cipher suites for both versions")
            .with_client_cert_verifier(
                clients.clone().unwrap_or_else(WebPkiClientVerifier::no_client_auth),
            )
            .with_single_cert(chain, key)
            .map_err(|error| unusable_pair(files, &error))?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Tls { config: Arc::new(config), clients })
    }

    pub(super) fn requires_certificates(&self) -> bool {
        self.clients.is_some()
    }

    /// Whether these files would have refused a client that connected at this time.
    pub(super) fn refuses(&self, chain: &[CertificateDer<'_>], connected: UnixTime) -> bool {
        let Some(clients) = &self.clients else { return false };
        chain.split_first().is_none_or(|(own, intermediates)| {
            clients.verify_client_cert(own, intermediates, connected).is_err()
        })
    }
}

fn unusable_pair(files: &TlsFiles, error: &rustls::Error) -> ServeError {
    match error {
        rustls::Error::InconsistentKeys(_) => {
            let key = files.key.display();
            invalid(
                &files.certificate,
                format!("its first certificate is not that of the key {key}"),
            )
        }
        rustls::Error::InvalidCertificate(_) => {
            invalid(&files.certificate, format!("expected an X.509 v3 certificate ({error})"))
        }
        _ => {
            let expected = "expected RSA with at least 2048 bits, ECDSA or Ed25519";
            invalid(&files.key, format!("{expected} ({error})"))
        }
    }
}

fn client_verifier(
    ca: &Path,
    crl: Option<&Path>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, ServeError> {
    let revocations = crl.map(revocations).transpose()?.unwrap_or_default();
    let listed = certificates(ca)?;
    let remaining = revocations.remaining(&listed).map_err(|error| {
        let problem = "one of its CAs cannot be compared with the revocation lists";
        invalid(
            ca,
            format!("{problem} ({error}): use X.509 v3 without unusual critical extensions"),
        )
    })?;
    let are_all_revoked = remaining.is_empty();
    let mut authorities = RootCertStore::empty();
    for authority in if are_all_revoked { &listed } else { &remaining } {
        authorities.add(authority.clone()).map_err(|error| invalid(ca, error))?;
    }
    let verifier =
        WebPkiClientVerifier::builder_with_provider(authorities.into(), Arc::clone(provider))
            .build()
            .map_err(|error| invalid(ca, error))?;
    Ok(Arc::new(UnlessRevoked { verifier, are_all_revoked, revocations }))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, ServeError> {
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(&read(file)?)
        .collect::<Result<_, _>>()
        .map_err(|error| invalid(file, error))?;
    if certificates.is_empty() {
        return Err(invalid(file, "it has no certificate in PEM format"));
    }
    Ok(certificates)
}

fn revocations(file: &Path) -> Result<Revocations, ServeError> {
    let bytes = read(file)?;
    let mut lists: Vec<_> = CertificateRevocationListDer::pem_slice_iter(&bytes)
        .collect::<Result<_, _>>()
        .map_err(|error| invalid(file, error))?;
    // A file without PEM sections is taken as DER, which is the format that etcd reads. If it is
    // not DER either, parsing fails below, so a bad file never counts as an empty list.
    if lists.is_empty() {
        lists.push(bytes.into());
    }
    let mut revocations = Revocations::default();
    for list in lists {
        revocations.add(&list).map_err(|error| {
            let advice = "expected a revocation list of version 2, which OpenSSL writes if the CA's \
                          configuration has 'crlnumber'";
            invalid(file, format!("{advice} ({error})"))
        })?;
    }
    Ok(revocations)
}

fn read(file: &Path) -> Result<Vec<u8>, ServeError> {
    quorate_config::regular::read(file, MAX_FILE_BYTES)
        .map_err(|error| invalid(file, format!("{error}; check the path and the permissions")))
}

fn invalid(file: &Path, reason: impl Display) -> ServeError {
    ServeError::Certificate { file: file.to_owned(), reason: reason.to_string() }
}
