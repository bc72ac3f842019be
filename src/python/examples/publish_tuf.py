#!/usr/bin/env python3
"""Publishes the keys under a prefix as a repository of The Update Framework (TUF), which three of four parties sign.

Readers then need no Quorate: any TUF client checks that a list of files is complete, signed and not expired.
README.md shows how to run this. It needs the packages `quorate-client`, `tuf` and `cryptography`.

Each party runs one signer, with a key of its own. When a period begins, e.g. each minute, the signer

1. reads the prefix, and makes a list of it. The list's version is the start of the period, in Unix time, and it expires a fixed
   time after that;
2. signs the list, and puts the signatures into the key PARTY/tuf, which only its party may write;
3. collects the others' signatures of the same list. With enough of them, it writes the list into a directory for a web server.

Nobody proposes a list, a version or an expiry. So a hostile party cannot choose any of them, and the others need nothing from it.

A higher version never has older content. Any two valid lists have an honest signer in common. That signer signs each version at
most once, in rising order, and reads the prefix anew each time.

The parties' clocks must differ by much less than a period, and must not be set back across a restart. If the prefix changes
between the reads of two signers, the period may end without a list, and the previous one stays. So give the prefix a consent
policy: otherwise, one party could keep changing it.
"""

import argparse
import logging
import re
import sys
import time
from dataclasses import asdict, dataclass
from datetime import date, datetime, timezone
from pathlib import Path
from typing import Any, NoReturn

from cryptography.hazmat.primitives.serialization import load_pem_private_key, load_pem_public_key
from quorate_client import Client, Error
from securesystemslib.exceptions import UnverifiedSignatureError
from securesystemslib.signer import CryptoSigner, Key, Signature, Signer, SSlibKey
from tuf.api.metadata import Metadata, MetaFile, Root, Snapshot, TargetFile, Targets, Timestamp

LOG = logging.getLogger("publish_tuf")
SETTINGS_FIELD = "x-quorate"
SIGNATURE_BYTES = 64
# A name becomes part of a path and of a URL, so "../x" must not pass.
FILE_NAME = re.compile(rb"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")
FILE_OF_A_LIST = re.compile(r"\d+\.(targets|snapshot)\.json|[0-9a-f]{64}\..+")


class SetupError(Exception):
    pass


@dataclass(frozen=True)
class Settings:
    """What all signers must have in common. It is part of the root, so each party has signed it."""

    prefix: str
    period: int
    lifetime: int
    key_ids: dict[str, str]
    """By party."""


class FileList:
    """The three documents that TUF needs for one list. Each party gets the same bytes to sign from the same arguments."""

    def __init__(self, files: dict[str, bytes], version: int, expires: int) -> None:
        self.files = files
        self.version = version
        self.targets = {name: TargetFile.from_data(name, content, ["sha256"]) for name, content in files.items()}
        expiry = datetime.fromtimestamp(expires, timezone.utc)
        # By file name. Readers begin with the timestamp, so it is written last.
        self.documents: dict[str, Metadata[Any]] = {
            f"{version}.targets.json": Metadata(Targets(version, expires=expiry, targets=self.targets)),
            f"{version}.snapshot.json": Metadata(Snapshot(version, expires=expiry, meta={"targets.json": MetaFile(version)})),
            "timestamp.json": Metadata(Timestamp(version, expires=expiry, snapshot_meta=MetaFile(version))),
        }

    def sign(self, signer: Signer) -> bytes:
        """Returns the three signatures, one after the other."""
        signatures = [signer.sign(document.signed_bytes) for document in self.documents.values()]
        return b"".join(bytes.fromhex(signature.signature) for signature in signatures)

    def add_signatures(self, key: Key, posted: bytes) -> bool:
        """Adds a party's signatures if all three are valid. A hostile party may have posted any bytes."""
        signed = []
        for index, document in enumerate(self.documents.values()):
            start = index * SIGNATURE_BYTES
            signature = Signature(key.keyid, posted[start : start + SIGNATURE_BYTES].hex())
            # If junk counted, we would replace a good list by one that readers refuse.
            if not is_valid(signature, key, document):
                return False
            signed.append((document, signature))
        for document, signature in signed:
            document.signatures[key.keyid] = signature
        return True

    def write(self, site: Path) -> None:
        for name, content in self.files.items():
            write_atomically(site / self.targets[name].get_prefixed_paths()[0], content)
        for name, document in self.documents.items():
            write_atomically(site / name, document.to_bytes())


