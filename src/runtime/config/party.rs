//! `NAME.party`: the public keys of one founding party, signed with each of them (ID-7).

use super::cluster::{ClientEntry, ReplicaEntry, grants, key, name, require_address};
use super::parse::printable_message;
use super::roles::Role;
use super::template::{quoted, quoted_list};
use super::{AccessGrant, ConfigError, FoundingError, read, wrong};
use quorate_core::crypto::{Check, Ed25519, PublicKey, Scheme, SecretKey, Signature, Signer};
use quorate_core::format::{self, Format, VersionError};
use quorate_core::hex::{hex, unhex};
use quorate_core::name::Name;
use quorate_core::types::Digest;
use quorate_core::wire;
use quorate_message::{PartyKeys, PartyRequest};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::path::Path;

/// The fields with the keys of the further clients, in the order of [`Role::ALL`].
const FURTHER_KEYS: [[&str; 2]; 3] = [
    ["backup_key", "backup_tls_key"],
    ["monitor_key", "monitor_tls_key"],
    ["app_key", "app_tls_key"],
];

/// The field with the admin key's signature of the further clients.
const FURTHER_ADMIN: &str = "admin_key_for_clients";

/// Keeps the signatures of the further clients apart from all others (ID-2).
const FURTHER_TAG: &[u8] = b"quorate1 clients";

/// An organisation that founds a cluster. Its replica, administrator and first client have its
/// name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Founder {
    pub replica: ReplicaEntry,
    pub admin_key: PublicKey,
    pub client: ClientEntry,
    /// The signing key and the TLS key of each further client, in the order of [`Role::ALL`].
    pub further_keys: Option<[[PublicKey; 2]; 3]>,
}

impl Founder {
    pub fn name(&self) -> &Name {
        &self.replica.name
    }

    /// The entries of the party's further clients in a cluster file.
    pub fn further_clients(&self) -> Result<Vec<ClientEntry>, FoundingError> {
        let roles = Role::ALL.into_iter().zip(self.further_keys.into_iter().flatten());
        roles.map(|(role, keys)| role.entry(&self.client, keys)).collect()
    }

    /// All public keys, with their field names in a party file.
    pub fn keys(&self) -> impl Iterator<Item = (&'static str, PublicKey)> {
        self.first_keys().into_iter().chain(self.keys_of_further_clients())
    }

    fn first_keys(&self) -> [(&'static str, PublicKey); 5] {
        [
            ("replica_key", self.replica.key),
            ("replica_tls_key", self.replica.tls_key),
            ("admin_key", self.admin_key),
            ("client_key", self.client.key),
            ("client_tls_key", self.client.tls_key),
        ]
    }

    fn keys_of_further_clients(&self) -> impl Iterator<Item = (&'static str, PublicKey)> {
        FURTHER_KEYS.into_iter().flatten().zip(self.further_keys.into_iter().flatten().flatten())
    }

    /// All fields of a party file but the signatures, with their values in TOML.
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let mut fields = vec![
            ("name", quoted(self.name().as_str())),
            ("address", quoted(&self.replica.address)),
            ("allow", quoted_list(&self.client.allow)),
        ];
        fields.extend(self.client.limits());
        fields.extend(self.keys().map(|(field, key)| (field, format!("\"{key}\""))));
        fields
    }

    /// The party without its further clients, as a proposal would contain it.
    fn unsigned(&self) -> PartyRequest {
        let address = self.replica.address.as_str().into();
        let keys = PartyKeys {
            voting: self.replica.key,
            replica_tls: self.replica.tls_key,
            admin: self.admin_key,
            client_signing: self.client.key,
            client_tls: self.client.tls_key,
        };
        PartyRequest::unsigned(self.name().clone(), address, self.client.rights(), keys)
    }

