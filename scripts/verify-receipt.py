#!/usr/bin/env python3
"""Verifies a Quorate receipt. Written from docs/receipts.md alone; the step numbers refer to that page.

Usage: verify-receipt.py RECEIPT CLUSTER.toml

Prints the proven facts as JSON. Bytes appear as a string if they are UTF-8, and otherwise as {"hex": "..."}.
Exit status: 0 for a valid receipt, 4 for an invalid one, 2 for wrong usage or an unreadable file, 7 for a file
of another protocol version.
"""

import datetime
import functools
import hashlib
import json
import re
import sys
import tomllib
from types import SimpleNamespace as Record

MAX_FILE_BYTES = 64 << 20
VERSION = 2


class InvalidReceipt(Exception):
    """The receipt proves nothing."""


class OtherVersion(InvalidReceipt):
    """A file has another protocol version. It may be valid, but this script cannot tell."""

    def __init__(self, kind, version):
        super().__init__(f"this {kind} has protocol version {version}, but this script reads only version {VERSION}: "
                         "another release wrote it. Use the script of that release")


class InputError(Exception):
    """A file is unreadable or cluster.toml is malformed, so there is no verdict on the receipt."""


def require(condition, problem):
    if not condition:
        raise InvalidReceipt(problem)


def H(data):
    return hashlib.sha256(data).digest()


def encode(number, size):
    return number.to_bytes(size, "little")


def counted(data):
    return encode(len(data), 8) + data


# Ed25519 by ZIP 215. Points are in the extended coordinates (X, Y, Z, T) of RFC 8032, section 5.1.4.

P = 2**255 - 19
L = 2**252 + 27742317777372353535851937790883648493
D = -121665 * pow(121666, -1, P) % P


def add(p, q):
    a, b = (p[1] - p[0]) * (q[1] - q[0]) % P, (p[1] + p[0]) * (q[1] + q[0]) % P
    c, d = 2 * D * p[3] * q[3] % P, 2 * p[2] * q[2] % P
    e, f, g, h = b - a, d - c, d + c, b + a
    return e * f % P, g * h % P, f * g % P, e * h % P


def multiply(scalar, point):
    product = (0, 1, 1, 0)
    for bit in f"{scalar:b}":
        product = add(product, product)
        if bit == "1":
            product = add(product, point)
    return product