class Publisher:
    """One party's signer. It keeps nothing across a restart."""

    def __init__(self, client: Client, signer: Signer, root: Metadata[Root], site: Path) -> None:
        # The file has passed through the hands of the other parties, and one of them may have replaced it.
        signers = root.signed.get_verification_result("root", root.signed_bytes, root.signatures)
        if signer.public_key.keyid not in signers.signed:
            raise SetupError("your key has not signed this root; run the command `root`")
        if not signers.verified:
            raise SetupError(f"this root needs {signers.missing} more signatures; let other parties run the command `root`")

        self.client = client
        self.signer = signer
        self.site = site
        self.settings = Settings(**root.signed.unrecognized_fields[SETTINGS_FIELD])
        self.threshold = root.signed.roles["targets"].threshold
        self.keys = {party: root.signed.keys[key_id] for party, key_id in self.settings.key_ids.items()}
        self.party = next(party for party, key in self.keys.items() if key.keyid == signer.public_key.keyid)
        site.mkdir(parents=True, exist_ok=True)
        write_atomically(site / "1.root.json", root.to_bytes())

    def run(self) -> NoReturn:
        # We may have signed the current period's list before a restart. A second one would give that version two contents.
        version = self.start_of_period(time.time())
        while True:
            version = self.wait_for_period_after(version)
            try:
                self.publish(version)
            except Error as error:
                LOG.warning("version %d has failed, and the next period tries again: %s", version, error)

    def start_of_period(self, moment: float) -> int:
        return int(moment) // self.settings.period * self.settings.period

    def wait_for_period_after(self, version: int) -> int:
        """Returns a higher version, even if the clock is set back. It skips the periods that we have missed."""
        start = version + self.settings.period
        while (now := time.time()) < start:
            time.sleep(min(start - now, 1))
        return self.start_of_period(now)

    def publish(self, version: int) -> None:
        # The version is chosen before the read. Otherwise, a delay between the two would give old content a new version.
        file_list = FileList(self.read_prefix(), version, version + self.settings.lifetime)
        self.client.put(f"{self.party}/tuf", file_list.sign(self.signer))

        # We go on after the threshold, because a hostile party's signature may be one that only some verifiers accept.
        signers: set[str] = set()
        while len(signers) < len(self.keys):
            added = {party for party in self.keys if party not in signers and self.collect(party, file_list)}
            signers |= added
            if added and len(signers) >= self.threshold:
                file_list.write(self.site)
                self.delete_expired_files()
                LOG.info("published version %d, signed by %s", version, ", ".join(sorted(signers)))
            if time.time() >= version + self.settings.period:
                break
            time.sleep(self.settings.period / 20)
        if len(signers) < self.threshold:
            LOG.warning("version %d lacks signatures of %s", version, ", ".join(sorted(self.keys.keys() - signers)))

    def read_prefix(self) -> dict[str, bytes]:
        """The keys as of one revision, by their names after the prefix. The client outvotes a lying replica, even our own."""
        prefix = self.settings.prefix.encode()
        files = {}
        for item in self.client.items(prefix):
            name = item.key.removeprefix(prefix)
            if FILE_NAME.fullmatch(name):
                files[name.decode()] = item.value
            else:
                LOG.warning("leaving out %r, because it is no plain file name", item.key)
        return files

    def collect(self, party: str, file_list: FileList) -> bool:
        posted = self.client.get(f"{party}/tuf")
        return posted is not None and file_list.add_signatures(self.keys[party], posted.value)

    def delete_expired_files(self) -> None:
        """Each list writes all of its files again, so an older file belongs only to expired lists."""
        for path in self.site.iterdir():
            if FILE_OF_A_LIST.fullmatch(path.name) and path.stat().st_mtime < time.time() - self.settings.lifetime:
                path.unlink()


