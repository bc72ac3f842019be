//! Revocation lists, as etcd applies them: a certificate is refused if any list has its serial number.
//!
//! rustls can apply lists itself, but it consults only the first one with the issuer's name, and
//! none if that name is spelled differently or the certificate is trusted directly. A revocation
//! that works in etcd would then silently have no effect. The operator has chosen the file, so we
//! need not check who has signed a list.

use super::chain::require_few_paths;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;
use webpki::{CertRevocationList, EndEntityCert, OwnedCertRevocationList};

#[derive(Default, Debug)]
pub(super) struct Revocations(Vec<CertRevocationList<'static>>);

impl Revocations {
    pub(super) fn add(&mut self, der: &[u8]) -> Result<(), webpki::Error> {
        self.0.push(OwnedCertRevocationList::from_der(der)?.into());
        Ok(())
    }

    /// The CAs of the operator's file that are still trusted. A client need not present these, so
    /// checking its chain is not enough.
    pub(super) fn remaining<'a>(
        &self,
        authorities: &'a [CertificateDer<'a>],
    ) -> Result<Vec<CertificateDer<'a>>, webpki::Error> {
        if self.0.is_empty() {
            return Ok(authorities.to_vec());
        }
        let parsed: Vec<_> =
            authorities.iter().map(EndEntityCert::try_from).collect::<Result<_, _>>()?;
        // We never treat a root as revoked, because its serial number may equal that of a revoked
        // certificate which it has issued. If two CAs share the root's name, however, one is a new
        // key of the root, and can be revoked.
        let is_root = |ca: &EndEntityCert| {
            let namesakes = parsed.iter().filter(|other| other.subject() == ca.subject());
            ca.issuer() == ca.subject() && namesakes.count() == 1
        };
        let (mut revoked, mut remaining): (Vec<_>, Vec<_>) =
            parsed.iter().partition(|ca| !is_root(ca) && self.has(ca.serial()));
        while let Some(issuer) = revoked.pop() {
            let is_below = |ca: &mut &EndEntityCert| {
                ca.issuer() == issuer.subject() && ca.issuer() != ca.subject()
            };
            revoked.extend(remaining.extract_if(.., is_below));
        }
        Ok(remaining.iter().map(|ca| ca.der()).collect())
    }

    /// A certificate whose number we cannot read may be in any list.
    fn may_have(&self, certificate: &CertificateDer<'_>) -> bool {
        match EndEntityCert::try_from(certificate) {
            Ok(parsed) => self.has(parsed.serial()),
            Err(_) => !self.0.is_empty(),
        }
    }

    fn has(&self, serial: &[u8]) -> bool {
        self.0.iter().any(|list| !matches!(list.find_serial(serial), Ok(None)))
    }
}

/// Adds the lists to the usual checks of a client's certificate.
#[derive(Debug)]
pub(super) struct UnlessRevoked {
    pub(super) verifier: Arc<dyn ClientCertVerifier>,
    /// Whether every CA is revoked. rustls cannot build a verifier without CAs, so `verifier` then
    /// still has the revoked ones, and we must refuse all clients ourselves.
    pub(super) are_all_revoked: bool,
    pub(super) revocations: Revocations,
}

impl ClientCertVerifier for UnlessRevoked {
    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        require_few_paths(intermediates)?;
        let verified = self.verifier.verify_client_cert(own, intermediates, now)?;
        let mut chain = std::iter::once(own).chain(intermediates);
        if self.are_all_revoked || chain.any(|certificate| self.revocations.may_have(certificate)) {
            return Err(CertificateError::Revoked.into());
        }
        Ok(verified)
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
