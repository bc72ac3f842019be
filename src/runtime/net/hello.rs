//! The first message of each side. It names the cluster, so that peers with different cluster files
//! learn which parts differ.

use crate::directory::Directory;
use crate::refusal::ConnectionRefusal;
use bincode::{Decode, Encode};
use quorate_core::crypto::{ClusterId, PublicKey};
use quorate_core::types::{Digest, Principal, ProcessId};
use quorate_core::wire::{self, Blob, List};
use quorate_message::version;

/// Maximum bytes of a first message.
pub const MAX_HELLO_BYTES: usize = 4 << 10;

/// Maximum bytes of a cluster name or a reason in a first message.
const MAX_TEXT_BYTES: usize = 1 << 10;

/// Among the versions of a client, this says that it also works with all later ones (EP-22). No
/// protocol version has this number.
pub(crate) const ALL_LATER_VERSIONS: u16 = u16::MAX;

/// Digests of the parts of a cluster file that must be equal.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) struct Fingerprints {
    pub name: Blob,
    pub replicas: Digest,
    pub clients: Digest,
    pub parameters: Digest,
}

impl Fingerprints {
    fn of(directory: &Directory) -> Fingerprints {
        let digest = |keys: &List<PublicKey>, tls_keys: &List<PublicKey>| {
            Digest::of_parts(&[&wire::encode(keys), &wire::encode(tls_keys)])
        };
        let genesis = directory.genesis();
        Fingerprints {
            name: Blob::from(truncate(directory.name())),
            replicas: digest(&genesis.replicas, &genesis.identities),
            clients: digest(&genesis.clients, &genesis.client_identities),
            parameters: Digest::of(&wire::encode(&genesis.parameters)),
        }
    }

    /// Names the parts in which two files differ.
    fn differences(&self, other: &Fingerprints) -> String {
        let parts = [
            ("the name", self.name == other.name),
            ("the replicas' keys", self.replicas == other.replicas),
            ("the clients", self.clients == other.clients),
            ("the parameters", self.parameters == other.parameters),
        ];
        let differing: Vec<&str> =
            parts.iter().filter(|(_, is_equal)| !is_equal).map(|(part, _)| *part).collect();
        match differing.as_slice() {
            [] => "an unknown part".to_string(),
            parts => parts.join(" and "),
        }
    }
}

/// Truncates a text to at most `MAX_TEXT_BYTES`.
fn truncate(text: &str) -> &str {
    let mut end = text.len().min(MAX_TEXT_BYTES);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// Identity and cluster of a peer.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) struct Hello {
    /// Supported protocol versions. The hello has the same format in all versions.
    pub versions: List<u16>,
    pub cluster: ClusterId,
    pub principal: Principal,
    /// Distinguishes the processes of a client (CL-2).
    pub process: ProcessId,
    pub fingerprints: Fingerprints,
}

/// The answer of the dialed side.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) enum HelloResponse {
    /// The connection is established.
    Welcome(Hello),
    /// The connection is refused, with the reason as text.
    Refused(Hello, Blob),
}

impl HelloResponse {
    /// A refusal with its reason.
    pub fn refused(ours: &Hello, refusal: &ConnectionRefusal) -> HelloResponse {
        HelloResponse::Refused(ours.clone(), Blob::from(truncate(&refusal.to_string())))
    }
}

/// Decodes a hello and an answer and encodes them again. Only for fuzz tests.
#[doc(hidden)]
pub fn reencode_messages(bytes: &[u8]) -> [Option<Vec<u8>>; 2] {
    let hello = wire::decode::<Hello>(bytes, MAX_HELLO_BYTES).ok();
    let answer = wire::decode::<HelloResponse>(bytes, MAX_HELLO_BYTES).ok();
    [hello.map(|hello| wire::encode(&hello)), answer.map(|answer| wire::encode(&answer))]
}

/// Removes control characters from a text of the peer and truncates it, for logs.
pub(crate) fn sanitize(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    // Bidirectional overrides and line separators are no control characters.
    let is_safe = |c: char| c.is_ascii_graphic() || c.is_alphanumeric();
    text.chars().map(|c| if is_safe(c) { c } else { ' ' }).take(MAX_TEXT_BYTES).collect()
}

impl Hello {
    pub fn of(directory: &Directory, principal: Principal, process: ProcessId) -> Hello {
        let mut versions = Vec::from_iter(version::SUPPORTED);
        if let Principal::Client(_) = principal {
            versions.push(ALL_LATER_VERSIONS);
        }
        Hello {
            versions: versions.into(),
            cluster: directory.cluster(),
            principal,
            process,
            fingerprints: Fingerprints::of(directory),
        }
    }

    /// Whether the peer supports neither this protocol version nor a later one.
    pub fn is_older_than(&self, version: u16) -> bool {
        self.versions.iter().all(|offered| *offered < version)
    }

    /// Whether this is a client that keeps working after a switch to a version that it lacks.
    pub fn outlives_switch(&self) -> bool {
        matches!(self.principal, Principal::Client(_))
            && self.versions.contains(&ALL_LATER_VERSIONS)
    }

    fn works_with(&self, version: u16) -> bool {
        let knows_earlier = self.versions.iter().any(|known| *known < version);
        self.versions.contains(&version) || (self.outlives_switch() && knows_earlier)
    }

    /// Checks the peer's hello against the member whose TLS key it has shown, and the protocol
    /// version of the latest known epoch.
    pub fn check(
        &self,
        theirs: &Hello,
        shown: Principal,
        version: u16,
    ) -> Result<(), ConnectionRefusal> {
        let is_usable = match shown {
            // The cluster may have switched since that epoch. A replica stops by itself in an epoch
            // that it does not support (EP-15).
            Principal::Replica(_) => theirs
                .versions
                .iter()
                .any(|offered| *offered >= version && self.works_with(*offered)),
            Principal::Client(_) => theirs.works_with(version),
        };
        if !is_usable {
            let mut supported = theirs.versions.0.clone();
            supported.retain(|offered| *offered != ALL_LATER_VERSIONS);
            return Err(ConnectionRefusal::VersionMismatch {
                principal: shown,
                supported,
                version,
            });
        }
        if theirs.cluster != self.cluster {
            return Err(ConnectionRefusal::ClusterMismatch(self.describe_mismatch(theirs, shown)));
        }
        if theirs.principal != shown {
            return Err(ConnectionRefusal::IdentityMismatch { claimed: theirs.principal, shown });
        }
        Ok(())
    }

    fn describe_mismatch(&self, theirs: &Hello, shown: Principal) -> String {
        format!(
            "{shown} belongs to cluster {} ({}), but {} to cluster {} ({}): their cluster files \
             differ in {}; use the same cluster.toml for both",
            theirs.cluster.0.short(),
            sanitize(&theirs.fingerprints.name),
            self.principal,
            self.cluster.0.short(),
            sanitize(&self.fingerprints.name),
            self.fingerprints.differences(&theirs.fingerprints),
        )
    }
}
