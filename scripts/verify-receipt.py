#!/usr/bin/env python3
"""Verifies a Quorate receipt, and prints the facts that it proves as JSON.

Only the cluster id is trusted, so get it from the parties. The receipt and the cluster file may
come from anyone. State the key and the value that you expect: a refused put has a receipt, too.
If the change needs the approval of several parties, name them with --expect-consent.
For what a key held, add --expect-read, and check the time of the read in the verdict.
A key's history proves its state at the time in the verdict. For an earlier change, add --expect-revision.
For the call of a program, state its prefix with --expect-call, and its code, party, input or output.

If the cluster was restored, pass the new cluster's file as --restored, to refuse what the restore
has undone. That file is trusted, too: never take it from the receipt's sender.

Bytes appear as a string if they are UTF-8, and otherwise as {"hex": "..."}.

Exit status:
  0  the receipt is genuine, and proves what you expect
  2  wrong usage
  4  the receipt is not genuine, proves something else, or was undone by a restore
  7  a file is unreadable or of another protocol version, the receipt is for an operation that a
     later version has added, or a cluster file is unusable
"""

# This script shares no code with Quorate. It follows docs/reference/receipt-format.md, and has the same parts:
#
#   1. Signatures   Ed25519
#   2. Format       turns bytes into records, and believes none of them
#   3. Verify       from the cluster id to "this operation had this result"
#   4. Interpret    from the operation and its result to "these keys were changed or read"
#   5. Expect       compares that with what the user wanted to know
#   6. Command line

import argparse
import datetime
import functools
import hashlib
import itertools
import json
import os
import re
import sys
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
    if r.data.startswith(b"quorate receipt5"):
        require_version("receipt", 1)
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
    """Returns the founding members and the epoch proofs, which steps 1 and 3 authenticate."""
    try:
        tables = tomllib.loads(text)
        # Only version 1 may omit the setting.
        require_version("cluster file", tables["parameters"].get("protocol_version", 1))
        founders = [
            Record(replica=number, name=table["name"].encode(), key=bytes.fromhex(table["key"]))
            for number, table in enumerate(tables["replica"])
        ]
        # With other lengths, different keys could have the same concatenation, and so the same id.
        require(all(len(founder.key) == 32 for founder in founders), "a key must have 32 bytes")
        proofs = [
            Reader(bytes.fromhex(table["proof"])).to_end(read_proof)
            for table in tables.get("epoch", [])
        ]
    except (AttributeError, KeyError, NotProvenError, RecursionError, TypeError, ValueError) as error:
        raise InputError(f"the cluster file is malformed: {error!r}") from None
    return Record(founders=founders, proofs=proofs)


def parse_restore_point(text, cluster_id):
    """Returns the last seq of this cluster that its successor has kept. Nothing authenticates it."""
    try:
        tables = tomllib.loads(text)
        require_version("cluster file", tables["parameters"].get("protocol_version", 1))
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

    first_epoch = derive_first_epoch(file, cluster_file.founders, cluster_id)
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

    # An operation keeps its meaning in all later versions. But of a new one, we cannot even tell
    # whether it was refused.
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
    )


def derive_first_epoch(file, founders, cluster_id):
    """Step 1. The only place where keys become trusted without a signature."""
    require(file.cluster == cluster_id, "the receipt names another cluster")
    keys = listed([founder.key for founder in founders])
    names = listed([counted(founder.name) for founder in founders])
    require(
        H(b"quorate1 genesis" + keys + names + file.details) == cluster_id,
        "the replicas in the cluster file do not lead to the cluster id: a file is forged",
    )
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
# How a call begins, and its result if the program itself has refused it.
CALL = encode(11, 4)
REFUSED_BY_PROGRAM = encode(1, 4) + encode(20, 4) + encode(2, 4)
# How an operation begins that a version has added, and one that reads the history of a key.
MARK = b"quorate1 version"
HISTORY = MARK + encode(4, 2) + encode(13, 4)

