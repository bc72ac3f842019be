#!/usr/bin/env python3
"""Checks that a Quorate receipt answers your question, and prints the verdict as JSON.

Only the cluster id is trusted, so get it from the parties. The receipt and the cluster file may
come from anyone. Because a genuine receipt may prove something else than its sender claims, you
choose one of these questions:

  state      What did this key hold at a recent time, and who agreed to it?
             --key, --max-age; optionally --value or --absent, --consent-of, --needed, --by-party
  change     Was this change made at some time, even if it was undone?
             --key, --value or --absent; optionally --consent-of, --needed, --by-party, --revision
  history    What is the history of this key?
             --key, --max-age
  refusal    Was an operation refused?
             optionally --by-party
  operation  Is the receipt genuine, and what was carried out?

If the cluster was restored, pass the new cluster's file as --restored, to refuse what the restore
has undone. That file is trusted, too: never take it from the receipt's sender.

Bytes appear as a string if they are UTF-8, and otherwise as {"hex": "..."}.

Exit status:
  0  the receipt is genuine, and proves what you ask
  2  wrong usage
  4  the receipt is not genuine, proves something else, or was undone by a restore
  7  a file is unreadable or of another protocol version, the receipt is for an operation that a
     later version has added or that was withdrawn, or a cluster file is unusable
"""

# This script shares no code with Quorate. It follows docs/spec/receipt-format.md, and has the same parts:
#
#   1. Signatures   Ed25519
#   2. Format       turns bytes into records, and believes none of them
#   3. Verify       from the cluster id to "this operation had this result"
#   4. Interpret    from the operation and its result to "these keys were changed or read"
#   5. Answer       compares that with the user's question
#   6. Verdict      puts the answer into words
#   7. Command line

import argparse
import datetime
import fractions
import functools
import hashlib
import itertools
import json
import os
import re
import sys
import time
import tomllib
from types import SimpleNamespace as Record


class NotProvenError(Exception):
    """The receipt does not prove what the user wanted to know."""


class InputError(Exception):
    """A file is unusable, so there is no verdict on the receipt."""


def require(condition, problem):
    if not condition:
        raise NotProvenError(problem)


def H(data):
    return hashlib.sha256(data).digest()


# 1. Signatures
#
# Ed25519 by ZIP 215. Points are in the extended coordinates (X, Y, Z, T) of RFC 8032, 5.1.4.

P = 2**255 - 19
L = 2**252 + 27742317777372353535851937790883648493
D = -121665 * pow(121666, -1, P) % P
NEUTRAL = (0, 1, 1, 0)


def add(p, q):
    x1, y1, z1, t1 = p
    x2, y2, z2, t2 = q
    a = (y1 - x1) * (y2 - x2) % P
    b = (y1 + x1) * (y2 + x2) % P
    c = 2 * D * t1 * t2 % P
    d = 2 * z1 * z2 % P
    e = b - a
    f = d - c
    g = d + c
    h = b + a
    return e * f % P, g * h % P, f * g % P, e * h % P


def multiply(scalar, point):
    product = NEUTRAL
    for bit in f"{scalar:b}":
        product = add(product, product)
        if bit == "1":
            product = add(product, point)
    return product


def are_equal(p, q):
    x1, y1, z1, _ = p
    x2, y2, z2, _ = q
    return (x1 * z2 - x2 * z1) % P == 0 and (y1 * z2 - y2 * z1) % P == 0


