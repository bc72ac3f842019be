//! `NAME.party`: the public keys of one founding party, signed with each of them (ID-7).

use super::cluster::{ClientEntry, ReplicaEntry, grants, key, name, require_address};
use super::parse::printable_message;
use super::template::{quoted, quoted_list};
use super::{AccessGrant, ConfigError, read, wrong};
use quorate_core::crypto::{Check, Ed25519, PublicKey, Scheme, SecretKey, Signature, Signer};
use quorate_core::format::{self, Format, VersionError};
use quorate_core::hex::{hex, unhex};
use quorate_core::name::Name;
use quorate_message::{PartyKeys, PartyRequest};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::path::Path;

/// An organisation that founds a cluster. Its replica, administrator and first client have its
/// name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Founder {
    pub replica: ReplicaEntry,
    pub admin_key: PublicKey,
    pub client: ClientEntry,
}

impl Founder {
    pub fn name(&self) -> &Name {
        &self.replica.name
    }

    /// All public keys, with their field names in a party file.
    pub fn keys(&self) -> [(&'static str, PublicKey); 5] {
        [
            ("replica_key", self.replica.key),
            ("replica_tls_key", self.replica.tls_key),
            ("admin_key", self.admin_key),
            ("client_key", self.client.key),
            ("client_tls_key", self.client.tls_key),
        ]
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

    /// What each key signs.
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

    fn statement(&self) -> Vec<u8> {
        self.unsigned().statement()
    }

    /// Identifies the content of the party file, for comparing it over another channel.
    pub fn fingerprint(&self) -> String {
        self.unsigned().fingerprint().to_string()
    }
}

/// A party file. Its signatures are valid, but that of the admin key may be missing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartyFile {
    founder: Founder,
    signatures: BTreeMap<PublicKey, Signature>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawParty {
    /// [`require_version`] has checked it.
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
    signatures: BTreeMap<String, String>,
}

impl PartyFile {
    /// Signs with those of the party's keys that are on this host.
    pub(super) fn new<'a>(
        founder: Founder,
        keys: impl IntoIterator<Item = &'a SecretKey>,
    ) -> PartyFile {
        let statement = founder.statement();
        let signatures = keys.into_iter().map(|key| (key.public(), key.sign(&statement))).collect();
        PartyFile { founder, signatures }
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
        self.signatures.contains_key(&self.founder.admin_key)
    }

    /// The file as part of a proposal. None if the admin key has not signed it.
    pub fn to_request(&self) -> Option<PartyRequest> {
        let request = self.founder.unsigned();
        let is_signed =
            self.founder.keys().iter().all(|(_, key)| self.signatures.contains_key(key));
        is_signed.then(|| PartyRequest {
            proofs: request.keys.map(|key| self.signatures[&key]),
            ..request
        })
    }

    /// Adds the signature of the admin key. None if the file lists another admin key.
    pub fn signed_by_admin(mut self, key: &dyn Signer) -> Option<PartyFile> {
        self.signatures.insert(key.key(), key.sign(&self.founder.statement()));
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
        for (field, key) in self.founder.keys() {
            if let Some(signature) = self.signatures.get(&key) {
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
    // The caller explains why another text is no party file.
    let Ok(declared) = toml::from_str::<Declared>(text) else { return Ok(()) };
    Format::Party.require_version(declared.protocol_version)
}

impl RawParty {
    fn verified(mut self) -> Result<PartyFile, String> {
        let name = name("party", &self.name)?;
        require_address(&self.address)?;
        let owner = name.as_str();
        let founder = Founder {
            replica: ReplicaEntry {
                name: name.clone(),
                address: self.address,
                key: key(owner, "replica_key", &self.replica_key)?,
                tls_key: key(owner, "replica_tls_key", &self.replica_tls_key)?,
            },
            admin_key: key(owner, "admin_key", &self.admin_key)?,
            client: ClientEntry {
                name: name.clone(),
                allow: grants(owner, &self.allow)?,
                max_rate: self.max_rate,
                max_bytes: self.max_bytes,
                key: key(owner, "client_key", &self.client_key)?,
                tls_key: key(owner, "client_tls_key", &self.client_tls_key)?,
            },
        };
        let mut signatures = BTreeMap::new();
        for (field, key) in founder.keys() {
            key.listed().map_err(|reason| format!("{field}: {reason}"))?;
            let text = self.signatures.remove(field);
            if text.is_none() && field == "admin_key" {
                continue;
            }
            let signature = text.and_then(|text| unhex(&text)?.try_into().ok()).map(Signature);
            let is_valid = |signature: &Signature| {
                let statement = founder.statement();
                let signature = *signature;
                Ed25519.verify(&Check { key, statement, signature })
            };
            let signature = signature.filter(is_valid).ok_or_else(|| {
                format!(
                    "the signature of {field} is missing or invalid, so the file was changed after \
                     it was signed: ask its owner for the original"
                )
            })?;
            signatures.insert(key, signature);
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