CAUSES = ["unknown", "alone", "consent", "program", "amendment", "expiry", "revocation"]
STATUSES = ["open", "executed", "withdrawn", "rejected", "stale", "superseded"]


def is_known(operation):
    """Whether this script knows how the result of an operation shows its outcome."""
    of_other_services = [b"\0", b"\1"]
    of_store = [encode(tag, 4) for tag in range(13)]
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
    """Returns the outcome, the puts and deletes that were executed, and the read, history, change request or call."""
    outcome = find_outcome(operation, result)
    effects = Record(outcome=outcome, changes=[], read=None, history=None, request=None, call=None, has_failed_condition=False)
    is_refused_call = operation.startswith(CALL) and result.startswith(REFUSED_BY_PROGRAM)
    if effects.outcome in (REFUSED, UNKNOWN) and not is_refused_call:
        return effects
    try:
        if operation.startswith(HISTORY):
            effects.history = interpret_history(operation, result)
        match Reader(operation).uint(32):
            case 0:
                action = Reader(operation[4:]).to_end(read_action)
                effects.changes = [action] if action.kind in ("put", "delete") else []
                if is_plain_get(action):
                    items = Reader(result).to_end(read_get_result)
                    values = (item.value for item in items if item.key == action.keys.start)
                    effects.read = Record(key=action.keys.start, value=next(values, None))
            case 1:
                blocks = Reader(operation[4:]).to_end(lambda r: r.list(read_block))
                matches = Reader(result).to_end(read_transaction_result)
                effects.has_failed_condition = not all(matches)
                effects.changes = follow_branches(blocks, matches)
            case 9:
                effects.request = Reader(result).to_end(read_consent_result)
                # Until then, the edits are only a proposal.
                if effects.request.status == "executed":
                    effects.changes = effects.request.edits
            case 11:
                call = Reader(operation[4:]).to_end(read_call)
                call.code, call.output = Reader(result).to_end(read_call_refusal if is_refused_call else read_call_result)
                effects.call = call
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
    has_gap = len(history.changes) < len(history.lines)
    history.is_complete = history.is_latest_page and history.next is None and not has_gap and not history.is_cluster_restored
    return history


def is_plain_get(action):
    """Any other get could return an old value, or leave out a key or its value."""
    return (
        action.kind == "get"
        and action.keys.end == action.keys.start + b"\0"
        and action.revision == 0
        and action.limit == 0
        and action.has_values
        and action.filter is None
    )


def follow_branches(blocks, matches):
    """`matches` tells whether the conditions held, for each block that the store entered."""
    changes = []
    remaining = [Record(kind="nested", block=0)]
    while remaining:
        action = remaining.pop()
        if action.kind == "nested":
            require(action.block < len(blocks) and matches, "the result does not fit")
            block = blocks[action.block]
            branch = block.then if matches.pop(0) else block.otherwise
            remaining.extend(reversed(branch))
        elif action.kind != "get":
            changes.append(action)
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


def read_get_result(r):
    skip_result_head(r, outcome_tag=0)
    items = r.list(read_item)
    r.u64()  # count
    require(r.opt(Reader.bytes) is None, "the result is truncated")
    return items


def read_transaction_result(r):
    skip_result_head(r, outcome_tag=3)
    return r.list(read_has_matched)


def read_has_matched(r):
    has_matched = r.flag()
    r.list(skip_action_outcome)
    return has_matched


def skip_action_outcome(r):
    match r.tag(0, 1, 2, 4):
        case 0:
            r.list(read_item)
            r.u64()
            r.opt(Reader.bytes)
        case 1:
            r.opt(read_item)
        case 2:
            r.u64()
            r.list(read_item)
        case 4:
            r.uint(32)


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
    request.consents = r.list(lambda r: Record(party=r.bytes(), client=r.uint(32), seq=r.u64()))
    request.withdrawn = r.list(Reader.bytes)
    request.edits = r.list(read_edit)
    return request


def read_call(r):
    return Record(prefix=r.bytes(), input=r.bytes(), expected_code=r.opt(lambda r: r.take(32)))