def decode_point(data):
    """None if there is no such point. Unlike RFC 8032, ZIP 215 accepts y >= P, and a signed 0."""
    sign, y = divmod(int.from_bytes(data, "little"), 2**255)
    square = (y * y - 1) * pow(D * y * y + 1, -1, P) % P
    x = pow(square, (P + 3) // 8, P)
    if x * x % P != square:
        x = x * pow(2, (P - 1) // 4, P) % P
    if x * x % P != square:
        return None
    if x % 2 != sign:
        x = -x % P
    return x, y % P, 1, x * y % P


BASE = decode_point((4 * pow(5, -1, P) % P).to_bytes(32, "little"))


@functools.cache
def is_signed(key, message, signature):
    """Checks the cofactored equation [8][s]B = [8](R + [k]A)."""
    a = decode_point(key)
    r = decode_point(signature[:32])
    s = int.from_bytes(signature[32:], "little")
    if a is None or r is None or s >= L:
        return False
    k = int.from_bytes(hashlib.sha512(signature[:32] + key + message).digest(), "little") % L
    return are_equal(multiply(8 * s, BASE), multiply(8, add(r, multiply(k, a))))


@functools.cache
def is_strong(key):
    """Whether the key is a point of order L. Anyone can sign for a point of small order."""
    point = decode_point(key)
    if point is None or are_equal(point, NEUTRAL):
        return False
    return are_equal(multiply(L, point), NEUTRAL)


# 2. Format
#
# Python evaluates arguments in order, so the fields of a record are read as they are written.

# The header names the version that has last changed the format.
VERSION = 3
LATEST_VERSION = 4
HEADER = f"quorate receipt {VERSION}\n".encode()
HIDDEN_NODE = 0
LEAF_NODE = 2
BRANCH_NODE = 3


def encode(number, size):
    return number.to_bytes(size, "little")


def counted(data):
    return encode(len(data), 8) + data


def listed(elements):
    return encode(len(elements), 8) + b"".join(elements)


def optional(value, encode_value):
    return b"\0" if value is None else b"\1" + encode_value(value)


class Reader:
    def __init__(self, data):
        self.data = data
        self.offset = 0

    def take(self, size):
        start = self.offset
        require(size <= len(self.data) - start, f"the data ends inside the field at byte {start}")
        self.offset += size
        return self.data[start : self.offset]

    def uint(self, bits):
        return int.from_bytes(self.take(bits // 8), "little")

    def u64(self):
        return self.uint(64)

    def tag(self, *allowed, bits=32):
        start = self.offset
        tag = self.uint(bits)
        require(tag in allowed, f"unexpected tag {tag} at byte {start}")
        return tag

    def flag(self):
        return self.tag(0, 1, bits=8) == 1

    def bytes(self):
        return self.take(self.u64())

    def value(self):
        """The value of a put. From 1 KiB on, its length is marked."""
        is_marked = self.data[self.offset : self.offset + 4] == b"qval"
        value = self.take(self.u64() >> 32 if is_marked else self.u64())
        require(is_marked == (len(value) >= 1024), "exactly the large values must be marked")
        return value

    def list(self, read):
        # Every element consumes input, so a forged count fails at the end of the data.
        return [read(self) for _ in range(self.u64())]

    def opt(self, read):
        return read(self) if self.flag() else None

    def with_encoding(self, read):
        start = self.offset
        record = read(self)
        record.encoding = self.data[start : self.offset]
        return record

    def to_end(self, read):
        value = read(self)
        require(self.offset == len(self.data), f"trailing data at byte {self.offset}")
        return value


def require_version(kind, version, latest=LATEST_VERSION):
    """A file of another version may be genuine, so it gets no verdict."""
    if type(version) is not int or version not in range(VERSION, latest + 1):
        raise InputError(
            f"this {kind} has protocol version {version!a}, which this script does not read: "
            "another release wrote it. Use the script of that release"
        )


def read_header(r):
    header = re.match(rb"quorate receipt ([1-9][0-9]{0,4})\n", r.data)
    is_header = header and int(header[1]) < 2**16
    require(is_header, f"the file does not start with {HEADER.decode()!r}")
    require_version("receipt", int(header[1]), latest=VERSION)
    r.take(len(HEADER))


def read_file(r):
    read_header(r)
    return Record(
        cluster=r.take(32),
        details=r.take(32),
        request=read_request(r),
        signature=r.take(64),
        result=r.bytes(),
        proofs=r.list(read_proof),
        claim=r.with_encoding(read_claim),
        votes=r.list(read_vote),
    )


def read_request(r):
    return Record(
        client=r.uint(32),
        key=r.take(32),
        session=r.take(24),
        first=r.u64(),
        acknowledged=r.u64(),
        operations=r.list(Reader.bytes),
    )


def read_claim(r):
    return Record(
        client=r.uint(32),
        client_name=r.take(32),
        party=r.take(32),
        number=r.u64(),
        seq=r.u64(),
        time=r.u64(),
        operation=r.take(32),
        result=r.take(32),
    )


def read_vote(r):
    return Record(replica=r.uint(16), signature=r.take(64))


def read_proof(r):
    return Record(seq=r.u64(), root=r.take(32), votes=r.list(read_vote), nodes=r.list(read_node))


def read_node(r):
    tag = r.tag(HIDDEN_NODE, LEAF_NODE, BRANCH_NODE)
    if tag == HIDDEN_NODE:
        return Record(tag=tag, digest=r.take(32))
    if tag == LEAF_NODE:
        return Record(tag=tag, key=r.bytes(), stamp=r.u64(), value=r.bytes())
    return Record(tag=tag, stamp=r.u64(), prefix=r.bytes(), slots=r.uint(32))


def read_epoch(r):
    return Record(number=r.u64(), previous=r.take(32), start=r.u64(), members=r.list(read_member))


def read_version(r):
    """Reads what follows the members of an epoch, up to its protocol version."""
    r.uint(16)  # the first primary
    return r.uint(16)


def read_member(r):
    return Record(
        replica=r.uint(16),
        name=r.bytes(),
        tls_key=r.take(32),
        key=r.take(32),
        address=r.bytes(),
    )


def parse_cluster_file(text):
    """Returns the genesis and the epoch proofs, which steps 1 and 3 authenticate."""
    try:
        tables = tomllib.loads(text)
        require_version("cluster file", tables["parameters"]["protocol_version"])
        founders = [
            Record(replica=number, name=table["name"].encode(), key=parse_key(table["key"]))
            for number, table in enumerate(tables["replica"])
        ]
        details = H(b"quorate1 details" + encode_details(tables))
        proofs = [
            Reader(bytes.fromhex(table["proof"])).to_end(read_proof)
            for table in tables.get("epoch", [])
        ]
    except (ArithmeticError, AttributeError, KeyError, NotProvenError, RecursionError, TypeError, ValueError) as error:
        raise InputError(f"the cluster file is malformed: {error!r}") from None
    return Record(founders=founders, details=details, is_restored="restored" in tables, proofs=proofs)


def parse_key(text):
    key = bytes.fromhex(text)
    # With other lengths, different keys could have the same concatenation, and so the same id.
    require(len(key) == 32, "a key must have 32 bytes")
    return key


# The parameters after `protocol_version`, in the order of their encoding, with their defaults.
PARAMETERS = {
    "checkpoint_interval": 128,
    "window": 512,
    "batch_items": 512,
    "batch_bytes": "4MiB",
    "bundle_operations": 256,
    "bundle_bytes": "2MiB",
    "client_window": 512,
    "client_kept_bytes": "5MiB",
    "client_sessions": 1024,
    "result_bytes": "1600KiB",
    "data_bytes": "2GiB",
    "party_percent": 25,
    "history_bytes": "512MiB",
    "leases": 200_000,
    "operation_work": "2s",
    "time_tolerance": "10s",
    "recovery_spacing": "10m",
}
RESERVED_PARAMETERS = 16
MICROSECONDS = {"us": 1, "ms": 10**3, "s": 10**6, "m": 60 * 10**6, "h": 3600 * 10**6, "d": 86400 * 10**6}
BYTES = {"": 1, "KiB": 2**10, "MiB": 2**20, "GiB": 2**30}


def parse_quantity(text, units):
    found = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?)([a-zA-Z]*)", text)
    if not found or found[2] not in units:
        raise ValueError(f"{text!a} is not a number with one of the units {', '.join(filter(None, units))}")
    quantity = int(fractions.Fraction(found[1]) * units[found[2]])
    if quantity >= 2**64:
        raise ValueError(f"{text!a} is too large")
    return quantity


def encode_details(tables):
    """The genesis without the replicas' voting keys and names.

    Only its last field matters to a verdict, because it says whether the cluster began with a
    restore. But without the others, we could not tell whether somebody has removed that field.
    """
    admins = tables.get("admins", [])
    admin_names = [admin["name"] for admin in admins]
    clients = tables.get("client", [])
    settings = PARAMETERS | tables["parameters"]
    parameters = [parse_quantity(str(settings[name]), MICROSECONDS | BYTES) for name in PARAMETERS]
    return b"".join([
        counted(tables["name"].encode()),
        listed([parse_key(replica["tls_key"]) for replica in tables["replica"]]),
        listed([parse_key(client["key"]) for client in clients]),
        listed([parse_key(client["tls_key"]) for client in clients]),
        listed([encode_client(client, admin_names) for client in clients]),
        listed([parse_key(admin["key"]) for admin in admins]),
        listed([counted(name.encode()) for name in admin_names]),
        encode(tables.get("approvals", 1 if admins else 0), 2),
        encode(settings["protocol_version"], 2),
        *(encode(number, 8) for number in parameters + [0] * RESERVED_PARAMETERS),
        optional(tables.get("restored"), lambda origin: encode_origin(origin, clients)),
    ])


def encode_client(client, admin_names):
    name = client["name"]
    if "owner" in client:
        owner = client["owner"]
        if owner not in admin_names:
            raise ValueError(f"the owner of the client {name!a} is not one of the admins")
    elif len(admin_names) == 1:
        owner = admin_names[0]
    else:
        owner = name if name in admin_names else None
    return b"".join([
        counted(name.encode()),
        optional(owner, lambda owner: counted(owner.encode())),
        listed([encode_right(grant) for grant in client["allow"] if grant != "none"]),
        optional(client.get("max_rate"), lambda rate: encode(rate, 4)),
        optional(client.get("max_bytes"), lambda size: encode(size, 8)),
    ])


def encode_right(grant):
    access, _, escaped = grant.partition(":")
    prefix = re.sub(rb"\\x(..)", lambda escape: bytes.fromhex(escape[1].decode()), escaped.encode())
    stem = prefix.rstrip(b"\xff")
    end = stem[:-1] + bytes([stem[-1] + 1]) if stem else None
    return counted(prefix) + optional(end, counted) + bytes(["r" in access, "w" in access])


def encode_origin(origin, clients):
    old_state = parse_key(origin["from_cluster"]) + encode(origin["seq"], 8) + parse_key(origin["base"])
    return old_state + listed([encode(client["id"], 4) for client in clients])


def parse_restore_point(text, cluster_id):
    """Returns the last seq of this cluster that its successor has kept. Nothing authenticates it."""
    try:
        tables = tomllib.loads(text)
        require_version("cluster file", tables["parameters"]["protocol_version"])
        origin = tables.get("restored")
        if origin is None or bytes.fromhex(origin["from_cluster"]) != cluster_id:
            raise InputError(
                f"the cluster of --restored was not restored from cluster {cluster_id.hex()}: "
                "pass the file of its direct successor"
            )
        require(type(origin["seq"]) is int and origin["seq"] >= 0, "seq must be a number")
    except (AttributeError, KeyError, NotProvenError, RecursionError, TypeError, ValueError) as error:
        raise InputError(f"the file of --restored is malformed: {error!r}") from None
    return origin["seq"]


# 3. Verify


def verify(receipt, cluster_file, cluster_id, restore_point):
    """Returns the operation, its result, and what else the replicas have signed."""
    file = Reader(receipt).to_end(read_file)
    claim = file.claim

    first_epoch = derive_first_epoch(file, cluster_file, cluster_id)
    epoch = follow_proofs(first_epoch, file.proofs)
    epoch_end = find_end(first_epoch, file.proofs, cluster_file.proofs)
    if epoch_end is not None:
        # Replicas that have left may have kept their keys.
        require(claim.seq <= epoch_end, f"epoch {epoch.number} ended before seq {claim.seq}")

    signers = certify(epoch, file.votes, b"quorate1 receipt", claim.encoding)
    require(0 < claim.seq < 2**63 - 1, "the claim has an impossible seq")
    require(claim.number > 0, "the claim has an impossible number")
    require(unpad_name(claim.client_name), "the claim has an impossible client name")

    require_client_signature(file.request, file.signature, cluster_id)
    operation = find_operation(file.request, claim)
    require(claim.result == H(file.result), "the claim is for another result")

    # We check this after the signatures, so that a forgery cannot pass for a file of another release.
    if operation.startswith((CALL, UPLOAD)):
        raise InputError(f"this receipt has protocol version {VERSION}, but another release wrote it: use that release")

    # Any other operation keeps its meaning in all later versions. But of a new one, we cannot even
    # tell whether it was refused.
    if epoch.version > LATEST_VERSION and not is_known(operation):
        require_version("receipt", epoch.version)

    if restore_point is not None:
        require(
            claim.seq <= restore_point,
            f"the operation was UNDONE: it has seq {claim.seq}, but the cluster was restored only "
            f"up to seq {restore_point}; ask for a receipt of the restored cluster",
        )
        if epoch_end is None:
            epoch_end = restore_point

    return Record(
        operation=operation,
        result=file.result,
        claim=claim,
        epoch=epoch.number,
        epoch_end=epoch_end,
        signers=signers,
        is_cluster_restored=cluster_file.is_restored,
        is_cluster_replaced=restore_point is not None,
    )


def derive_first_epoch(file, cluster_file, cluster_id):
    """Step 1. The only place where keys become trusted without a signature."""
    require(file.cluster == cluster_id, "the receipt names another cluster")
    founders = cluster_file.founders
    keys = listed([founder.key for founder in founders])
    names = listed([counted(founder.name) for founder in founders])
    require(
        H(b"quorate1 genesis" + keys + names + cluster_file.details) == cluster_id,
        "the cluster file does not lead to the cluster id: it is forged, edited, or of another cluster",
    )
    require(file.details == cluster_file.details, "the receipt has another digest of the genesis")
    return Record(number=0, id=cluster_id, members=founders, version=VERSION)


def certify(epoch, votes, tag, body):
    """Requires the signatures of a quorum, and returns the members who signed."""
    members = {member.replica: member for member in epoch.members}
    tolerated_faults = (len(members) - 1) // 3
    quorum = (len(members) + tolerated_faults) // 2 + 1
    subject = f"{tag.decode()!r} in epoch {epoch.number}"
    require(len(votes) == quorum, f"{len(votes)} votes for {subject}, but the quorum is {quorum}")
    require(is_ascending(votes), f"the votes for {subject} do not ascend")
    for vote in votes:
        require(vote.replica in members, f"replica {vote.replica} may not vote for {subject}")
        message = tag + epoch.id + body + encode(vote.replica, 2)
        require(
            is_signed(members[vote.replica].key, message, vote.signature),
            f"bad signature of replica {vote.replica} for {subject}",
        )
    return [members[vote.replica] for vote in votes]


def is_ascending(records):
    """Strictly, so that no replica counts twice."""
    return all(one.replica < other.replica for one, other in itertools.pairwise(records))


def follow_proofs(epoch, proofs):
    """Step 2. Returns the epoch to which the proofs lead."""
    for proof in proofs:
        certify(epoch, proof.votes, b"quorate1 checkpt", encode(proof.seq, 8) + proof.root)
        configuration = reveal_configuration(proof)
        reader = Reader(configuration)
        successor = read_epoch(reader)
        successor.version = read_version(reader)
        problem = f"the proof that ends epoch {epoch.number} does not contain the next epoch"
        require(successor.number == epoch.number + 1, problem)
        require(successor.previous == epoch.id, problem)
        require(successor.start == proof.seq, problem)
        require(4 <= len(successor.members) <= 100, problem)
        require(is_ascending(successor.members), problem)
        successor.id = H(b"quorate1 epoch__" + configuration)
        epoch = successor
    return epoch


def reveal_configuration(proof):
    """Returns the one value that an epoch proof shows of the state with the digest `root`."""
    leaves = [node for node in proof.nodes if node.tag == LEAF_NODE]
    keys = [leaf.key for leaf in leaves]
    require(keys == [b"\0configuration"], "an epoch proof must show exactly the configuration")

    # In reversed preorder, a branch finds its subtrees on the stack, with the first one on top.
    stack = []
    for node in reversed(proof.nodes):
        if node.tag == HIDDEN_NODE:
            stack.append(Record(digest=node.digest, has_leaf=False))
        elif node.tag == LEAF_NODE:
            stack.append(Record(digest=digest_leaf(node), has_leaf=True))
        else:
            count = node.slots.bit_count()
            require(count <= len(stack), "a branch of an epoch proof lacks subtrees")
            subtrees = [stack.pop() for _ in range(count)]
            has_leaf = any(subtree.has_leaf for subtree in subtrees)
            require(has_leaf, "a branch of an epoch proof does not lead to the configuration")
            stack.append(Record(digest=digest_branch(node, subtrees), has_leaf=True))
    digests = [tree.digest for tree in stack]
    require(digests == [proof.root], "the nodes of an epoch proof do not match its root")
    return leaves[0].value


def digest_leaf(node):
    if len(node.value) < 1024:
        value_digest = H(b"quorate tree value" + node.value)
    else:
        value_digest = H(b"quorate tree large value" + node.value[:36] + H(node.value[36:]))
    return H(b"quorate tree leaf" + encode(node.stamp, 8) + counted(node.key) + value_digest)


def digest_branch(node, subtrees):
    fields = encode(node.stamp, 8) + counted(node.prefix) + encode(node.slots, 4)
    return H(b"quorate tree branch" + fields + b"".join(subtree.digest for subtree in subtrees))


def find_end(first_epoch, receipt_proofs, known_proofs):
    """Step 3. Returns the last seq of the receipt's epoch, if the cluster file proves one."""
    try:
        follow_proofs(first_epoch, known_proofs)
    except NotProvenError as error:
        raise InputError(f"the epoch proofs of the cluster file are invalid: {error}") from None
    for number, (claimed, known) in enumerate(zip(receipt_proofs, known_proofs)):
        is_same = claimed.seq == known.seq and claimed.root == known.root
        require(is_same, f"the cluster file proves another end of epoch {number}")
    later_proofs = known_proofs[len(receipt_proofs) :]
    return later_proofs[0].seq if later_proofs else None


def abridge(operation):
    content = hash_operation(operation) if len(operation) > 256 else operation
    return encode(len(operation), 8) + content


def hash_operation(operation):
    """Hashes an operation, in which each marked value stands as its own hash."""
    parts = []
    copied = 0
    mark = operation.find(b"qval")
    while mark >= 0:
        start = mark + 8
        end = start + int.from_bytes(operation[mark + 4 : start], "little")
        if end - start >= 1024 and end <= len(operation):
            parts += [operation[copied:start], H(operation[start:end])]
            copied = end
        mark = operation.find(b"qval", max(mark + 1, copied))
    return H(b"".join(parts) + operation[copied:])


def require_client_signature(request, signature, cluster_id):
    """Step 5."""
    body = encode(request.client, 4) + request.key + request.session
    body += encode(request.first, 8) + encode(request.acknowledged, 8)
    body += listed([abridge(operation) for operation in request.operations])
    require(is_strong(request.key), "the request has a weak key")
    require(
        is_signed(request.key, b"quorate1 request" + cluster_id + body, signature),
        "bad signature of the client on the request",
    )


def find_operation(request, claim):
    """Step 6. Returns the operation of the request for which the replicas have signed."""
    require(request.client == claim.client, "the request and the claim have different clients")
    index = claim.number - request.first
    require(0 <= index < len(request.operations), f"the request has no operation {claim.number}")
    operation = request.operations[index]
    digest = H(request.session + request.key + abridge(operation))
    require(claim.operation == digest, "the claim is for another operation")
    return operation


def unpad_name(padded):
    """None if the bytes are not a name."""
    name = re.fullmatch(rb"([a-z][a-z0-9-]*)\0*", padded)
    return name and name[1].decode()


# 4. Interpret

DONE = "done"
DONE_WITHOUT_RESULT = "done without a result"
REFUSED = "refused"
UNKNOWN = "unknown"

# How the store and how other services say "result too large". Two u64 follow: size and limit.
STORE_TOO_LARGE = encode(1, 4) + encode(16, 4) + encode(4, 4)
SERVICE_TOO_LARGE = b"\1" + encode(0, 4) + encode(4, 4)
MAX_REFUSAL_BYTES = 64 << 10
# How the results of votes on a blocked and on a refused proposal begin.
FUTILE_VOTES = (bytes(8) + encode(1, 4), bytes(8) + encode(3, 4))
# How the result of another service's operation begins if that service returned an error.
SERVICE_ERROR = b"\0" + encode(1, 4)
# How the two withdrawn operations begin.
CALL = encode(11, 4)
UPLOAD = encode(12, 4)
# How an operation begins that a version has added, and one that reads the history of a key.
MARK = b"quorate1 version"
HISTORY = MARK + encode(4, 2) + encode(13, 4)

CAUSES = ["unknown", "alone", "consent", "program", "amendment", "expiry", "revocation"]
STATUSES = ["open", "executed", "withdrawn", "rejected", "stale", "superseded"]


def is_known(operation):
    """Whether this script knows how the result of an operation shows its outcome."""
    of_other_services = [b"\0", b"\1"]
    of_store = [encode(tag, 4) for tag in range(11)]
    commands = [b"quorate1 command" + encode(tag, 4) for tag in range(5)]
    marks = [MARK + encode(version, 2) for version in range(LATEST_VERSION + 1)]
    return operation.startswith((*of_other_services, *of_store, *commands, *marks, b"quorate1 clients"))


def find_outcome(operation, result):
    if result[:-16] == SERVICE_TOO_LARGE:
        # The errors of another service can have any size.
        return UNKNOWN
    if result[:-16] == STORE_TOO_LARGE:
        size = Reader(result[-16:]).u64()
        # With a tiny limit, the dropped result may itself have been a refusal.
        return DONE_WITHOUT_RESULT if size > MAX_REFUSAL_BYTES else UNKNOWN
    if operation.startswith(b"quorate1 clients") and len(operation) == 20:
        return DONE
    if operation.startswith(b"quorate1 command") and result.startswith(FUTILE_VOTES):
        return REFUSED
    if operation.startswith(b"\0") and result.startswith(SERVICE_ERROR):
        return REFUSED
    return {b"\0": DONE, b"\1": REFUSED}.get(result[:1], UNKNOWN)


def interpret(operation, result):
    """Returns the outcome, the puts and deletes that it shows, and the read, history or change request."""
    effects = Record(
        outcome=find_outcome(operation, result),
        revision=None,
        is_write=False,
        changes=[],
        read=None,
        history=None,
        request=None,
        has_failed_condition=False,
    )
    if effects.outcome in (REFUSED, UNKNOWN):
        return effects
    try:
        if effects.outcome == DONE:
            effects.revision = Reader(result[4:]).u64()
        if operation.startswith(HISTORY):
            effects.history = interpret_history(operation, result)
        match Reader(operation).uint(32):
            case 0:
                action = Reader(operation[4:]).to_end(read_action)
                effects.is_write = action.kind in ("put", "delete")
                outcome = Reader(result).to_end(read_action_result) if effects.outcome == DONE else None
                effects.changes = find_changes(action, outcome)
                if is_plain_get(action) and outcome and outcome.kind == "get" and outcome.next is None:
                    values = (item.value for item in outcome.items if item.key == action.keys.start)
                    effects.read = Record(key=action.keys.start, value=next(values, None))
            case 1:
                blocks = Reader(operation[4:]).to_end(lambda r: r.list(read_block))
                effects.is_write = True
                entered = Reader(result).to_end(read_transaction_result)
                effects.has_failed_condition = not all(block.has_matched for block in entered)
                effects.changes = follow_branches(blocks, entered)
            case 9:
                effects.request = Reader(result).to_end(read_consent_result)
                # Until then, the edits are only a proposal.
                if effects.request.status == "executed":
                    effects.is_write = True
                    effects.changes = effects.request.edits
    except NotProvenError:
        # The result was dropped, or has another form. So the receipt proves no change.
        pass
    return effects


def interpret_history(operation, result):
    query = Reader(operation[len(HISTORY) :]).to_end(read_history_query)
    history = Reader(result).to_end(read_history_result)
    history.key = query.key
    history.is_latest_page = query.until == 0
    history.changes = [line for line in history.lines if not line.is_gap]
    history.has_gap = len(history.changes) < len(history.lines)
    return history


def is_single(keys):
    return keys.end == keys.start + b"\0"


def is_plain_get(action):
    """Any other get could return an old value, or leave out a key or its value."""
    return (
        action.kind == "get"
        and is_single(action.keys)
        and action.revision == 0
        and action.limit == 0
        and action.has_values
        and action.filter is None
    )


def find_changes(action, outcome):
    """Anyone can get a receipt for deleting a key that never existed, so a deletion needs its outcome."""
    if action.kind == "put":
        return [action]
    if action.kind != "delete" or outcome is None or outcome.kind != "delete":
        return []
    if is_single(action.keys) and outcome.count == 1:
        return [Record(kind="delete", key=action.keys.start)]
    return [Record(kind="delete", key=item.key) for item in outcome.previous]


def follow_branches(blocks, entered):
    """`entered` has an outcome for each block that the store entered, in that order."""
    changes = []
    remaining = [(Record(kind="nested", block=0), None)]
    while remaining:
        action, outcome = remaining.pop()
        if action.kind == "nested":
            require(action.block < len(blocks) and entered, "the result does not fit")
            block = blocks[action.block]
            executed = entered.pop(0)
            branch = block.then if executed.has_matched else block.otherwise
            remaining.extend(reversed(list(zip(branch, executed.outcomes))))
        else:
            changes += find_changes(action, outcome)
    return changes


def read_keys(r):
    return Record(start=r.bytes(), end=r.opt(Reader.bytes))


def read_action(r):
    match r.tag(0, 1, 2, 3):
        case 0:
            return Record(
                kind="get",
                keys=read_keys(r),
                revision=r.u64(),
                limit=r.uint(32),
                has_values=r.tag(0, 1, 2) == 0,
                counts_all=r.flag(),
                filter=r.opt(lambda r: r.take(32)),
                sort=r.opt(lambda r: r.take(5)),
            )
        case 1:
            return Record(
                kind="put",
                key=r.bytes(),
                value=r.opt(Reader.value),
                lease=r.opt(Reader.u64),
                returns_previous=r.flag(),
            )
        case 2:
            return Record(kind="delete", keys=read_keys(r), returns_previous=r.flag())
        case 3:
            return Record(kind="nested", block=r.uint(32))


def read_block(r):
    r.list(skip_condition)
    return Record(then=r.list(read_action), otherwise=r.list(read_action))


def skip_condition(r):
    read_keys(r)
    if r.tag(0, 1, 2, 3, 4) == 0:
        r.bytes()
    else:
        r.u64()
    r.tag(0, 1, 2, 3)


def skip_result_head(r, outcome_tag):
    r.tag(0)
    r.u64()  # the revision of the store
    r.tag(outcome_tag)


def read_action_result(r):
    r.tag(0)
    r.u64()  # the revision of the store
    return read_action_outcome(r)


def read_transaction_result(r):
    skip_result_head(r, outcome_tag=3)
    return r.list(lambda r: Record(has_matched=r.flag(), outcomes=r.list(read_action_outcome)))


def read_action_outcome(r):
    match r.tag(0, 1, 2, 4):
        case 0:
            return Record(kind="get", items=r.list(read_item), count=r.u64(), next=r.opt(Reader.bytes))
        case 1:
            return Record(kind="put", previous=r.opt(read_item))
        case 2:
            return Record(kind="delete", count=r.u64(), previous=r.list(read_item))
        case 4:
            return Record(kind="nested", place=r.uint(32))


def read_item(r):
    item = Record(key=r.bytes(), value=r.bytes())
    r.take(36)  # revisions, version, lease, writer
    return item


def read_consent_result(r):
    skip_result_head(r, outcome_tag=10)
    request = Record(
        number=r.u64(),
        prefix=r.bytes(),
        policy=r.tag(2),
        needed=r.uint(16),
        parties=r.list(Reader.bytes),
        since=r.u64(),
        proposer=r.bytes(),
        time=r.u64(),
        first_key=r.bytes(),
        key_count=r.uint(32),
        status=STATUSES[r.tag(*range(len(STATUSES)))],
    )
    request.revision = r.u64() if request.status == "executed" else None
    request.consents = r.list(lambda r: Record(party=read_name(r), client=r.uint(32), seq=r.u64()))
    request.withdrawn = r.list(Reader.bytes)
    request.edits = r.list(read_edit)
    return request


def read_edit(r):
    key = r.bytes()
    value = r.opt(Reader.bytes)
    r.opt(Reader.u64)  # the revision that it replaces
    if value is None:
        return Record(kind="delete", key=key)
    return Record(kind="put", key=key, value=value, lease=0)


def read_history_query(r):
    return Record(key=r.bytes(), until=r.u64(), limit=r.uint(32))


def read_history_result(r):
    skip_result_head(r, outcome_tag=14)
    return Record(
        present=r.opt(Reader.u64),
        lines=r.list(read_history_line),
        next=r.opt(Reader.u64),
        is_cluster_restored=r.flag(),
    )


def read_history_line(r):
    if r.tag(0, 1) == 1:
        return Record(is_gap=True, first=r.u64(), last=r.u64())
    change = Record(
        is_gap=False,
        revision=r.u64(),
        time=r.opt(Reader.u64),
        author=r.opt(lambda r: Record(client=r.uint(32), name=read_name(r), party=r.opt(read_name))),
        cause=CAUSES[r.tag(*range(len(CAUSES)))],
    )
    change.parties = r.list(read_name) if change.cause == "consent" else []
    change.value = r.opt(lambda r: Record(digest=r.take(32), size=r.u64(), bytes=r.opt(Reader.bytes)))
    change.is_restored = r.flag()
    if change.cause == "amendment" and change.value is None:
        # This client has merely carried the administrators' proposal.
        change.author = None
    return change


def read_name(r):
    name = r.bytes()
    require(re.fullmatch(rb"[a-z][a-z0-9-]{0,31}", name), "a name is invalid")
    return name.decode()


# 5. Answer
#
# The question alone selects the rule. Each function returns the change that the answer is about, if any.


def answer(proven, effects, question):
    require(effects.outcome != UNKNOWN, "the receipt does not show whether the operation was carried out or refused")
    return RULES[question.kind](proven, effects, question)


def require_recent(proven, question):
    replaced = "the receipt is from a cluster that a restored one has replaced: ask for one of the restored cluster"
    require(not proven.is_cluster_replaced, replaced)
    # Whoever has collected the old keys of a quorum can sign any time with them.
    require(proven.epoch_end is None, "the receipt is signed with keys that the replicas have replaced since: ask for a new one")
    age = time.time_ns() // 1000 - proven.claim.time
    made = f"the receipt was made at {show_second(proven.claim.time)}, which is"
    require(age <= question.max_age, f"{made} too long ago: ask for a new one")
    require(-age <= question.max_age, f"{made} in the future: check this computer's clock")


def require_kind(is_right_kind, effects, needed):
    require(is_right_kind, f"the receipt is for {name_kind(effects)}, but this question needs {needed}")


def name_kind(effects):
    if effects.outcome == REFUSED:
        return "an operation that was REFUSED"
    if effects.history:
        return "the history of a key"
    if effects.read:
        return "a get"
    if effects.request:
        return f"a change request that was {'executed at some time' if effects.is_write else 'NOT executed'}"
    return "a write or a transaction at some time" if effects.is_write else "another kind of operation"


def require_key(key, question):
    require(key == question.key, "the receipt is about another key than the one that you asked about")


def answer_state(proven, effects, question):
    other_state = "the receipt shows that the key was NOT in the state that you asked about"
    names_parties = question.consent or question.party
    history = effects.history
    if names_parties:
        require_kind(history, effects, "a receipt of 'quorate history KEY'")
    needed = "a receipt of 'quorate history KEY', or of 'quorate get KEY' without further options"
    require_kind(history or effects.read, effects, needed)
    require_recent(proven, question)
    expects_nothing = question.value is None and not question.absent
    if effects.read:
        require_key(effects.read.key, question)
        require(expects_nothing or effects.read.value == question.value, other_state)
        return None

    require_key(history.key, question)
    exists = history.present is not None
    require(expects_nothing or exists != question.absent, other_state)
    last = find_last_change(history)
    if last is None:
        require(not exists, "the history does not show how the key got into this state")
        deletion_hidden = (
            "the key did NOT exist when the receipt was made, but its history does not show who deleted it, "
            "or whether it ever existed: to prove only that it is absent, name no parties"
        )
        require(not names_parties, deletion_hidden)
        return None
    require(exists == (last.value is not None) and (expects_nothing or has_value(last, question.value)), other_state)
    require_parties(last, question)
    return last


def find_last_change(history):
    """The change that has led to the key's present state, if this page shows it."""
    if history.present is not None:
        return next((change for change in history.changes if change.revision == history.present), None)
    # After a deletion, a gap or a later page may hide that the key came back for a while.
    if history.is_latest_page and history.lines and not history.lines[0].is_gap:
        return history.lines[0]
    return None


def has_value(change, value):
    if value is None:
        return change.value is None
    return change.value is not None and change.value.digest == H(value)


def answer_change(proven, effects, question):
    needed = "the receipt of the write or of the last approval, or one of 'quorate history KEY'"
    require_kind(effects.history or effects.is_write, effects, needed)
    if effects.history:
        require_key(effects.history.key, question)
        candidates = [change for change in effects.history.changes if has_value(change, question.value)]
    else:
        candidates = [find_circumstances(proven.claim, effects)] if makes_change(effects, question) else []
    candidates = [change for change in candidates if question.revision in (None, change.revision)]

    # The key may have had the value several times. The latest change that meets the question counts.
    errors = []
    for change in candidates:
        try:
            require_parties(change, question)
            return change
        except NotProvenError as error:
            errors.append(error)
    raise errors[0] if errors else NotProvenError("the receipt shows no such change of the key")


def makes_change(effects, question):
    """Whether the operation gave the key the expected value, and did nothing else to it."""
    match [change for change in effects.changes if change.key == question.key]:
        case [change] if question.absent:
            return change.kind == "delete"
        case [change]:
            return change.kind == "put" and change.value == question.value
    return False


def find_circumstances(claim, effects):
    """When and how an operation made its changes, in the form of a line of a history."""
    sender = find_sender(claim)
    request = effects.request
    if not request:
        return Record(revision=effects.revision, time=claim.time, author=sender, cause="alone", parties=[])
    parties = [consent.party for consent in request.consents]
    is_by_sender = has_executed(claim, request)
    return Record(
        revision=request.revision,
        time=claim.time if is_by_sender else None,
        author=Record(name=sender.name if is_by_sender else None, party=parties[-1] if parties else None),
        cause="consent",
        parties=parties,
    )


def find_sender(claim):
    return Record(name=unpad_name(claim.client_name), party=unpad_name(claim.party))


def has_executed(claim, request):
    """Showing or approving an executed request has the same result, so anyone can get that with a later time."""
    return any(last.client == claim.client and last.seq == claim.seq for last in request.consents[-1:])


def require_parties(change, question):
    named = question.consent or []
    if len(set(named) & set(change.parties)) < (question.needed or len(named)):
        unknown = (
            "the consent to the change is UNKNOWN, because it is from before the switch to protocol version 4, "
            "or had fewer than two consents and is compacted: ask for a ledger, or let the parties consent to it again"
        )
        require(change.cause != "unknown", unknown)
        required = (f"{question.needed} of " if question.needed else "") + tell_parties(named).removeprefix("only ")
        raise NotProvenError(f"the change was made WITHOUT the consent of {required}: it was made {tell_how(change)}")
    require_party(change.author and change.author.party, question.party)


def require_party(found, expected):
    if expected is not None:
        require(found, f"the receipt shows no party as the author, so it cannot prove that it was {expected}")
        require(found == expected, f"the receipt shows the party {found} as the author, and NOT {expected}")


def answer_history(proven, effects, question):
    require_kind(effects.history, effects, "a receipt of 'quorate history KEY'")
    require_recent(proven, question)
    require_key(effects.history.key, question)
    # The sender has chosen the page, and could leave out the changes that it dislikes.
    is_only_page = effects.history.is_latest_page and effects.history.next is None
    require(is_only_page, "the receipt shows only a part of the key's history")


def answer_refusal(proven, effects, question):
    require_kind(effects.outcome == REFUSED, effects, "the receipt of an operation that was refused")
    require_party(unpad_name(proven.claim.party), question.party)


def answer_operation(proven, effects, question):
    needed = "one that was carried out; to read a refusal, ask the question 'refusal'"
    require_kind(effects.outcome != REFUSED, effects, needed)


RULES = {
    "state": answer_state,
    "change": answer_change,
    "history": answer_history,
    "refusal": answer_refusal,
    "operation": answer_operation,
}


# 6. Verdict
#
# The sentences are those of `quorate receipt verify`.

RESTORED_CLUSTER = "According to a restored cluster, whose first state only its founders vouch for,"
MAX_QUOTED_BYTES = 64


def tell_answer(proven, effects, question, change):
    at = show_second(proven.claim.time)
    sender = tell_author(find_sender(proven.claim))
    match question.kind:
        case "state":
            sentence = tell_state(question, effects, change, at)
        case "change":
            sentence = tell_change(question, change, effects.history, at)
        case "history":
            sentence = tell_history(effects.history, at)
        case "refusal":
            sentence = f"the cluster REFUSED an operation of {sender} at {at}."
        case "operation":
            did = f"read a history of the key {quote(effects.history.key)}" if effects.history else "sent an operation"
            sentence = f"the receipt is genuine: {sender} {did} at {at}{tell_exception(effects)}."
    if proven.epoch_end is not None:
        # The keys of an ended epoch can sign any time, so a reader must not rely on those in the answer.
        sentence += " This is signed with OLD keys, so it says nothing about the present."
    if proven.is_cluster_restored:
        return f"{RESTORED_CLUSTER} {sentence}"
    return sentence[0].upper() + sentence[1:]


def tell_state(question, effects, change, at):
    value = tell_value(question, effects, change)
    if value is None:
        how = f", having been deleted {tell_how(change)}" if change else ""
        return f"the key {quote(question.key)} did not exist at {at}{how}."
    how = f", written {tell_how(change)}" if change else ""
    return f"the key {quote(question.key)} held {value} at {at}{how}."


def tell_value(question, effects, change):
    """None if the key did not exist."""
    if effects.read:
        return None if effects.read.value is None else quote(effects.read.value)
    if change is None or change.value is None:
        return None
    # A history has only the digest of a large value.
    known = change.value.bytes if question.value is None else question.value
    return f"{change.value.size} bytes with the SHA-256 {change.value.digest.hex()}" if known is None else quote(known)


def tell_change(question, change, history, at):
    what = "deleted" if question.absent else f"set to {quote(question.value)}"
    when = "an unknown time" if change.time is None else show_second(change.time)
    if history is None:
        fate = "but may have changed since"
    elif history.present is None and not question.absent:
        fate = f"but had been DELETED by {at}"
    elif history.present is None and change is find_last_change(history):
        fate = f"and did not exist at {at}"
    elif history.present is None:
        fate = f"but may have been written and deleted AGAIN by {at}"
    elif question.absent:
        fate = f"but EXISTED again at {at}"
    elif history.present == change.revision:
        fate = f"and still had it at {at}"
    else:
        fate = f"but had been CHANGED again by {at}"
    return f"the key {quote(question.key)} was {what} at {when} {tell_how(change)}, {fate}."


def tell_history(history, at):
    changes = "1 change" if len(history.changes) == 1 else f"{len(history.changes)} changes"
    if is_complete(history):
        return f"the whole history of the key {quote(history.key)} up to {at} has {changes}."
    return f"the history of the key {quote(history.key)} up to {at} has {changes} on record, and gaps that may hide others."


def is_complete(history):
    return history.is_latest_page and history.next is None and not history.has_gap and not history.is_cluster_restored


def tell_exception(effects):
    if effects.outcome == DONE_WITHOUT_RESULT:
        return ", but its result was too large to be kept"
    if effects.request and effects.request.status != "executed":
        return ", but its change request was NOT executed"
    if effects.has_failed_condition:
        return ", but a condition of its transaction FAILED"
    return ""


def tell_how(change):
    author = tell_author(change.author)
    has_party = change.author and change.author.party
    return {
        "consent": f"with the consent of {tell_parties(change.parties)}",
        "alone": f"by {author} ALONE",
        "unknown": f"by {author} with UNKNOWN consent",
        "program": f"by a program that {author} called",
        "amendment": f"by the administrators in the name of {author}" if has_party else "by the administrators",
        "expiry": "by the expiry of its lease",
        "revocation": f"by {author} revoking its lease",
    }[change.cause]


def tell_author(author):
    """The party comes first, because a party can give its clients misleading names."""
    if author is None:
        return "an unknown party"
    party = f"the party {author.party}" if author.party else "no party"
    return f'{party} (client "{author.name}")' if author.name else party


def tell_parties(parties):
    match parties:
        case []:
            return "no party"
        case [only]:
            return f"only {only}"
    return f"{', '.join(parties[:-1])} and {parties[-1]}"


def quote(data):
    """Quotes in ASCII, so that look-alike letters differ."""
    escaped = data[:MAX_QUOTED_BYTES].decode("latin-1").encode("unicode_escape").decode()
    escaped = escaped.replace('"', '\\"').replace("'", "\\'")
    cut = f"... ({len(data)} bytes)" if len(data) > MAX_QUOTED_BYTES else ""
    return f'"{escaped}"{cut}'


def list_unproven(proven, effects, question, change):
    """Yields what a reader must not conclude from the answer, each with what to do about it."""
    history = effects.history
    if proven.is_cluster_restored:
        yield "restore", (
            "Any value, consent or client may come from the restored state, even if nothing marks it, and the old cluster's "
            "last changes may be lost. Ask the parties whether each has rebuilt that state itself, or check the old cluster's ledger."
        )
    match question.kind:
        case "state" | "history":
            yield "current_state", "The key may have changed since the time above."
        case "change":
            yield "current_state", (
                "This change passes even if a later one has undone it. "
                "To learn what the key holds now, ask the question 'state' of a new receipt."
            )
        case "refusal" | "operation":
            yield "relevance", (
                "The receipt of any such operation passes, so read below which one this is. "
                "To check a key, ask a more specific question."
            )
    is_executed = effects.request and effects.request.status == "executed"
    if is_executed or (history and any(line.parties for line in history.changes)):
        yield "signatures_of_the_parties", "The replicas vouch for the consent. Only a ledger has the parties' own signatures."
    if history and history.has_gap and change is None:
        yield "gaps", (
            "A gap may hide changes that fewer than two parties consented to, "
            "and any change from before protocol version 4. A ledger shows them."
        )
    if proven.is_cluster_replaced:
        yield "successor", (
            "A restored cluster has replaced this one, and has kept each operation that you were shown. "
            "For anything later, ask the restored cluster."
        )
    if proven.epoch_end is None:
        yield "later_epochs", "An outdated cluster file would accept a forgery with old keys."
    else:
        yield "time_of_signing", (
            "The replicas have since replaced the keys that signed this, which is normal. But somebody who has collected "
            "enough old keys could have forged it. To rule that out, ask for a new file."
        )


def judge(receipt, cluster_text, cluster_id, restore_point, question):
    """Returns the verdict to print. Raises NotProvenError or InputError."""
    proven = verify(receipt, parse_cluster_file(cluster_text), cluster_id, restore_point)
    claim = proven.claim
    effects = interpret(proven.operation, proven.result)
    if effects.history:
        # The page's own flag depends on the restored data, whose author could clear it.
        effects.history.is_cluster_restored |= proven.is_cluster_restored
    change = answer(proven, effects, question)

    sender = {"client": claim.client, "client_name": unpad_name(claim.client_name), "party": unpad_name(claim.party)}
    is_executed = effects.request and effects.request.status == "executed"
    if effects.history or (is_executed and not has_executed(claim, effects.request)):
        # A script that checks who wrote a value must not find a reader in that place.
        sender = {"read_by": sender}
    return {
        "verdict": tell_answer(proven, effects, question, change),
        "not_proven": dict(list_unproven(proven, effects, question, change)),
        "change": change and show_circumstances(change),
        "cluster": cluster_id.hex(),
        "is_cluster_restored": proven.is_cluster_restored,
        **sender,
        "seq": claim.seq,
        "time": show_time(claim.time),
        "epoch": proven.epoch,
        "epoch_ended_at_seq": proven.epoch_end,
        "attested_by_replicas": [show(signer.name) for signer in proven.signers],
        "change_request": effects.request and show_request(effects.request),
        "read": effects.read and {"key": show(effects.read.key), "value": show(effects.read.value)},
        "history": effects.history and show_history(effects.history),
        "changes": [show_change(change) for change in effects.changes],
        "operation_hex": proven.operation.hex(),
        "result_hex": proven.result.hex(),
    }


def show(data):
    if data is None:
        return None
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"hex": data.hex()}


def show_time(microseconds):
    # datetime ends in the year 9999, but the calendar repeats every 400 years, or 146097 days.
    cycles, rest = divmod(microseconds, 146097 * 86400 * 10**6)
    time = datetime.datetime(1970, 1, 1) + datetime.timedelta(microseconds=rest)
    year = time.year + 400 * cycles
    return f"{'+' if year > 9999 else ''}{year}-{time:%m-%dT%H:%M:%S.%f}Z"


def show_second(microseconds):
    rounded = microseconds - microseconds % 10**6
    text = show_time(rounded)
    return f"@{rounded}" if text.startswith("+") else text.replace(".000000", "")


def show_change(change):
    if change.kind == "put":
        # None stands for a value or a lease that the put has kept.
        return {"put": show(change.key), "value": show(change.value), "lease": change.lease}
    return {"delete": show(change.key)}


def show_circumstances(change):
    return {
        "revision": change.revision,
        "time": None if change.time is None else show_time(change.time),
        "party": change.author and change.author.party,
        "client_name": change.author and change.author.name,
        "cause": change.cause,
        "consent": change.parties or None,
    }


def show_history(history):
    return {
        "key": show(history.key),
        "present_revision": history.present,
        "is_complete": is_complete(history),
        "is_cluster_restored": history.is_cluster_restored,
        "lines": [show_history_line(line) for line in history.lines],
        "omitted_through_revision": history.next,
    }


def show_history_line(line):
    if line.is_gap:
        return {"type": "gap", "first_revision": line.first, "last_revision": line.last}
    return {
        "type": "put" if line.value else "delete",
        **show_circumstances(line),
        "value": line.value and show(line.value.bytes),
        "sha256": line.value and line.value.digest.hex(),
        "is_restored": line.is_restored,
    }


def show_request(request):
    return {
        "number": request.number,
        "status": request.status,
        "executed_at_revision": request.revision,
        "prefix": show(request.prefix),
        "needed": request.needed,
        "parties": [show(party) for party in request.parties],
        "consents": [consent.party for consent in request.consents],
        "withdrawn": [show(party) for party in request.withdrawn],
        "proposed_edits": [show_change(edit) for edit in request.edits],
    }


# 7. Command line

MAX_FILE_BYTES = 64 << 20

# For each question, the options that it needs, and the others that it can check.
OPTIONS = {
    "state": (["key", "max_age"], ["value", "absent", "consent", "needed", "party"]),
    "change": (["key"], ["value", "absent", "consent", "needed", "party", "revision"]),
    "history": (["key", "max_age"], []),
    "refusal": ([], ["party"]),
    "operation": ([], []),
}


def load(path):
    try:
        with open(path, "rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise InputError(f"cannot read {path!r}: {error}") from None
    if len(data) > MAX_FILE_BYTES:
        raise InputError(f"{path!r} is larger than {MAX_FILE_BYTES} bytes")
    return data


def parse_digest(text):
    if not re.fullmatch(r"[0-9a-fA-F]{64}", text):
        raise argparse.ArgumentTypeError("expected 64 hexadecimal digits")
    return bytes.fromhex(text)


def parse_hex(text):
    if not re.fullmatch(r"([0-9a-fA-F]{2})*", text):
        raise argparse.ArgumentTypeError("expected two hexadecimal digits per byte, e.g. 00ff")
    return bytes.fromhex(text)


def parse_number(text):
    if not re.fullmatch(r"\+?[0-9]{1,20}", text) or int(text) >= 2**64:
        raise argparse.ArgumentTypeError("expected a whole number")
    return int(text)


def parse_duration(text):
    try:
        return parse_quantity(text, MICROSECONDS)
    except ValueError as error:
        raise argparse.ArgumentTypeError(error) from None


def parse_party(text):
    if not re.fullmatch(r"[a-z][a-z0-9-]{0,31}", text):
        raise argparse.ArgumentTypeError("the name of a party has lowercase letters, digits and '-'")
    return text


def parse_parties(text):
    return sorted({parse_party(party) for party in text.split(",")})


def require_unambiguous(parser, arguments):
    """argparse would drop the first of two equal options, and exit with 0 for a file named -h."""
    if arguments in (["-h"], ["--help"]):
        return
    seen = set()
    for argument in itertools.takewhile(lambda argument: argument != "--", arguments):
        if argument == "-" or not argument.startswith("-"):
            continue
        option, _, value = argument.partition("=")
        if option == "--help" or not re.fullmatch(r"--[a-z-]+", option):
            advice = "pass --help alone, a file as ./NAME, and a value as --OPTION=VALUE"
            parser.error(f"unexpected argument {argument!a}: {advice}")
        if option in seen:
            parser.error(f"{option} cannot be used more than once")
        if value == "--":
            parser.error(f"argparse would drop the value '--' of {option}: pass it in another form")
        seen.add(option)


def parse_arguments(arguments):
    parser = argparse.ArgumentParser(
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("receipt", metavar="RECEIPT")
    parser.add_argument("--cluster", metavar="FILE", required=True, help="a current cluster.toml")
    parser.add_argument("--cluster-id", metavar="ID", required=True, type=parse_digest)
    parser.add_argument("--restored", metavar="FILE", help="the parties' cluster.toml after a restore")
    parser.add_argument("--question", dest="kind", required=True, choices=OPTIONS)

    key = parser.add_mutually_exclusive_group()
    key.add_argument("--key", type=os.fsencode)
    key.add_argument("--key-hex", dest="key", metavar="HEX", type=parse_hex)
    value = parser.add_mutually_exclusive_group()
    value.add_argument("--value", type=os.fsencode)
    value.add_argument("--value-file", dest="value", metavar="FILE", type=load)
    value.add_argument("--absent", action="store_true")
    parser.add_argument("--consent-of", dest="consent", metavar="PARTIES", type=parse_parties)
    parser.add_argument("--needed", metavar="N", type=parse_number)
    parser.add_argument("--by-party", dest="party", type=parse_party)
    parser.add_argument("--max-age", metavar="DURATION", type=parse_duration)
    parser.add_argument("--revision", type=parse_number)

    require_unambiguous(parser, arguments)
    options, unexpected = parser.parse_known_args(arguments)
    if unexpected:
        parser.error(f"unexpected argument {unexpected[0]!a}")
    require_one_question(parser, options)
    return options


def require_one_question(parser, options):
    """An option that was ignored would let the user believe that it had been checked."""
    names = {name for needed, others in OPTIONS.values() for name in needed + others}
    given = {name for name in names if getattr(options, name) is not None and getattr(options, name) is not False}
    needed, others = OPTIONS[options.kind]
    for name in sorted(set(needed) - given):
        parser.error(f"the question '{options.kind}' needs --{name.replace('_', '-')}")
    for name in sorted(given - set(needed + others)):
        parser.error(f"the question '{options.kind}' cannot check a {name.replace('_', ' ')}")
    if options.kind == "change" and not given & {"value", "absent"}:
        parser.error("the question 'change' needs either --value or --absent")
    if options.needed is not None and not 1 <= options.needed <= len(options.consent or []):
        parser.error("--needed must be between 1 and the number of parties in --consent-of")


def main(arguments):
    try:
        options = parse_arguments(arguments)
        receipt = load(options.receipt)
        cluster_text = load(options.cluster).decode(errors="replace")
        restore_point = None
        if options.restored is not None:
            restored_text = load(options.restored).decode(errors="replace")
            restore_point = parse_restore_point(restored_text, options.cluster_id)
        facts = judge(receipt, cluster_text, options.cluster_id, restore_point, question=options)
    except InputError as error:
        print(error, file=sys.stderr)
        return 7
    except NotProvenError as error:
        print(f"NOT proven: {error}", file=sys.stderr)
        return 4
    print(json.dumps(facts, indent=2))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