    /// The signatures of a complete party file: the field of each, its key, and what that signs.
    ///
    /// The first five keys sign what a proposal can carry, whose format is fixed. So the further
    /// clients have a statement of their own, which covers all fields, and which the admin key signs
    /// as well.
    fn statements(&self) -> Vec<(&'static str, PublicKey, Vec<u8>)> {
        let first = self.first_keys().map(|(field, key)| (field, key, self.unsigned().statement()));
        let whole = [FURTHER_TAG, &self.fingerprint().0].concat();
        let admin = self.further_keys.map(|_| (FURTHER_ADMIN, self.admin_key));
        let further = self.keys_of_further_clients().chain(admin);
        first.into_iter().chain(further.map(|(field, key)| (field, key, whole.clone()))).collect()
    }

    /// Identifies the content of the party file, for comparing it over another channel.
    pub fn fingerprint(&self) -> Digest {
        let first = self.unsigned().fingerprint();
        match self.further_keys {
            Some(keys) => Digest::of_parts(&[FURTHER_TAG, &first.0, &wire::encode(&keys)]),
            None => first,
        }
    }
}

/// A party file. Its signatures are valid, but those of the admin key may be missing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartyFile {
    founder: Founder,
    /// The signatures, by the names of their fields in the file.
    signatures: BTreeMap<&'static str, Signature>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawParty {
    /// [`require_version`] has already checked the version.
    #[serde(rename = "protocol_version")]
    _version: u16,
    name: String,
    address: String,
    allow: Vec<String>,
    max_rate: Option<u32>,
    max_bytes: Option<u64>,
    replica_key: String,
    replica_tls_key: String,
    admin_key: String,
    client_key: String,
    client_tls_key: String,
    backup_key: Option<String>,
    backup_tls_key: Option<String>,
    monitor_key: Option<String>,
    monitor_tls_key: Option<String>,
    app_key: Option<String>,
    app_tls_key: Option<String>,
    signatures: BTreeMap<String, String>,
}

impl PartyFile {
    /// Signs with those of the party's keys that are on this host.
    pub(super) fn new<'a>(
        founder: Founder,
        keys: impl IntoIterator<Item = &'a SecretKey>,
    ) -> PartyFile {
        let mut file = PartyFile { founder, signatures: BTreeMap::new() };
        for key in keys {
            file.sign(key);
        }
        file
    }

    fn sign(&mut self, signer: &dyn Signer) {
        for (field, key, statement) in self.founder.statements() {
            if key == signer.key() {
                self.signatures.insert(field, signer.sign(&statement));
            }
        }
    }

    /// Loads a file, and verifies its signatures.
    pub fn load(path: &Path) -> Result<PartyFile, ConfigError> {
        let text = read(path)?;
        require_version(&text)
            .map_err(|error| ConfigError::Version { path: path.to_owned(), error })?;
        let raw: RawParty = toml::from_str(&text).map_err(|error| {
            let what = printable_message(&error);
            wrong(path, format!("not a party file ({what}): 'quorate party new' writes one"))
        })?;
        raw.verified().map_err(|what| wrong(path, what))
    }

    pub fn founder(&self) -> &Founder {
        &self.founder
    }

    /// Whether the admin key has signed, too.
    pub fn is_complete(&self) -> bool {
        self.signatures.len() == self.founder.statements().len()
    }

    /// The file as part of a proposal, which has no room for further clients.
    pub fn to_request(&self) -> Result<PartyRequest, FoundingError> {
        let name = self.founder.name().clone();
        if self.founder.further_keys.is_some() {
            return Err(FoundingError::FurtherClients(name));
        }
        if !self.is_complete() {
            return Err(FoundingError::Unsigned(name));
        }
        let [voting, replica_tls, admin, client_signing, client_tls] =
            self.founder.first_keys().map(|(field, _)| self.signatures[field]);
        let proofs = PartyKeys { voting, replica_tls, admin, client_signing, client_tls };
        Ok(PartyRequest { proofs, ..self.founder.unsigned() })
    }

    /// Adds the signatures of the admin key. None if the file lists another admin key.
    pub fn signed_by_admin(mut self, key: &dyn Signer) -> Option<PartyFile> {
        self.sign(key);
        (key.key() == self.founder.admin_key).then_some(self)
    }

    pub fn to_text(&self) -> String {
        let mut text = String::from(
            "# A party of a Quorate cluster. This file contains no secrets: send it to the\n\
             # other parties. Do not edit it: each key has signed all fields.\n\n",
        );
        text += &format!("protocol_version = {}\n", format::VERSION);
        for (field, value) in self.founder.fields() {
            text += &format!("{field} = {value}\n");
        }
        text += "\n[signatures]\n";
        for (field, ..) in self.founder.statements() {
            if let Some(signature) = self.signatures.get(field) {
                text += &format!("{field} = \"{}\"\n", hex(&signature.0));
            }
        }
        text
    }
}