def read_call_result(r):
    skip_result_head(r, outcome_tag=13)
    code = r.take(32)
    output = r.bytes()
    r.u64()  # the agreed time, which the claim has, too
    return code, output


def read_call_refusal(r):
    r.take(len(REFUSED_BY_PROGRAM))
    return r.take(32), r.bytes()


def read_edit(r):
    key = r.bytes()
    value = r.opt(Reader.bytes)
    r.opt(Reader.u64)  # the revision that it replaces
    if value is None:
        return Record(kind="delete", keys=Record(start=key, end=key + b"\0"))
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
    return change


def read_name(r):
    name = r.bytes()
    require(re.fullmatch(rb"[a-z][a-z0-9-]{0,31}", name), "a name is invalid")
    return name.decode()


# 5. Expect

RESTORED_CHANGE = " It is from before a RESTORE, so only this cluster's founders vouch for it."
RESTORED_CLUSTER = " The cluster began with a RESTORE, so only its founders vouch for earlier changes, and some may be lost."


def require_expected(effects, client, expected):
    """`expected` has `is_refusal`, `is_read`, `key`, `revision`, `value`, `consent` and `call`.

    A key without a value is absent.
    """
    require(effects.outcome != UNKNOWN, "the result does not show whether the operation was done")
    if expected.is_refusal:
        require(effects.outcome == REFUSED, "the operation was not refused")
        if expected.call is not None:
            require(effects.call, "the receipt shows no call that a program has refused by its own rules")
            require_call(effects.call, expected.call)
        return
    require(effects.outcome != REFUSED, "the operation was REFUSED; see --expect-refusal")
    if expected.call is not None:
        require_call(effects.call, expected.call)
    if expected.key is None:
        return
    if effects.history:
        require_in_history(effects.history, expected)
        return
    require(expected.revision is None, "a revision was expected, but the receipt is not for the history of a key")
    if expected.is_read:
        require(effects.read, "the receipt is not for a plain get of the latest value of one key")
        require(effects.read.key == expected.key, "the receipt is for a read of another key")
        require(effects.read.value == expected.value, "the read shows that the key was not as expected")
        return

    require(not effects.read, "the receipt is for a read, which shows no change; see --expect-read")
    require(not effects.call, "the receipt is for a call of a program, and shows no keys; see --expect-call")
    if effects.request:
        status = effects.request.status
        require(status == "executed", f"the change request was NOT executed: it is {status}")
    changes = [change for change in effects.changes if covers(change, expected.key)]
    require(changes, "the receipt shows no change of the expected key")
    for change in changes:
        if expected.value is None:
            require(change.kind == "delete", "the key was written, and not deleted")
        else:
            require(change.kind == "put", "the key was deleted")
            require(change.value == expected.value, "the receipt does not show the expected value")

    for party in expected.consent or []:
        require(effects.request, f'the client "{client}" made the change ALONE, without a change request')
        has_consented = party in find_consenting_parties(effects.request)
        require(has_consented, f'the change was made WITHOUT the consent of "{party}"')


def require_in_history(history, expected):
    """The sender chose the page, and may show a change that was undone. So the default is the present state."""
    require(history.key == expected.key, "the receipt is for a read of another key")
    missing = f"this page of the history shows no change at revision {expected.revision}"
    different = "the key was changed, but the receipt does not show the expected change"
    if expected.revision is None:
        missing = "this page of the history does not show which change was the key's last; see --expect-revision"
        different = "the history shows that the key's present state is NOT the expected one; see --expect-revision"
        require((expected.value is None) == (history.present is None), different)
        if expected.value is None and not expected.consent:
            return

    change = find_change(history, expected.revision)
    require(change, missing)
    if expected.value is None:
        require(change.value is None, different)
    else:
        require(change.value and change.value.digest == H(expected.value), different)
    unknown = (
        "the consent to the change is UNKNOWN: it is from before the switch to protocol version 4, "
        "or it had fewer than two consents and is compacted; "
        "ask for the receipt of its last approval, or let the parties consent to it again"
    )
    for party in expected.consent or []:
        require(change.cause != "unknown", unknown)
        require(party in change.parties, f'the change shows NO consent of "{party}". {tell_who_agreed(change)}')