def decode_point(data):
    """Returns None if there is no such point. Unlike RFC 8032, ZIP 215 accepts y >= P, and x = 0 with a sign."""
    sign, y = divmod(int.from_bytes(data, "little"), 2**255)
    square = (y * y - 1) * pow(D * y * y + 1, -1, P) % P
    x = pow(square, (P + 3) // 8, P)
    if x * x % P != square:
        x = x * pow(2, (P - 1) // 4, P) % P
    if x * x % P != square:
        return None
    x = x if x % 2 == sign else -x % P
    return x, y % P, 1, x * y % P


BASE = decode_point(encode(4 * pow(5, -1, P) % P, 32))


@functools.cache
def is_signed(key, message, signature):
    """Checks the cofactored equation [8][s]B = [8](R + [k]A)."""
    a, r, s = decode_point(key), decode_point(signature[:32]), int.from_bytes(signature[32:], "little")
    if a is None or r is None or s >= L:
        return False
    k = int.from_bytes(hashlib.sha512(signature[:32] + key + message).digest(), "little") % L
    (x1, y1, z1, _), (x2, y2, z2, _) = multiply(8 * s, BASE), multiply(8, add(r, multiply(k, a)))
    return (x1 * z2 - x2 * z1) % P == 0 and (y1 * z2 - y2 * z1) % P == 0


# The notation and the format. Python evaluates arguments from left to right, so fields are read as they are written.


class Reader:
    def __init__(self, data):
        self.data, self.offset = data, 0

    def take(self, size):
        require(size <= len(self.data) - self.offset, f"the data ends inside the field at byte {self.offset}")
        self.offset += size
        return self.data[self.offset - size : self.offset]

    def uint(self, bits):
        return int.from_bytes(self.take(bits // 8), "little")

    def tag(self, *allowed, bits=32):
        tag = self.uint(bits)
        require(tag in allowed, f"unexpected tag {tag} at byte {self.offset - bits // 8}")
        return tag

    def bytes(self):
        return self.take(self.uint(64))

    def list(self, read):
        # Every element consumes input, so a forged count fails at the end of the data.
        return [read(self) for _ in range(self.uint(64))]

    def opt(self, read):
        return read(self) if self.tag(0, 1, bits=8) else None

    def with_encoding(self, read):
        start, record = self.offset, read(self)
        record.encoding = self.data[start : self.offset]
        return record

    def to_end(self, read):
        value = read(self)
        require(self.offset == len(self.data), f"trailing data at byte {self.offset}")
        return value


def read_header(r):
    """Checks the version first, so that a genuine receipt of another version is not called invalid."""
    if r.data.startswith(b"quorate receipt5"):
        raise OtherVersion("receipt", 1)
    header = re.match(rb"quorate receipt ([1-9][0-9]{0,4})\n", r.data)
    require(header, f"the file does not start with 'quorate receipt {VERSION}'")
    if int(header[1]) != VERSION:
        raise OtherVersion("receipt", int(header[1]))
    r.take(header.end())


def read_file(r):
    read_header(r)
    return Record(cluster=r.take(32), request=read_request(r), signature=r.take(64), result=r.bytes(),
                  proofs=r.list(read_proof), claim=r.with_encoding(read_claim), votes=r.list(read_vote))


def read_request(r):
    return Record(client=r.uint(32), key=r.take(32), session=r.take(24), first=r.uint(64), acknowledged=r.uint(64),
                  operations=r.list(Reader.bytes))


def read_claim(r):
    return Record(client=r.uint(32), client_name=r.take(32), party=r.take(32), number=r.uint(64), seq=r.uint(64),
                  time=r.uint(64), operation=r.take(32), result=r.take(32))


def read_vote(r):
    return Record(replica=r.uint(16), signature=r.take(64))


def read_proof(r):
    return Record(seq=r.uint(64), root=r.take(32), votes=r.list(read_vote), nodes=r.list(read_node))


def read_node(r):
    match r.tag(0, 1, 2, 3):
        case 0: return Record(tag=0, digest=r.take(32))
        case 1: return Record(tag=1, key=r.bytes(), stamp=r.uint(64), value_digest=r.take(32))
        case 2: return Record(tag=2, key=r.bytes(), stamp=r.uint(64), value=r.bytes())
        case 3: return Record(tag=3, stamp=r.uint(64), prefix=r.bytes(), slots=r.uint(32))


def read_epoch(r):
    return Record(number=r.uint(64), previous=r.take(32), start=r.uint(64), members=r.list(read_member))


def read_member(r):
    return Record(replica=r.uint(16), name=r.bytes(), tls_key=r.take(32), key=r.take(32), address=r.bytes())


def parse_cluster(toml):
    """Returns the members of epoch 0, and the proofs that end epochs 0, 1, and so on. The file is trusted."""
    parameters = toml.get("parameters", {})
    # Only version 1 may omit the setting.
    version = parameters.get("protocol_version", 1) if isinstance(parameters, dict) else None
    if "replica" in toml and str(version) != str(VERSION):
        raise OtherVersion("cluster file", version)
    try:
        members = [Record(replica=t["id"], name=t["name"].encode(), key=bytes.fromhex(t["key"]))
                   for t in toml["replica"]]
        require(all(type(m.replica) is int and len(m.key) == 32 for m in members), "bad replica id or key")
        require(0 < len(members) == len({m.replica for m in members}), "no replicas, or a duplicate id")
        return members, [Reader(bytes.fromhex(t["proof"])).to_end(read_proof) for t in toml.get("epoch", [])]
    except (AttributeError, InvalidReceipt, KeyError, TypeError, ValueError) as error:
        raise InputError(f"malformed [[replica]] or [[epoch]] tables in cluster.toml: {error!r}") from None


# "Quorums" and "Verify".


def certify(epoch, votes, tag, body):
    """Returns the members who signed."""
    n, members = len(epoch.members), {member.replica: member for member in epoch.members}
    quorum = (n + (n - 1) // 3) // 2 + 1
    where = f"'{tag.decode()}' in epoch {epoch.number}"
    require(0 < n == len(members), f"epoch {epoch.number} has no members, or a duplicate member")
    require(len(votes) == quorum, f"{len(votes)} votes for {where}, but the quorum is {quorum}")
    require(all(a.replica < b.replica for a, b in zip(votes, votes[1:])), f"the votes for {where} do not ascend")
    for vote in votes:
        require(vote.replica in members, f"replica {vote.replica} voted for {where}, but is not a member")
        require(is_signed(members[vote.replica].key, tag + epoch.id + body + encode(vote.replica, 2), vote.signature),
                f"bad signature of replica {vote.replica} for {where}")
    return [members[vote.replica] for vote in votes]


def digest_tree(nodes):
    """Walks the preorder backwards, without recursion: a branch finds its subtrees on the stack, the first on top."""
    stack = []
    for node in reversed(nodes):
        if node.tag == 0:
            stack.append(node.digest)
        elif node.tag in (1, 2):
            value_digest = node.value_digest if node.tag == 1 else H(b"quorate tree value" + node.value)
            stack.append(H(b"quorate tree leaf" + encode(node.stamp, 8) + counted(node.key) + value_digest))
        else:
            require(node.slots.bit_count() <= len(stack), "a branch in an epoch proof lacks subtrees")
            subtrees = b"".join(stack.pop() for _ in range(node.slots.bit_count()))
            fields = encode(node.stamp, 8) + counted(node.prefix) + encode(node.slots, 4)
            stack.append(H(b"quorate tree branch" + fields + subtrees))
    require(len(stack) == 1, "the nodes of an epoch proof are not one tree")
    return stack[0]


def follow_proof(epoch, proof):
    """Step 2. Returns the next epoch."""
    where = f"the proof that ends epoch {epoch.number}"
    certify(epoch, proof.votes, b"quorate1 checkpt", encode(proof.seq, 8) + proof.root)
    require(digest_tree(proof.nodes) == proof.root, f"the nodes of {where} do not match its root")
    leaves = [node for node in proof.nodes if node.tag == 2]
    require([leaf.key for leaf in leaves] == [b"\0configuration"], f"{where} must reveal exactly the configuration")
    successor = read_epoch(Reader(leaves[0].value))
    require((successor.number, successor.previous, successor.start) == (epoch.number + 1, epoch.id, proof.seq),
            f"{where} does not contain the next epoch")
    successor.id = H(b"quorate1 epoch__" + leaves[0].value)
    return successor


def abridge(operation):
    return encode(len(operation), 8) + (H(operation) if len(operation) > 256 else operation)


def verify(receipt_bytes, cluster_toml_dict):
    """Returns the proven facts. Raises InvalidReceipt, or InputError if cluster.toml is malformed."""
    members, ends = parse_cluster(cluster_toml_dict)
    file = Reader(bytes(receipt_bytes)).to_end(read_file)
    request, claim, warnings = file.request, file.claim, []

    # Steps 1 and 2.
    epoch = Record(number=0, id=file.cluster, members=members)
    for proof in file.proofs:
        epoch = follow_proof(epoch, proof)

    # Step 3.
    for number, (proof, end) in enumerate(zip(file.proofs, ends)):
        require((proof.seq, proof.root) == (end.seq, end.root), f"cluster.toml has another end of epoch {number}")
    if epoch.number < len(ends):
        ended = f"epoch {epoch.number} ended at seq {ends[epoch.number].seq}"
        require(claim.seq <= ends[epoch.number].seq, f"the claim has seq {claim.seq}, but {ended}")
        warnings.append(f"{ended}; replicas that kept its keys could have signed this receipt later")

    # Step 4.
    signers = certify(epoch, file.votes, b"quorate1 receipt", claim.encoding)

    # Step 5.
    abridged = [abridge(operation) for operation in request.operations]
    signed = (encode(request.client, 4) + request.key + request.session + encode(request.first, 8)
              + encode(request.acknowledged, 8) + encode(len(abridged), 8) + b"".join(abridged))
    require(is_signed(request.key, b"quorate1 request" + file.cluster + signed, file.signature),
            "bad signature of the client on the request")

    # Step 6.
    index = claim.number - request.first
    require(request.client == claim.client, "the request and the claim have different clients")
    require(0 <= index < len(abridged), f"the request does not contain operation {claim.number}")
    require(claim.operation == H(request.session + request.key + abridged[index]), "the claim is for another operation")
    require(claim.result == H(file.result), "the claim is for another result")

    return {"valid": True, "cluster": file.cluster.hex(), "client": claim.client,
            "client_name": show(claim.client_name.rstrip(b"\0")), "party": show(claim.party.rstrip(b"\0")) or None,
            "seq": claim.seq, "time": show_time(claim.time), "epoch": epoch.number,
            "signed_by": [show(member.name) for member in signers], "warnings": warnings,
            **describe(request.operations[index], file.result, warnings)}


# "Read the operation". Nothing below affects whether a receipt is valid.

CHANGE_ACTIONS = ["propose", "approve", "withdraw", "show"]
STATUSES = ["open", "executed", "withdrawn", "rejected", "stale", "superseded"]


def show(data):
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"hex": data.hex()}


def show_time(microseconds):
    # datetime ends in the year 9999, but the calendar repeats every 400 years, which are 146097 days.
    cycles, rest = divmod(microseconds, 146097 * 86400 * 10**6)
    time = datetime.datetime(1970, 1, 1) + datetime.timedelta(microseconds=rest)
    year = time.year + 400 * cycles
    return f"{'+' if year > 9999 else ''}{year}-{time:%m-%dT%H:%M:%S.%f}Z"


def read_put(r):
    key, value, lease, _ = r.bytes(), r.opt(Reader.bytes), r.opt(lambda r: r.uint(64)), r.tag(0, 1, bits=8)
    return {"key": show(key), **({"keeps_value": True} if value is None else {"value": show(value)}), "lease": lease}


def read_edit(r):
    key, value, replaces = r.bytes(), r.opt(Reader.bytes), r.opt(lambda r: r.uint(64))
    return {"key": show(key), **({"deletes": True} if value is None else {"value": show(value)}), "replaces": replaces}


def read_change_request(r):
    head = Record(number=r.uint(64), prefix=r.bytes(), tag=r.tag(2), needed=r.uint(16), parties=r.list(Reader.bytes),
                  since=r.uint(64), proposer=r.bytes(), time=r.uint(64), first_key=r.bytes(), key_count=r.uint(32))
    status = STATUSES[r.tag(*range(len(STATUSES)))]
    revision = r.uint(64) if status == "executed" else None
    consents = r.list(lambda r: Record(party=r.bytes(), client=r.uint(32), seq=r.uint(64)))
    withdrawn, edits = r.list(Reader.bytes), r.list(read_edit)
    return {"status": status, "consents": [show(consent.party) for consent in consents], "edits": edits,
            "change_request": head.number, "prefix": show(head.prefix), "needed": head.needed,
            "parties": [show(party) for party in head.parties], "withdrawn": [show(party) for party in withdrawn],
            "key_count": head.key_count, "executed_revision": revision}


def describe(operation_bytes, result_bytes, warnings):
    """Interprets only the operations that the page lists. Others are never "done": a transaction may have taken either branch."""
    is_refused = not operation_bytes.startswith(b"quorate1 ") and result_bytes.startswith(encode(1, 4))
    raw = {"outcome": "refused" if is_refused else "not interpreted", "operation_hex": operation_bytes.hex(),
           "result_hex": result_bytes.hex()}
    operation, result = Reader(operation_bytes), Reader(result_bytes)
    match (operation.uint(32), operation.uint(32)) if len(operation_bytes) >= 8 else None:
        case (0, 1): name = "put"
        case (9, action) if action < len(CHANGE_ACTIONS): name = CHANGE_ACTIONS[action]
        case _: return raw
    try:
        if result.tag(0, 1) == 1:
            return {"operation": name, **raw}
        revision = result.uint(64)
        result.tag(1 if name == "put" else 10)
        facts = operation.to_end(read_put) if name == "put" else result.to_end(read_change_request)
        return {"operation": name, "outcome": "done", **facts, "store_revision": revision}
    except InvalidReceipt as error:
        warnings.append(f"cannot decode the operation or its result: {error}")
        return raw


def load(path, parse):
    try:
        with open(path, "rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
        if len(data) > MAX_FILE_BYTES:
            raise ValueError(f"it is larger than {MAX_FILE_BYTES} bytes")
        return parse(data)
    except (MemoryError, OSError, RecursionError, ValueError) as error:
        raise InputError(f"cannot read {path!r}: {error}") from None


def main(arguments):
    try:
        if len(arguments) != 2:
            raise InputError("usage: verify-receipt.py RECEIPT CLUSTER.toml")
        facts = verify(load(arguments[0], bytes), load(arguments[1], lambda data: tomllib.loads(data.decode())))
    except InputError as error:
        print(error, file=sys.stderr)
        return 2
    except OtherVersion as error:
        print(error, file=sys.stderr)
        return 7
    except InvalidReceipt as error:
        print(f"invalid receipt: {error}", file=sys.stderr)
        return 4
    print(json.dumps(facts, indent=2))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