/// Refuses a party file of another version, before its fields and signatures are read.
fn require_version(text: &str) -> Result<(), VersionError> {
    /// What the party files of all versions have in common.
    #[derive(Deserialize)]
    struct Declared {
        protocol_version: u16,
        #[serde(rename = "signatures")]
        _signatures: IgnoredAny,
    }
    // If the text is not a party file at all, the caller explains why.
    let Ok(declared) = toml::from_str::<Declared>(text) else { return Ok(()) };
    Format::Party.require_version(declared.protocol_version)
}

impl RawParty {
    fn further_keys(&self) -> Result<Option<[[PublicKey; 2]; 3]>, String> {
        let texts = [
            [&self.backup_key, &self.backup_tls_key],
            [&self.monitor_key, &self.monitor_tls_key],
            [&self.app_key, &self.app_tls_key],
        ];
        if texts.as_flattened().iter().all(|text| text.is_none()) {
            return Ok(None);
        }
        let parse = |role: usize, kind: usize| {
            let text = texts[role][kind].as_deref().unwrap_or_default();
            key(&self.name, FURTHER_KEYS[role][kind], text)
        };
        let pair = |role| Ok::<_, String>([parse(role, 0)?, parse(role, 1)?]);
        Ok(Some([pair(0)?, pair(1)?, pair(2)?]))
    }

    fn verified(mut self) -> Result<PartyFile, String> {
        let name = name("party", &self.name)?;
        require_address(&self.address)?;
        let owner = name.as_str();
        let further_keys = self.further_keys()?;
        let founder = Founder {
            further_keys,
            replica: ReplicaEntry {
                name: name.clone(),
                address: self.address,
                key: key(owner, "replica_key", &self.replica_key)?,
                tls_key: key(owner, "replica_tls_key", &self.replica_tls_key)?,
            },
            admin_key: key(owner, "admin_key", &self.admin_key)?,
            client: ClientEntry {
                name: name.clone(),
                owner: None,
                allow: grants(owner, &self.allow)?,
                max_rate: self.max_rate,
                max_bytes: self.max_bytes,
                key: key(owner, "client_key", &self.client_key)?,
                tls_key: key(owner, "client_tls_key", &self.client_tls_key)?,
            },
        };
        let mut signatures = BTreeMap::new();
        for (field, key, statement) in founder.statements() {
            key.listed().map_err(|reason| format!("{field}: {reason}"))?;
            let text = self.signatures.remove(field);
            if text.is_none() && ["admin_key", FURTHER_ADMIN].contains(&field) {
                continue;
            }
            let signature = text.and_then(|text| unhex(&text)?.try_into().ok()).map(Signature);
            let is_valid = |signature: &Signature| {
                Ed25519.verify(&Check { key, statement, signature: *signature })
            };
            let signature = signature.filter(is_valid).ok_or_else(|| {
                format!(
                    "the signature of {field} is missing or invalid, so the file was changed after \
                     it was signed: ask its owner for the original"
                )
            })?;
            signatures.insert(field, signature);
        }
        match self.signatures.keys().next() {
            Some(field) => {
                Err(format!("unknown signature {field:?}: ask its owner for the original"))
            }
            None => Ok(PartyFile { founder, signatures }),
        }
    }
}

/// The default rights of a party's first client. It may read everything, because the party's
/// replica has all data anyway.
pub fn default_grants(party: &Name) -> Vec<AccessGrant> {
    let grants = [format!("rw:{party}/"), "r:".to_string()];
    grants.iter().map(|text| text.parse().expect("a name is a valid prefix")).collect()
}