def find_change(history, revision):
    """The change at a revision, or else the one that has led to the key's present state."""
    if revision is None:
        revision = history.present
    if revision is not None:
        return next((change for change in history.changes if change.revision == revision), None)
    # After a deletion, a gap or a later page may hide that the key came back for a while.
    if history.is_latest_page and history.lines and not history.lines[0].is_gap:
        return history.lines[0]
    return None


def require_call(call, expected):
    """A field of `expected` that is None may have any value."""
    require(call and call.party, "the receipt shows no call that a program has accepted")
    for field, value in vars(expected).items():
        is_expected = value is None or value == getattr(call, field)
        require(is_expected, f"the receipt is for a call with another {field} than the expected one")


def find_consenting_parties(request):
    return [consent.party.decode(errors="replace") for consent in request.consents]


def find_verdict(effects, client, time, expected):
    """The first line of the binary's output, for a receipt that meets the expectation."""
    if expected.call is not None and expected.is_refusal:
        return "The receipt is valid, and proves that the program REFUSED the expected call."
    if expected.call is not None:
        return "The receipt is valid, and proves the expected call."
    if effects.history and expected.key is None:
        return find_verdict_on_page(effects.history, time)
    if effects.history:
        return find_verdict_on_recorded_change(effects.history, time, expected.revision)
    if expected.is_read:
        return f"The receipt is valid, and proves the expected read AS OF {show_time_in_verdict(time)}."
    if expected.key is not None:
        proves = "The receipt is valid, and proves the expected change."
        if not effects.request:
            return f'{proves} The client "{client}" made it ALONE.'
        parties = ", ".join(f'"{party}"' for party in find_consenting_parties(effects.request))
        return f"{proves} It has the consent of {parties}."
    if effects.outcome == REFUSED:
        return "The receipt proves that the operation was REFUSED."
    if effects.outcome == DONE_WITHOUT_RESULT:
        return "The receipt is valid, but the result was too large to be kept."
    if effects.request and effects.request.status != "executed":
        return "The receipt is valid, but its change request was NOT executed."
    if effects.has_failed_condition:
        return "The receipt is valid, but a condition of its transaction FAILED."
    return "The receipt is valid."


def find_verdict_on_page(history, time):
    extent = "and shows the key's whole" if history.is_complete else "but shows only a PART of the key's"
    verdict = f"The receipt is valid, {extent} history AS OF {show_time_in_verdict(time)}."
    if history.is_cluster_restored:
        verdict += RESTORED_CLUSTER
    return verdict


def find_verdict_on_recorded_change(history, time, revision):
    as_of = f"AS OF {show_time_in_verdict(time)}"
    subject = f"state {as_of}" if revision is None else f"change at revision {revision}"
    verdict = f"The receipt is valid, and proves the expected {subject}."
    if change := find_change(history, revision):
        verdict += f" {tell_who_agreed(change)}"
        if change.is_restored:
            verdict += RESTORED_CHANGE
    elif history.is_cluster_restored:
        verdict += RESTORED_CLUSTER

    if revision is None:
        return verdict
    if history.present is None:
        return f"{verdict} {as_of}, the key is ABSENT."
    if history.present == revision:
        return f"{verdict} {as_of}, the key still has that value."
    return f"{verdict} {as_of}, the key has a LATER value, of revision {history.present}."


def tell_who_agreed(change):
    author = change.author.name if change.author else ""
    parties = ", ".join(f'"{party}"' for party in change.parties)
    return {
        "unknown": "Its time and its consent are UNKNOWN.",
        "alone": f'The client "{author}" made it ALONE.',
        "consent": f"It has the consent of {parties}.",
        "program": f'A program made it for the client "{author}".',
        "amendment": "Administrators made it, as an amendment.",
        "expiry": "The key's lease has expired.",
        "revocation": f"""The client "{author}" revoked the key's lease.""",
    }[change.cause]


