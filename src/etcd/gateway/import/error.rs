//! Why an import stops.

use crate::import::ImportProblem;
use quorate_core::wire::Blob;
use quorate_kv::LeaseId;
use std::path::PathBuf;

const REPLACED: &str = "so etcd was replaced or has lost data, and the import stopped. The store may now \
     have the only copy: do not repeat the import with --overwrite until the original etcd is back";

/// The server at the URL must not be copied.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum SourceError {
    #[error(
        "--from-etcd names a gateway of this cluster, so the import would copy the store into itself: name an etcd member"
    )]
    IsTarget,
    #[error("etcd's cluster ID has changed, {REPLACED}")]
    OtherCluster,
    #[error("etcd's revision went back from {from} to {to}, {REPLACED}")]
    WentBack { from: i64, to: i64 },
    #[error("etcd's data at revision {revision} has changed, {REPLACED}")]
    OtherHistory { revision: i64 },
}

/// Why an import stopped. What it has written stays, and a repeated import continues from there.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The URL is not that of one etcd member.
    #[error("{0:?} is not the URL of an etcd member: write http://HOST:PORT or https://HOST:PORT")]
    Url(String),
    /// The URL has `https`, and there is no CA certificate.
    #[error(
        "an https URL needs the CA certificate that signed etcd's certificate: add --etcd-cacert FILE"
    )]
    NoAuthority,
    /// The URL has `http`, and there are certificates.
    #[error("certificates were given, but the URL does not use TLS: write https://, or omit them")]
    UnusedCertificates,
    /// There is a password, and neither a scheme nor certificates.
    #[error(
        "the password would be sent without TLS: add --etcd-cacert FILE, or confirm it with an http:// URL"
    )]
    PlainPassword,
    /// A key or certificate cannot be used.
    #[error("cannot use the certificate or key in {}: {reason}", file.display())]
    Certificate { file: PathBuf, reason: String },
    /// There is no connection to etcd, or it has no leader.
    #[error(
        "etcd does not answer at {url} ({reason}): check the URL, --etcd-cacert, --etcd-cert and --etcd-key with \
         'etcdctl endpoint health'"
    )]
    Unreachable { url: String, reason: String },
    /// etcd refused a request, with this message.
    #[error(
        "etcd refused the request ({0:?}): check --etcd-user and --etcd-password, and that the user may read all keys \
         of --prefix"
    )]
    Refused(String),
    #[error(transparent)]
    Source(SourceError),
    /// The source has sent a key that nobody asked for.
    #[error(
        "the source sent the key \"{}\", which is outside --prefix, so the import stopped without writing it. etcd \
         never does that: check what answers at --from-etcd, and don't trust the imported keys",
        .0.escape_ascii()
    )]
    OutsidePrefix(Blob),
    /// etcd has deleted the revision that was being read.
    #[error(
        "etcd compacted the revision that was being read: pause its compaction or stop its clients, and \
         repeat the import"
    )]
    Compacted,
    /// The client cannot raise the revision.
    #[error(
        "an import needs a client that may read and write all keys: add one with '--allow rw:'"
    )]
    Rights,
    /// A change in etcd after the plan exceeds a limit.
    #[error("{0}; correct that in etcd, and repeat the import with --overwrite")]
    Limit(ImportProblem),
    #[error(
        "the store cannot take etcd's data, so nothing was written: correct the listed \
         problems, or import a part with --prefix"
    )]
    DoesNotFit,
    #[error(
        "the store has data that etcd does not have, so nothing was written: import beside it \
         with --prefix. Only if it is all left from an earlier import, and no other client's, add \
         --overwrite to replace {}{} and delete {extra}",
        counted(*changed, "key"),
        if *leases > 0 { format!(" and {}", counted(*leases, "lease")) } else { String::new() }
    )]
    WouldOverwrite { changed: u64, extra: u64, leases: u64 },
    #[error("the import was interrupted: repeat it to continue")]
    Interrupted,
    /// Another client has changed an imported key, which is named if it is known.
    #[error(
        "another client changed {} in the store, so the import stopped, and etcd's latest changes may be \
         missing: stop that client; repeating the import with --overwrite discards its writes",
        .0.as_ref().map_or_else(|| "a key".to_owned(), |key| format!("\"{}\"", key.escape_ascii()))
    )]
    OtherWriter(Option<Blob>),
    /// Another client attached a key between the check of a lease's keys and its revocation.
    #[error(
        "another client attached \"{}\" to the imported lease {lease} while the import revoked it, so that \
         key was deleted: write the key again with another lease, and repeat the import with --overwrite",
        key.escape_ascii()
    )]
    AttachedLate { lease: LeaseId, key: Blob },
    /// The store has had other writes, and their history is gone.
    #[error(
        "the store's history was compacted, so the import cannot tell whether another client changed the \
         imported keys: make sure that none does, and repeat the import"
    )]
    HistoryLost,
    /// Keys have expired in the store after the comparison began.
    #[error(
        "a lease expired with its keys during the comparison, because its renewals were delayed: repeat \
         the import"
    )]
    Expired,
    /// A request to the cluster failed.
    #[error(transparent)]
    Cluster(#[from] quorate_client::Error),
}

/// `1 key`, `2 keys`.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