def is_valid(signature: Signature, key: Key, document: Metadata[Any]) -> bool:
    try:
        key.verify_signature(signature, document.signed_bytes)
    except UnverifiedSignatureError:
        return False
    return True


def write_atomically(path: Path, content: bytes) -> None:
    partial = path.with_name(".partial")
    partial.write_bytes(content)
    partial.replace(path)


def load_signer(path: Path) -> Signer:
    return CryptoSigner(load_pem_private_key(path.read_bytes(), password=None))


def build_root(keys: dict[str, Key], settings: Settings, expires: date) -> Metadata[Root]:
    """The document that readers trust. It names the parties' keys, and how many of them must sign."""
    if any(key.scheme != "ed25519" for key in keys.values()) or len(set(settings.key_ids.values())) < len(keys):
        raise SetupError("each party needs an Ed25519 key of its own")
    if not 0 < settings.period < settings.lifetime:
        raise SetupError("the period must be positive, and shorter than the lifetime")

    expiry = datetime(expires.year, expires.month, expires.day, tzinfo=timezone.utc)
    root = Root(expires=expiry, unrecognized_fields={SETTINGS_FIELD: asdict(settings)})
    tolerated_faults = (len(keys) - 1) // 3
    for name, role in root.roles.items():
        role.threshold = len(keys) - tolerated_faults
        for party in sorted(keys):
            root.add_key(keys[party], name)
    return Metadata(root)


def sign_root(options: argparse.Namespace) -> None:
    """Builds the root from our own arguments, and takes only signatures from the file. So nobody can slip a key into it."""
    keys: dict[str, Key] = {path.stem: SSlibKey.from_crypto(load_pem_public_key(path.read_bytes())) for path in options.public_keys}
    settings = Settings(options.prefix, options.period, options.lifetime, {party: key.keyid for party, key in keys.items()})
    root = build_root(keys, settings, options.expires)
    signer = load_signer(options.key)
    if signer.public_key.keyid not in root.signed.keys:
        raise SetupError(f"none of the public keys belongs to {options.key}; add yours")

    earlier = Metadata.from_file(options.root).signatures if options.root.exists() else {}
    for key in keys.values():
        if key.keyid in earlier and is_valid(earlier[key.keyid], key, root):
            root.signatures[key.keyid] = earlier[key.keyid]
    root.sign(signer, append=True)
    write_atomically(options.root, root.to_bytes())
    print(f"{options.root} is signed by", ", ".join(party for party in sorted(keys) if keys[party].keyid in root.signatures))


def run_signer(options: argparse.Namespace) -> None:
    with Client(options.config) as client:
        Publisher(client, load_signer(options.key), Metadata[Root].from_file(options.root), options.site).run()


def parse_arguments() -> argparse.Namespace:
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument("--key", type=Path, required=True, help="your Ed25519 key, as PEM; use it for nothing else")
    common.add_argument("--root", type=Path, default="root.json", help="the root's file (%(default)s)")
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(required=True)

    root = commands.add_parser("root", parents=[common], help="add your signature to the root; all parties pass the same settings")
    root.add_argument("public_keys", type=Path, nargs="+", metavar="PARTY.pub", help="each party's public key, as PEM")
    root.add_argument("--prefix", required=True, help="the keys to publish")
    root.add_argument("--expires", type=date.fromisoformat, required=True, metavar="YYYY-MM-DD", help="when the root expires")
    root.add_argument("--period", type=int, default=60, help="seconds between two lists (%(default)s)")
    root.add_argument("--lifetime", type=int, default=3600, help="seconds until a list expires (%(default)s)")
    root.set_defaults(command=sign_root)

    run = commands.add_parser("run", parents=[common], help="sign and publish a list in each period")
    run.add_argument("--config", help="your client's file (QUORATE_CONFIG)")
    run.add_argument("--site", type=Path, required=True, help="the directory that your web server serves")
    run.set_defaults(command=run_signer)
    return parser.parse_args()


def main() -> None:
    options = parse_arguments()
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    LOG.setLevel(logging.INFO)
    try:
        options.command(options)
    except (SetupError, Error, OSError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