def covers(change, key):
    if change.kind == "put":
        return change.key == key
    return change.keys.start <= key and (change.keys.end is None or key < change.keys.end)


# 6. Command line

MAX_FILE_BYTES = 64 << 20


def judge(receipt, cluster_text, cluster_id, restore_point, expected):
    """Returns the facts to print. Raises NotProvenError or InputError."""
    proven = verify(receipt, parse_cluster_file(cluster_text), cluster_id, restore_point)
    effects = interpret(proven.operation, proven.result)
    client = unpad_name(proven.claim.client_name)
    if effects.call:
        effects.call.party = unpad_name(proven.claim.party)
    require_expected(effects, client, expected)
    verdict = find_verdict(effects, client, proven.claim.time, expected)
    if proven.epoch_end is not None:
        verdict += " Its epoch has ENDED, so replicas that kept their keys could have forged it."
    sender = {"client": proven.claim.client, "client_name": client, "party": unpad_name(proven.claim.party)}
    if effects.history:
        # A script that checks who wrote a value must not find the history's reader in that place.
        sender = {"read_by": sender}
    return {
        "verdict": verdict,
        "cluster": cluster_id.hex(),
        **sender,
        "seq": proven.claim.seq,
        "time": show_time(proven.claim.time),
        "epoch": proven.epoch,
        "epoch_ended_at_seq": proven.epoch_end,
        "signed_by": [show(signer.name) for signer in proven.signers],
        "change_request": effects.request and show_request(effects.request),
        "call": effects.call and show_call(effects.call, effects.outcome),
        "read": effects.read and {"key": show(effects.read.key), "value": show(effects.read.value)},
        "history": effects.history and show_history(effects.history),
        "changes": [show_change(change) for change in effects.changes],
        "warnings": list(find_warnings(proven, expected)),
        "operation_hex": proven.operation.hex(),
        "result_hex": proven.result.hex(),
    }


def find_warnings(proven, expected):
    if expected.key is None and expected.call is None and not expected.is_refusal:
        yield "no key was expected: only what is listed in 'changes' or 'history' is proven to be written"
    if proven.epoch_end is None:
        danger = "a quorum that kept its keys could have signed this receipt later"
        yield f"if epoch {proven.epoch} has ended and the cluster file omits that, {danger}"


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


def show_time_in_verdict(microseconds):
    text = show_time(microseconds)
    return f"@{microseconds}" if text.startswith("+") else text.replace(".000000", "")


def show_change(change):
    if change.kind == "put":
        # None stands for a value or a lease that the put has kept.
        return {"put": show(change.key), "value": show(change.value), "lease": change.lease}
    if change.keys.end == change.keys.start + b"\0":
        return {"delete": show(change.keys.start)}
    return {"delete_from": show(change.keys.start), "until_excluding": show(change.keys.end)}


def show_history(history):
    return {
        "key": show(history.key),
        "present_revision": history.present,
        "is_complete": history.is_complete,
        "is_cluster_restored": history.is_cluster_restored,
        "lines": [show_history_line(line) for line in history.lines],
        "omitted_through_revision": history.next,
    }


def show_history_line(line):
    if line.is_gap:
        return {"type": "gap", "first_revision": line.first, "last_revision": line.last}
    return {
        "type": "put" if line.value else "delete",
        "revision": line.revision,
        "time": None if line.time is None else show_time(line.time),
        "client_name": line.author and line.author.name,
        "party": line.author and line.author.party,
        "cause": line.cause,
        "consent": line.parties or None,
        "value": line.value and show(line.value.bytes),
        "sha256": line.value and line.value.digest.hex(),
        "is_restored": line.is_restored,
    }


def show_call(call, outcome):
    return {
        "prefix": show(call.prefix),
        "code": call.code.hex(),
        "input": show(call.input),
        "refusal" if outcome == REFUSED else "output": show(call.output),
    }


