//! Verifies a peer's raw public key (RFC 7250): it is a listed Ed25519 key, and it signed the
//! handshake (ID-5).
//!
//! rustls passes a raw public key as a `CertificateDer`, and refuses peers that offer only X.509.

use crate::directory::Directory;
use crate::identity::KEY_PREFIX;
use crate::refusal::ConnectionRefusal;
use quorate_core::crypto::PublicKey;
use quorate_core::types::Principal;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{aws_lc_rs, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, PeerIncompatible,
    SignatureScheme,
};
use std::sync::Arc;

/// Decodes a raw public key. An Ed25519 key has exactly one encoding.
pub(crate) fn decode_key(raw_key: &[u8]) -> Result<PublicKey, ConnectionRefusal> {
    let bytes = raw_key.strip_prefix(&KEY_PREFIX).and_then(|rest| rest.try_into().ok());
    bytes.map(PublicKey).ok_or(ConnectionRefusal::WrongKeyType)
}

/// Verifies the key of a peer.
#[derive(Debug)]
pub(crate) struct Verifier {
    pub directory: Arc<Directory>,
    pub local: Principal,
    /// The only accepted member, for outgoing connections.
    pub expected: Option<Principal>,
}

impl Verifier {
    fn verify(&self, raw_key: &[u8]) -> Result<(), ConnectionRefusal> {
        let key = decode_key(raw_key)?;
        let is_outdated = self.expected.is_none() && self.directory.is_outdated();
        let unlisted = if is_outdated {
            ConnectionRefusal::NotListedYet
        } else {
            ConnectionRefusal::NotListed(key)
        };
        let found = self.directory.principal_of(&key).ok_or(unlisted)?;
        match self.expected {
            Some(expected) if found != expected => {
                Err(ConnectionRefusal::WrongPrincipal { expected, found })
            }
            None if found == self.local => Err(ConnectionRefusal::OwnAddress(found)),
            Some(_) | None => Ok(()),
        }
    }
}

/// Checks that the peer has the private key. A signature of another algorithm than the key's fails.
fn verify_signature(
    message: &[u8],
    raw_key: &[u8],
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let key = SubjectPublicKeyInfoDer::from(raw_key);
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
    verify_tls13_signature_with_raw_key(message, &key, signature, &algorithms)
        .map_err(|_| CertificateError::BadSignature.into())
}

/// Converts a refusal to an error of the TLS library.
///
/// The error selects the alert, by which the peer tells a key that is not listed yet from one that
/// is not listed.
fn as_tls(refusal: ConnectionRefusal) -> rustls::Error {
    rustls::Error::InvalidCertificate(match refusal {
        ConnectionRefusal::NotListedYet => CertificateError::UnknownIssuer,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}

/// The reason of a failed handshake.
pub(crate) fn refusal_of(error: &std::io::Error) -> ConnectionRefusal {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let Some(tls) = tls else { return ConnectionRefusal::HandshakeFailed(error.to_string()) };
    match tls {
        rustls::Error::InvalidCertificate(CertificateError::BadSignature) => {
            ConnectionRefusal::BadSignature
        }
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)
        | rustls::Error::AlertReceived(rustls::AlertDescription::UnknownCA) => {
            ConnectionRefusal::NotListedYet
        }
        rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(other))) => {
            match other.downcast_ref::<ConnectionRefusal>() {
                Some(refusal) => refusal.clone(),
                None => ConnectionRefusal::HandshakeFailed(other.to_string()),
            }
        }
        rustls::Error::NoCertificatesPresented => ConnectionRefusal::NoKey,
        rustls::Error::PeerIncompatible(PeerIncompatible::IncorrectCertificateTypeExtension) => {
            ConnectionRefusal::WrongKeyType
        }
        rustls::Error::NoApplicationProtocol => ConnectionRefusal::WrongProtocol,
        rustls::Error::PeerIncompatible(
            PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::ServerDoesNotSupportTls12Or13
            | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig,
        ) => ConnectionRefusal::OldTls,
        rustls::Error::AlertReceived(alert @ rustls::AlertDescription::CertificateUnknown) => {
            ConnectionRefusal::KeyRefused(describe_alert(*alert))
        }
        rustls::Error::AlertReceived(alert) => {
            ConnectionRefusal::RefusedByPeer(describe_alert(*alert))
        }
        other => ConnectionRefusal::HandshakeFailed(other.to_string()),
    }
}

/// Explains an alert of the peer.
fn describe_alert(alert: rustls::AlertDescription) -> String {
    use rustls::AlertDescription as Alert;
    match alert {
        Alert::CertificateUnknown => "our TLS key is not listed. The keys of a client may have been \
                                      replaced or revoked: see 'quorate client list'. A new replica \
                                      must be admitted: see 'quorate member list'. Otherwise, compare \
                                      cluster.toml and its addresses on both hosts"
            .into(),
        Alert::HandshakeFailure => "it does not accept raw public keys or our algorithms, so it is \
                                    not a quorate node: check its port"
            .into(),
        Alert::NoApplicationProtocol => "it does not support the quorate protocol".into(),
        Alert::ProtocolVersion => "it does not support TLS 1.3".into(),
        other => format!("alert {other:?}"),
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        raw_key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(raw_key).map_err(as_tls)?;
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
        raw_key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_signature(message, raw_key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        raw_key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.verify(raw_key).map_err(as_tls)?;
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
        raw_key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_signature(message, raw_key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
