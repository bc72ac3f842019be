//! Verifies certificates: the key is listed, the certificate is valid now, for this purpose, and
//! signed by its own key.
//!
//! Names in certificates are ignored, and there are no authorities: only the cluster file is
//! trusted.

use crate::crypto::PublicKey;
use crate::net::directory::{Directory, Party};
use crate::net::refusal::Refusal;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, PeerIncompatible,
    SignatureScheme,
};
use std::sync::Arc;

/// The only allowed algorithm, Ed25519, for certificates and handshakes.
static ALGORITHMS: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: &[webpki::aws_lc_rs::ED25519],
    mapping: &[(SignatureScheme::ED25519, &[webpki::aws_lc_rs::ED25519])],
};

/// Encoded object identifier of `id-kp-serverAuth`.
const SERVER: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
/// Encoded object identifier of `id-kp-clientAuth`.
const CLIENT: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// Encoding in a certificate before the 32 bytes of an Ed25519 key.
const KEY_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 3, 0x21, 0];

/// Extracts the key of a certificate.
pub(crate) fn key_in(certificate: &CertificateDer<'_>) -> Result<PublicKey, Refusal> {
    let parsed = webpki::EndEntityCert::try_from(certificate)
        .map_err(|error| Refusal::BadCertificate(error.to_string()))?;
    let info = parsed.subject_public_key_info();
    let bytes = info.strip_prefix(&KEY_PREFIX).and_then(|rest| rest.try_into().ok());
    bytes.map(PublicKey).ok_or_else(|| Refusal::BadCertificate("its key is not Ed25519".into()))
}

/// Verifies the certificate of a peer.
#[derive(Debug)]
pub(crate) struct Verifier {
    pub directory: Arc<Directory>,
    /// The local member.
    pub local: Party,
    /// The only accepted member, for outgoing connections.
    pub expected: Option<Party>,
}

impl Verifier {
    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        purpose: &'static [u8],
        now: UnixTime,
    ) -> Result<(), Refusal> {
        let key = key_in(certificate)?;
        let is_outdated = self.expected.is_none() && self.directory.is_outdated();
        let unlisted = if is_outdated { Refusal::NotListedYet } else { Refusal::NotListed(key) };
        let found = self.directory.party_of(&key).ok_or(unlisted)?;
        match self.expected {
            Some(expected) if found != expected => {
                return Err(Refusal::WrongParty { expected, found });
            }
            None if found == self.local => return Err(Refusal::OwnAddress(found)),
            Some(_) | None => {}
        }
        verify_certificate(certificate, purpose, now)
    }
}

/// Checks that the certificate is valid now, for this purpose, and signed by its own key.
fn verify_certificate(
    certificate: &CertificateDer<'_>,
    purpose: &'static [u8],
    now: UnixTime,
) -> Result<(), Refusal> {
    let bad = |error: webpki::Error| Refusal::BadCertificate(error.to_string());
    let parsed = webpki::EndEntityCert::try_from(certificate).map_err(bad)?;
    // As its own trust anchor, the certificate proves only that its key signed it. The key is
    // trusted because the cluster file lists it.
    let anchors = [webpki::anchor_from_trusted_cert(certificate).map_err(bad)?];
    let usage = webpki::KeyUsage::required(purpose);
    match parsed.verify_for_usage(ALGORITHMS.all, &anchors, &[], now, usage, None, None) {
        Ok(_) => Ok(()),
        Err(webpki::Error::CertExpired { .. }) => Err(Refusal::CertificateExpired),
        Err(webpki::Error::CertNotValidYet { .. }) => Err(Refusal::CertificateNotYetValid),
        Err(webpki::Error::RequiredEkuNotFoundContext(_) | webpki::Error::EmptyEkuExtension) => {
            Err(Refusal::CertificatePurpose)
        }
        Err(error) => Err(bad(error)),
    }
}

/// Converts a refusal to an error of the TLS library.
///
/// The library sends the peer a fitting alert, so that, for example, a wrong clock is visible on
/// both sides.
fn as_tls(refusal: Refusal) -> rustls::Error {
    rustls::Error::InvalidCertificate(match refusal {
        Refusal::CertificateExpired => CertificateError::Expired,
        Refusal::CertificateNotYetValid => CertificateError::NotValidYet,
        Refusal::CertificatePurpose => CertificateError::InvalidPurpose,
        Refusal::NotListedYet => CertificateError::UnknownIssuer,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}

/// The reason of a failed handshake.
pub(crate) fn refusal_of(error: &std::io::Error) -> Refusal {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let Some(tls) = tls else { return Refusal::HandshakeFailed(error.to_string()) };
    match tls {
        rustls::Error::InvalidCertificate(CertificateError::Expired) => Refusal::CertificateExpired,
        rustls::Error::InvalidCertificate(CertificateError::NotValidYet) => {
            Refusal::CertificateNotYetValid
        }
        rustls::Error::InvalidCertificate(CertificateError::InvalidPurpose) => {
            Refusal::CertificatePurpose
        }
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)
        | rustls::Error::AlertReceived(rustls::AlertDescription::UnknownCA) => {
            Refusal::NotListedYet
        }
        rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(other))) => {
            match other.downcast_ref::<Refusal>() {
                Some(refusal) => refusal.clone(),
                None => Refusal::BadCertificate(other.to_string()),
            }
        }
        rustls::Error::InvalidCertificate(other) => Refusal::BadCertificate(format!("{other:?}")),
        rustls::Error::NoCertificatesPresented => Refusal::NoCertificate,
        rustls::Error::NoApplicationProtocol => Refusal::WrongProtocol,
        rustls::Error::PeerIncompatible(
            PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::ServerDoesNotSupportTls12Or13
            | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig,
        ) => Refusal::OldTls,
        rustls::Error::AlertReceived(alert @ rustls::AlertDescription::CertificateUnknown) => {
            Refusal::KeyRefused(describe_alert(*alert))
        }
        rustls::Error::AlertReceived(alert) => Refusal::RefusedByPeer(describe_alert(*alert)),
        other => Refusal::HandshakeFailed(other.to_string()),
    }
}

/// Explains an alert of the peer.
fn describe_alert(alert: rustls::AlertDescription) -> String {
    use rustls::AlertDescription as Alert;
    match alert {
        Alert::CertificateExpired => "our certificate has expired by its clock: set the clocks of \
                                      both hosts"
            .into(),
        Alert::CertificateUnknown => "our TLS key is not listed. The keys of a client may have been \
                                      replaced or revoked: see 'quorate client list'. A new replica \
                                      must be admitted: see 'quorate member list'. Otherwise, compare \
                                      cluster.toml and its addresses on both hosts"
            .into(),
        Alert::CertificateRequired => "it requires a certificate, but this node sent none".into(),
        Alert::NoApplicationProtocol => "it does not support the quorate protocol".into(),
        Alert::ProtocolVersion => "it does not support TLS 1.3".into(),
        other => format!("alert {other:?}"),
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(end_entity, SERVER, now).map_err(as_tls)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("TLS 1.2 is not supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.verify(end_entity, CLIENT, now).map_err(as_tls)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("TLS 1.2 is not supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