def show_request(request):
    return {
        "number": request.number,
        "status": request.status,
        "executed_at_revision": request.revision,
        "prefix": show(request.prefix),
        "needed": request.needed,
        "parties": [show(party) for party in request.parties],
        "consents": [show(consent.party) for consent in request.consents],
        "withdrawn": [show(party) for party in request.withdrawn],
        "proposed_edits": [show_change(edit) for edit in request.edits],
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


def parse_revision(text):
    if not re.fullmatch(r"\+?[0-9]{1,20}", text) or int(text) >= 2**64:
        raise argparse.ArgumentTypeError("expected the number of a revision")
    return int(text)


def parse_party(text):
    if not re.fullmatch(r"[a-z][a-z0-9-]{0,31}", text):
        raise argparse.ArgumentTypeError("the name of a party has lowercase letters, digits and '-'")
    return text


def parse_parties(text):
    return [parse_party(party) for party in text.split(",")]


def require_unambiguous(parser, arguments):
    """argparse would drop the first of two expectations, and exit with 0 for a file named -h."""
    if arguments in (["-h"], ["--help"]):
        return
    seen = set()
    for argument in itertools.takewhile(lambda argument: argument != "--", arguments):
        if argument == "-" or not argument.startswith("-"):
            continue
        option, _, value = argument.partition("=")
        if not re.fullmatch(r"--(cluster|expect|restored)[a-z-]*", option):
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

    subject = parser.add_mutually_exclusive_group()
    subject.add_argument("--expect-key", dest="key", metavar="KEY", type=os.fsencode)
    subject.add_argument("--expect-key-hex", dest="key", metavar="HEX", type=parse_hex)
    parser.add_argument("--expect-refusal", dest="is_refusal", action="store_true")
    subject.add_argument("--expect-call", dest="prefix", metavar="PREFIX", type=os.fsencode)

    change = parser.add_mutually_exclusive_group()
    change.add_argument("--expect-value", dest="value", metavar="VALUE", type=os.fsencode)
    change.add_argument("--expect-value-file", dest="value", metavar="FILE", type=load)
    change.add_argument("--expect-absent", dest="is_absent", action="store_true")

    kind = parser.add_mutually_exclusive_group()
    kind.add_argument("--expect-read", dest="is_read", action="store_true")
    kind.add_argument("--expect-consent", dest="consent", metavar="PARTIES", type=parse_parties)
    parser.add_argument("--expect-revision", dest="revision", metavar="REVISION", type=parse_revision)

    parser.add_argument("--expect-code", dest="code", metavar="SHA256", type=parse_digest)
    parser.add_argument("--expect-party", dest="party", metavar="PARTY", type=parse_party)
    parser.add_argument("--expect-input", dest="input", metavar="INPUT", type=os.fsencode)
    parser.add_argument("--expect-output", dest="output", metavar="OUTPUT", type=os.fsencode)

    require_unambiguous(parser, arguments)
    options, unexpected = parser.parse_known_args(arguments)
    if unexpected:
        parser.error(f"unexpected argument {unexpected[0]!a}")
    has_key = options.key is not None
    has_change = options.value is not None or options.is_absent
    if has_key != has_change or (has_key and options.is_refusal) or ((options.consent or options.is_read) and not has_key):
        parser.error("expect a key with a value, a key that is absent, or only a refusal")
    if options.revision is not None and (options.is_read or not has_key):
        parser.error("a revision names one change in a history: expect a key with it, and no read")
    call = {field: getattr(options, field) for field in ["prefix", "code", "party", "input", "output"]}
    if options.prefix is None and any(value is not None for value in call.values()):
        parser.error("name the prefix of the expected call with --expect-call")
    options.call = None if options.prefix is None else Record(**call)
    return options


def main(arguments):
    try:
        options = parse_arguments(arguments)
        receipt = load(options.receipt)
        cluster_text = load(options.cluster).decode(errors="replace")
        restore_point = None
        if options.restored is not None:
            restored_text = load(options.restored).decode(errors="replace")
            restore_point = parse_restore_point(restored_text, options.cluster_id)
        facts = judge(receipt, cluster_text, options.cluster_id, restore_point, expected=options)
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
