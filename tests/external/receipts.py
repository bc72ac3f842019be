#!/usr/bin/env python3
"""Checks that the binary and scripts/verify-receipt.py give the same, correct verdicts.

Usage: tests/external/receipts.py [BINARY]      target/debug/quorate by default

A cluster on loopback signs a receipt of each kind of operation. Both verifiers judge these under
true and false claims, then forgeries of them, and then randomly damaged fixtures. questions.py
asks every question of every kind of receipt.
"""

import base64
import contextlib
import hashlib
import importlib.util
import io
import json
import os
import random
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
import urllib.error
import urllib.request
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[2] / "src/python/quorate_client"))

import dev as quorate_dev  # noqa: E402
from tutorial import reserve_port  # noqa: E402

ROOT = Path(__file__).resolve().parents[2]
BINARY = Path(sys.argv[1] if len(sys.argv) > 1 else ROOT / "target/debug/quorate").resolve()
FACTS = ["verdict", "not_proven", "client", "client_name", "party", "seq", "cluster", "is_cluster_restored"]
ANY = "--question operation"
REFUSAL = "--question refusal"
ANY_AGE = "--max-age 36500d"
FLIPS = 150
VOTE_BYTES = 66
# Only a broken cluster takes this long.
DEADLINE_SECONDS = 300

VALID = 0
USAGE = 2
NOT_PROVEN = 4
UNUSABLE = 7
# The receipt is genuine, so the error must not cast doubt on it.
NEEDS_OTHER_RELEASE = r"(?s)\A(?!.*(damaged|forged|NOT proven)).*another release"

spec = importlib.util.spec_from_file_location("script", ROOT / "scripts/verify-receipt.py")
script = importlib.util.module_from_spec(spec)
spec.loader.exec_module(script)
encode = script.encode
counted = script.counted
listed = script.listed


# Running the verifiers.


def run_binary(arguments):
    command = [BINARY, "receipt", "verify", *arguments, "-o", "json"]
    run = subprocess.run(command, capture_output=True, text=True, errors="replace")
    if run.returncode != VALID:
        return run.returncode, None, run.stderr
    report = json.loads(run.stdout)
    return VALID, {"verdict": report["verdict"], "not_proven": report["not_proven"], **report["proven"]}, run.stderr


def run_script(arguments):
    """Runs in this process, so that the script's cache of signatures speeds up the mutants."""
    output = io.StringIO()
    errors = io.StringIO()
    with contextlib.redirect_stdout(output), contextlib.redirect_stderr(errors):
        try:
            code = script.main(arguments)
        except SystemExit as exit:
            code = exit.code
    facts = json.loads(output.getvalue()) if code == VALID else None
    return code, facts, errors.getvalue()


def judge(case, expected_code, receipt, cluster_text, options, error=""):
    """Requires this exit code and pattern of an error of both verifiers, and the same facts. Returns those of the script.

    Unless the options have a question, it asks only whether the receipt is genuine.
    """
    Path("judged.receipt").write_bytes(receipt)
    Path("judged.toml").write_text(cluster_text)
    if "--question" not in options:
        options += f" {ANY}"
    arguments = ["judged.receipt", "--cluster", "judged.toml", *shlex.split(options)]
    binary_code, binary_facts, binary_errors = run_binary(arguments)
    script_code, script_facts, script_errors = run_script(arguments)
    if not binary_code == script_code == expected_code:
        sys.exit(
            f"{case}, with {options}: expected exit code {expected_code}\n"
            f"  binary: {binary_code} {binary_errors}\n  script: {script_code} {script_errors}"
        )
    if not re.search(error, binary_errors) or not re.search(error, script_errors):
        sys.exit(f"{case}: expected the error {error!r}\n  binary: {binary_errors}\n  script: {script_errors}")
    if expected_code == VALID and any(binary_facts.get(fact) != script_facts.get(fact) for fact in FACTS):
        sys.exit(f"{case}: the facts differ\n  binary: {binary_facts}\n  script: {script_facts}")
    return script_facts


# A cluster.


def quorate(line, check=True):
    run = subprocess.run([BINARY, *shlex.split(line)], capture_output=True, text=True)
    if check and run.returncode != 0:
        sys.exit(f"quorate {line}: {run.stderr}")
    return run.stdout


def wait_until(description, condition):
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"timeout: {description}")
        time.sleep(0.1)


def to_base64(text):
    return base64.b64encode(text.encode()).decode()


def signed_by(*parties):
    """The first party is the proposer, and owns a client that it adds."""
    return " ".join(f"--admin-key keys/admin-{party}.key" for party in parties)


APPROVED = signed_by("acme", "bolt", "cora")
OF_ACME = "shop/config/shop.toml"
OF_BOLT = "app/config/app.toml"


class Cluster:
    """A `quorate dev` in the current directory. Client 0 has all rights, but no party."""

    def __init__(self, resources):
        self.resources = resources
        options = "--dir . --set checkpoint_interval=8 --set window=16 --set result_bytes=1MiB"
        dev = resources.enter_context(quorate_dev.start(*options.split(), binary=BINARY))
        self.gateway = dev.gateway
        self.printed = dev.printed
        self.id = tomllib.loads(Path("config/client-0.toml").read_text())["cluster_id"]
        self.first_file = Path("config/cluster.toml").read_text()
        # A replica erases this key when its epoch ends. A faulty one does not.
        quorum = tomllib.loads(self.first_file)["replica"][:3]
        self.kept_keys = [Key.find(f"data/replica-{replica['id']}/voting-keys", replica["key"]) for replica in quorum]
        wait_until("the gateway serves", self.is_serving)

    def start(self, line):
        command = [BINARY, *shlex.split(line)]
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.resources.callback(process.wait)
        self.resources.callback(process.kill)

    def client_options(self, config="config/client-0.toml"):
        return f"--config {config} --timeout {DEADLINE_SECONDS}s"

    def run(self, line, config="config/client-0.toml"):
        return json.loads(quorate(f"{line} -o json {self.client_options(config)}"))

    def receipt(self, line, config="config/client-0.toml"):
        """The receipt of a command, which may be refused."""
        path = Path("new.receipt")
        path.unlink(missing_ok=True)

        def is_saved():
            quorate(f"{line} --receipt {path} {self.client_options(config)}", check=False)
            return path.exists()

        # Replicas that lag refuse the connection of a new client.
        wait_until(line, is_saved)
        return path.read_bytes()

    def post(self, method, request):
        url = f"http://{self.gateway}/quorate/v1/{method}"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            return json.load(opener.open(url, json.dumps(request).encode()))
        except urllib.error.HTTPError as refusal:
            return json.load(refusal)

    def is_serving(self):
        with contextlib.suppress(OSError):
            return "policies" in self.post("policies", {})

    def http_receipt(self, method, **request):
        response = self.post(f"kv/{method}", request)
        return base64.b64decode(response.get("receipt") or sys.exit(f"{method}: {response}"))

    def prepare_deal(self):
        self.run(f"client add shop --dir shop --allow rw:deal/ {APPROVED}")
        self.run("client add app --dir app --allow rw:deal/ " + signed_by("bolt", "acme", "cora"))
        self.run(f"policy set deal/ consent --parties bolt,acme --needed 2 --force {APPROVED}")

    def start_idle(self, command):
        """Starts a server that nobody uses. Returns its own copy of the cluster file."""
        for directory in ["config", "keys"]:
            shutil.copytree(directory, Path(command, directory))
        address = f"127.0.0.1:{reserve_port(self.resources)}"
        self.start(f"{command} --listen {address} --config {command}/config/client-0.toml")
        return Path(command, "config/cluster.toml")

    def end_epoch(self):
        self.run(f"config set batch_items=500 {APPROVED}")
        wait_until("epoch 1", lambda: self.run("member list")["epoch"] == 1)

    def current_file(self):
        def has_epoch():
            self.run("member list")
            return "[[epoch]]" in Path("config/cluster.toml").read_text()

        wait_until("the cluster file has an epoch proof", has_epoch)
        return Path("config/cluster.toml").read_text()


# Genuine receipts, under true and false claims.


def written(key, value):
    return f"--question change --key {key} --value {shlex.quote(value)}"


def deleted(key):
    return f"--question change --key {key} --absent"


def held(key, value):
    """The value None stands for a key that did not exist."""
    return f"--question state {ANY_AGE} --key {key} {'--absent' if value is None else '--value ' + shlex.quote(value)}"


def check(cluster, case, receipt, proves=(), does_not_prove=(), is_refusal=False):
    def expect(code, options):
        options = f"--cluster-id {cluster.id} {options}"
        return judge(case, code, receipt, cluster.first_file, options)

    expect(NOT_PROVEN, ANY if is_refusal else REFUSAL)
    for options in proves:
        expect(VALID, options)
    for options in does_not_prove:
        expect(NOT_PROVEN, options)
    return expect(VALID, REFUSAL if is_refusal else ANY)


def check_plain_operations(cluster):
    put = cluster.receipt("put a 1")
    wrong = [written("a", "2"), written("a", ""), written("b", "1"), deleted("a")]
    facts = check(cluster, "put", put, [written("a", "1")], wrong)
    assert facts["changes"] == [{"put": "a", "value": "1", "lease": 0}], facts

    for options in ["--question change --key a", "--question change --value 1", "--absent", f"{REFUSAL} --key a --absent"]:
        judge("half a question", USAGE, put, cluster.first_file, f"--cluster-id {cluster.id} {options}")
    alone = judge("put", VALID, put, cluster.first_file, f"--cluster-id {cluster.id} {written('a', '1')}")
    assert 'by no party (client "client-0") ALONE' in alone["verdict"], alone

    check(cluster, "empty value", cluster.receipt("put e ''"), [written("e", "")], [deleted("e")])
    check(cluster, "read", cluster.receipt("get a"), [], [written("a", "1"), deleted("a")])
    kept = cluster.http_receipt("put", key=to_base64("a"), ignore_value=True)
    check(cluster, "put that keeps the value", kept, [], [written("a", ""), written("a", "1"), deleted("a")])
    check(cluster, "delete", cluster.receipt("del e"), [deleted("e")], [deleted("ee"), written("e", "")])
    check(cluster, "delete of nothing", cluster.http_receipt("deleterange", key=to_base64("e")), [], [deleted("e")])
    for with_previous, proves in [(False, []), (True, [deleted("x/1")])]:
        cluster.run("put x/1 1")
        receipt = cluster.http_receipt("deleterange", key=to_base64("x/"), range_end=to_base64("x0"), prev_kv=with_previous)
        check(cluster, "range delete", receipt, proves, {deleted("x/"), deleted("x/1"), deleted("x/2")} - set(proves))

    Path("binary").write_bytes(b"\0\xff\n")
    Path("shorter").write_bytes(b"\0\xff")
    binary = cluster.http_receipt("put", key="AP8=", value="AP8K")
    key = "--question change --key-hex 00ff --value-file"
    check(cluster, "binary key and value", binary, [f"{key} binary"], [f"{key} shorter"])


def check_reads(cluster):
    old = cluster.run("put price 42")["revision"]
    put = cluster.receipt("put price 99")
    latest = held("price", "99")
    wrong = [held("price", "42"), held("price", ""), held("price", None)]

    def get(**options):
        return cluster.http_receipt("range", key=to_base64("price"), **options)

    for receipt in [cluster.receipt("get price"), get()]:
        others = [held("cost", "99"), held("cost", None), written("price", "99")]
        facts = check(cluster, "read", receipt, [latest], wrong + others)
        assert facts["read"] == {"key": "price", "value": "99"}, facts
    trusted = f"--cluster-id {cluster.id}"
    facts = judge("time of a read", VALID, get(), cluster.first_file, f"{trusted} {latest}")
    assert f"at {facts['time'][:19]}Z" in facts["verdict"], facts
    unclear = ["--question state", "--question state --key price", "--question state --key price --max-age 5"]
    for options in unclear + [f"{latest} --revision 2", f"{latest} --absent", f"{latest} --needed 1"]:
        judge("unclear read", USAGE, put, cluster.first_file, f"{trusted} {options}")

    missing = cluster.receipt("get cost")
    check(cluster, "absence", missing, [held("cost", None)], [held("cost", ""), deleted("cost"), *wrong])
    cluster.run("put cost ''")
    check(cluster, "empty value", cluster.receipt("get cost"), [held("cost", "")], [held("cost", None)])
    check(cluster, "refused read", cluster.receipt("get price", OF_BOLT), [], [latest, *wrong], is_refusal=True)

    for case, receipt in {
        "put": put,
        "old revision": cluster.receipt(f"get price --revision {old}"),
        "revision before the key": cluster.receipt(f"get price --revision {old - 1}"),
        "keys only": get(keys_only=True),
        "count only": get(count_only=True),
        "filter": get(max_mod_revision=1),
        "limit": cluster.http_receipt("range", key=to_base64("a"), range_end=to_base64("z"), limit=1),
        "empty range": get(range_end=to_base64("price")),
        "branch that did not run": cluster.receipt("txn 'if absent price' 'get price'"),
        "read of its own write": cluster.receipt("txn 'put price 42' 'get price'"),
        "delete": cluster.receipt("del price"),
    }.items():
        check(cluster, case, receipt, [], [latest, *wrong])


def check_options(cluster):
    put = cluster.http_receipt("put", key=to_base64("n"), value=to_base64("-5"))
    for code, options in [
        (VALID, "--key n --value=-5"),
        (VALID, "--key-hex 6E --value=-5"),
        (USAGE, "--key n --value -5"),
        (USAGE, "--key-hex ' 6e' --value=-5"),
        (USAGE, "--key n --value=other --value=-5"),
        (USAGE, f"--key n --value=-5 --cluster-id {cluster.id}"),
        (USAGE, "--key n --value=-5 --question state"),
        (USAGE, "--key n --value=-5 --max-age 1h"),
        (USAGE, "--consent-of bolt"),
        (USAGE, "--key n --value=-5 --consent-of ''"),
        (USAGE, "--key n --value=-5 --consent-of=--"),
        (USAGE, "--key n --value=-5 --consent-of bolt --consent-of bolt"),
        (USAGE, "--key n --value=-5 --consent-of bolt --needed 0"),
        (USAGE, "--key n --value=-5 --consent-of bolt,bolt --needed 2"),
        (USAGE, "-h"),
        (USAGE, "--help"),
    ]:
        judge("options", code, put, cluster.first_file, f"--cluster-id {cluster.id} --question change {options}")

    for run in [run_binary, run_script]:
        code, _, errors = run(["judged.receipt", "--cluster", "judged.toml", "--cluster-id", cluster.id])
        assert code == USAGE and "--question" in errors, f"without a question: {code} {errors}"

    Path("\x1b[2J\nvalid").write_text("no receipt")
    for run in [run_binary, run_script]:
        _, _, errors = run(["\x1b[2J\nvalid", *ANY.split(), "--cluster", "judged.toml", "--cluster-id", cluster.id])
        assert errors.removesuffix("\n").isprintable(), repr(errors)


def check_refusals(cluster):
    for case, receipt in {
        "missing lease": cluster.receipt("put a 2 --lease 7"),
        "no right": cluster.receipt("put a 2", OF_BOLT),
        "policy": cluster.receipt("txn 'put a 2' 'put deal/a 2'"),
        "unknown change request": cluster.receipt("consent withdraw 99", OF_ACME),
    }.items():
        check(cluster, case, receipt, [], [written("a", "2")], is_refusal=True)


def check_transactions(cluster):
    cluster.run("put v 1")
    failed = cluster.receipt("txn 'if absent a' 'put t then' 'put u then' else 'put t else' 'del w' 'del v'")
    wrong = [written("t", "then"), written("u", "then")]
    check(cluster, "else branch", failed, [written("t", "else"), deleted("v")], [*wrong, deleted("w")])

    def put(key, value):
        return {"request_put": {"key": to_base64(key), "value": to_base64(value), "prev_kv": True}}

    def branch_on_a(value, success, failure):
        condition = {"key": to_base64("a"), "target": "VALUE", "value": to_base64(value)}
        return {"compare": [condition], "success": success, "failure": failure}

    # The results of reads and previous values lie between the flags that tell the branches.
    read = {"key": to_base64("a"), "range_end": to_base64("z"), "limit": 1}
    read.update(sort_order="DESCEND", sort_target="MOD", min_mod_revision=1)
    delete = {"request_delete_range": {"key": to_base64("t"), "prev_kv": True}}
    innermost = branch_on_a("other", [put("x", "then")], [put("x", "else")])
    first = branch_on_a("1", [{"request_range": read}, {"request_txn": innermost}], [put("w", "else")])
    second = branch_on_a("1", [put("y", "then"), delete], [put("y", "else")])
    actions = [put("a", "1"), {"request_txn": first}, {"request_txn": second}]
    nested = cluster.http_receipt("txn", **branch_on_a("1", actions, [put("z", "else")]))
    right = [written("a", "1"), written("x", "else"), written("y", "then"), deleted("t")]
    wrong = [written("x", "then"), written("y", "else"), written("w", "else"), written("z", "else")]
    facts = check(cluster, "nested transactions", nested, right, wrong)
    assert "FAILED" in facts["verdict"], facts


def check_change_requests(cluster, before_policy):
    fee = written("deal/fee", "100")
    proposed = cluster.receipt("consent request --put deal/fee 100", OF_BOLT)
    facts = check(cluster, "open request", proposed, [], [fee, f"{fee} --consent-of bolt"])
    assert "NOT executed" in facts["verdict"], facts
    assert facts["changes"] == [] and facts["change_request"]["status"] == "open", facts

    executed = cluster.receipt("consent approve 1", OF_ACME)
    consented = [f"{fee} --consent-of {parties}" for parties in ["bolt", "acme,bolt"]]
    wrong = [written("deal/fee", "0"), f"{fee} --consent-of bolt,cora"]
    facts = check(cluster, "executed request", executed, [fee, *consented], wrong)
    assert facts["change_request"]["consents"] == ["bolt", "acme"], facts
    check(cluster, "put before the policy", before_policy, [fee], [*consented, f"{fee} --consent-of acme"])

    cluster.run("consent request --delete deal/fee", OF_ACME)
    check(cluster, "withdrawn request", cluster.receipt("consent withdraw 2", OF_ACME), [], [deleted("deal/fee")])
    cluster.run("consent request --delete deal/fee", OF_ACME)
    deletion = cluster.receipt("consent approve 3", OF_BOLT)
    check(cluster, "executed deletion", deletion, [deleted("deal/fee")], [fee, deleted("deal/fee2")])


def verdict_on(cluster, receipt, options):
    return judge("verdict", VALID, receipt, cluster.first_file, f"--cluster-id {cluster.id} {options}")["verdict"]


def check_histories(cluster):
    """One client has written and deleted the key before its policy. Then two parties have done the same."""
    fee = written("deal/fee", "100")
    gone = held("deal/fee", None)
    both = "--consent-of acme,bolt"
    history = f"--question history --key deal/fee {ANY_AGE}"
    whole = cluster.receipt("history deal/fee", OF_BOLT)
    right = [gone, f"{gone} {both}", f"{gone} --by-party bolt", fee, f"{fee} {both}", history]
    facts = check(cluster, "history", whole, right, [held("deal/fee", "100"), f"{gone} --by-party acme", held("deal/other", None)])
    assert "party" not in facts and facts["read_by"]["party"] == "bolt", facts
    assert 'whole history of the key "deal/fee"' in verdict_on(cluster, whole, history)
    removed, agreed, removed_alone, alone = [line["revision"] for line in facts["history"]["lines"]]

    consented = f"{fee} {both} --revision {agreed}"
    wrong = [
        f"{held('deal/fee', '100')} {both}",
        f"{fee} {both} --revision {alone}",
        f"{fee} {both},cora",
        f"{fee} --revision {removed}",
        f"{fee} --revision 0",
        f"{deleted('deal/fee')} --revision {agreed}",
        written("deal/fee", "1"),
    ]
    check(cluster, "earlier changes", whole, [consented, f"{fee} --revision {alone}"], wrong)
    assert "had been DELETED" in verdict_on(cluster, whole, consented)
    assert "and did not exist" in verdict_on(cluster, whole, deleted("deal/fee"))
    assert "deleted AGAIN" in verdict_on(cluster, whole, f"{deleted('deal/fee')} --revision {removed_alone}")
    check(cluster, "approval", cluster.receipt("consent approve 1", OF_ACME), [consented], wrong)
    check(cluster, "no right", cluster.receipt("history secret", OF_BOLT), [], [held("secret", None)], is_refusal=True)

    def check_page(options, proves, does_not_prove):
        receipt = cluster.receipt(f"history deal/fee {options}")
        facts = check(cluster, f"page {options}", receipt, proves, does_not_prove)
        assert not facts["history"]["is_complete"], facts
        return receipt

    check_page("--limit 1", [f"{gone} {both}"], [consented, history])
    check_page(f"--revision {agreed}", [consented, gone], [*wrong, history])
    check_page(f"--revision {removed}", [gone], [f"{gone} {both}", history])

    # In the compacted revisions, the key may have been written and deleted again.
    cluster.run("put plain 1")
    cluster.run(f"compact {cluster.run('put later 1')['revision']}")
    with_gaps = check_page("", [consented, gone, f"{deleted('deal/fee')} {both}"], [*wrong, f"{gone} {both}"])
    assert "gaps" in verdict_on(cluster, with_gaps, history)
    compacted = cluster.receipt("history plain")
    assert "UNKNOWN" in verdict_on(cluster, compacted, held("plain", "1"))
    options = f"--cluster-id {cluster.id} {held('plain', '1')} {both}"
    advice = "UNKNOWN.* before the switch .* consent to it again"
    judge("unknown consent", NOT_PROVEN, compacted, cluster.first_file, options, error=advice)

    cluster.run("consent request --put deal/fee 120", OF_ACME)
    cluster.run("consent approve 4", OF_BOLT)
    raised = held("deal/fee", "120")
    latest = check_page("", [f"{raised} {both}", consented], [gone, held("deal/fee", "100")])
    check_page(f"--revision {agreed}", [consented], [held("deal/fee", "100"), raised, gone])
    for question, fate in [(consented, "CHANGED again"), (deleted("deal/fee"), "EXISTED"), (written("deal/fee", "120"), "still")]:
        assert fate in verdict_on(cluster, latest, question)


def check_large_values(cluster):
    """From 1 KiB on, a request is signed with the digest of the value in place of the value."""
    for size in [1023, 1024, 5000]:
        value = "v" * size
        put = cluster.http_receipt("put", key=to_base64("large"), value=to_base64(value))
        other = value[:-1] + "w"
        check(cluster, f"put of {size} bytes", put, [written("large", value)], [written("large", other)])


def check_dropped_result(cluster):
    cluster.http_receipt("put", key=to_base64("big"), value=to_base64("x" * (1 << 20)))
    put = cluster.http_receipt("put", key=to_base64("big"), value=to_base64("small"), prev_kv=True)
    assert cluster.run("get big")["value"] == "small"
    facts = check(cluster, "result too large", put, [written("big", "small")], [written("big", "x")])
    assert "too large" in facts["verdict"], facts


# Forgeries.


class Key:
    def __init__(self, seed):
        hashed = int.from_bytes(hashlib.sha512(seed).digest()[:32], "little")
        self.secret = hashed & (2**254 - 8) | 2**254
        self.public = encode_multiple(self.secret)

    @staticmethod
    def load(path):
        pkcs8 = base64.b64decode("".join(Path(path).read_text().splitlines()[1:-1]))
        return Key(pkcs8[16:48])

    @staticmethod
    def find(path, public):
        """Searches a file for the seed of a public key, so that the file's format does not matter."""
        stored = Path(path).read_bytes()
        seeds = (stored[end - 32 : end] for end in range(len(stored), 31, -1))
        return next(key for key in map(Key, seeds) if key.public.hex() == public)

    def sign(self, message):
        nonce = int.from_bytes(os.urandom(64), "little") % script.L
        r = encode_multiple(nonce)
        k = int.from_bytes(hashlib.sha512(r + self.public + message).digest(), "little")
        return r + encode((nonce + k * self.secret) % script.L, 32)


def encode_multiple(scalar):
    x, y, z, _ = script.multiply(scalar, script.BASE)
    inverse = pow(z, -1, script.P)
    sign = x * inverse % script.P % 2
    return encode(y * inverse % script.P | sign << 255, 32)


def decode(receipt):
    return script.Reader(receipt).to_end(script.read_file)


def encode_request(request, encode_operation):
    head = encode(request.client, 4) + request.key + request.session
    numbers = encode(request.first, 8) + encode(request.acknowledged, 8)
    return head + numbers + listed([encode_operation(operation) for operation in request.operations])


def encode_claim(claim):
    client = encode(claim.client, 4) + claim.client_name + claim.party
    numbers = encode(claim.number, 8) + encode(claim.seq, 8) + encode(claim.time, 8)
    return client + numbers + claim.operation + claim.result


def encode_votes(votes):
    return listed([encode(vote.replica, 2) + vote.signature for vote in votes])


def encode_node(node):
    tag = encode(node.tag, 4)
    if node.tag == script.HIDDEN_NODE:
        return tag + node.digest
    if node.tag == script.LEAF_NODE:
        return tag + counted(node.key) + encode(node.stamp, 8) + counted(node.value)
    return tag + encode(node.stamp, 8) + counted(node.prefix) + encode(node.slots, 4)


def encode_proof(proof):
    nodes = listed([encode_node(node) for node in proof.nodes])
    return encode(proof.seq, 8) + proof.root + encode_votes(proof.votes) + nodes


def encode_file(file):
    head = script.HEADER + file.cluster + file.details
    request = encode_request(file.request, counted) + file.signature
    proofs = listed([encode_proof(proof) for proof in file.proofs])
    return head + request + counted(file.result) + proofs + encode_claim(file.claim) + encode_votes(file.votes)


def sign_request(file, key):
    file.request.key = key.public
    body = encode_request(file.request, script.abridge)
    file.signature = key.sign(b"quorate1 request" + file.cluster + body)


def vote(keys, message):
    return [
        script.Record(replica=replica, signature=key.sign(message + encode(replica, 2)))
        for replica, key in enumerate(keys)
    ]


def certify(file, keys, epoch_id):
    """Signs for the file's first operation and its result, and returns the receipt."""
    request = file.request
    file.claim.operation = script.H(request.session + request.key + script.abridge(request.operations[0]))
    file.claim.result = script.H(file.result)
    file.votes = vote(keys, b"quorate1 receipt" + epoch_id + encode_claim(file.claim))
    return encode_file(file)


def check_forged_cluster_file(cluster, genuine):
    """The forger has no key of the cluster, but supplies the cluster file."""
    trusted = f"--cluster-id {cluster.id}"
    keys = [Key(os.urandom(32)) for _ in range(3)]
    forged_file = cluster.first_file
    for replica, key in zip(tomllib.loads(forged_file)["replica"], keys):
        forged_file = forged_file.replace(replica["key"], key.public.hex())
    file = decode(genuine)
    file.request.operations[0] = file.request.operations[0].replace(b"1000", b"0000")
    sign_request(file, keys[0])
    forged = certify(file, keys, file.cluster)
    judge("other keys", NOT_PROVEN, forged, forged_file, trusted)
    judge("no id", USAGE, forged, forged_file, "")
    judge("short id", USAGE, genuine, cluster.first_file, trusted[:-2])
    judge("other id", NOT_PROVEN, genuine, cluster.first_file, f"--cluster-id {'0' * 64}")
    for setting in ["protocol_version = 5", ""]:
        judge("unknown version", UNUSABLE, genuine, cluster.first_file.replace("protocol_version = 4", setting), trusted)
    judge("version 4.0", UNUSABLE, genuine, cluster.first_file.replace("protocol_version = 4", "protocol_version = 4.0"), trusted)
    renamed = cluster.first_file.replace('name = "bolt"\naddress', 'name = "bank"\naddress')
    judge("other names", NOT_PROVEN, genuine, renamed, trusted)
    judge("other parameters", NOT_PROVEN, genuine, cluster.first_file.replace("leases = 200000", "leases = 200001"), trusted)
    by_hand = re.sub(r"(?m)^(leases|recovery_spacing|batch_\w+) = (200000|\"10m\"|512)$", "", cluster.first_file)
    judge("defaults and units", VALID, genuine, by_hand.replace("= 4194304", '= "4MiB"'), trusted)


def check_signed_again(cluster, genuine):
    """A client can change all of its request but the operation that the replicas have signed for."""
    for case, change in {
        "all is acknowledged": lambda request: setattr(request, "acknowledged", request.first),
        "many operations": lambda request: request.operations.extend([b""] * 1000),
        "a malformed command": lambda request: request.operations.append(b"quorate1 command?"),
    }.items():
        file = decode(genuine)
        change(file.request)
        sign_request(file, Key.load("keys/client-0.key"))
        check(cluster, case, encode_file(file), [written("debt", "1000")], [written("debt", "0")])


def check_faulty_quorum(cluster, genuine):
    """Both verifiers read the same into results and claims that correct replicas rarely or never sign."""

    def signed(operation=None, result=None, **claim):
        file = decode(genuine)
        file.request.operations[0] = operation or file.request.operations[0]
        file.result = file.result if result is None else result
        vars(file.claim).update(claim)
        sign_request(file, Key.load("keys/client-0.key"))
        return certify(file, cluster.kept_keys, file.cluster)

    command = b"quorate1 command" + encode(2, 4)
    refused_vote = bytes(8) + encode(3, 4) + encode(0, 4) + encode(0, 8)
    check(cluster, "refused command", signed(command, encode(1, 4) + encode(0, 4)), is_refusal=True)
    check(cluster, "refused proposal", signed(command, refused_vote), is_refusal=True)
    check(cluster, "denied by a service", signed(b"\0deposit", b"\1" + bytes(8)), is_refusal=True)
    check(cluster, "list of one client", signed(b"quorate1 clients" + bytes(4), encode(1, 8)))
    check(cluster, "error of a service", signed(b"\0deposit", b"\0\1\0\0\0"), is_refusal=True)
    check(cluster, "output of a service", signed(b"\0deposit", b"\0\0\0\0\0"))
    check(cluster, "query of a service", signed(b"\1balance", b"\0\1\0\0\0"))
    large = encode(1 << 20, 8) + encode(99, 8)
    check(cluster, "large result", signed(result=script.STORE_TOO_LARGE + large))

    for case, receipt in {
        "dropped result of a refusal's size": signed(result=script.STORE_TOO_LARGE + encode(5000, 8) * 2),
        "dropped result of a service": signed(b"\0deposit", script.SERVICE_TOO_LARGE + large),
        "empty result": signed(result=b""),
        "seq 0": signed(seq=0),
        "huge seq": signed(seq=2**63 - 1),
        "hostile name": signed(client_name=b"a\nb".ljust(32, b"\0")),
    }.items():
        for options in ["", REFUSAL]:
            judge(case, NOT_PROVEN, receipt, cluster.first_file, f"--cluster-id {cluster.id} {options}")

    upload = script.UPLOAD + counted(b"module")
    for result in [bytes(12), encode(1, 4), b""]:
        receipt = signed(upload, result)
        judge("upload", UNUSABLE, receipt, cluster.first_file, f"--cluster-id {cluster.id}", error=NEEDS_OTHER_RELEASE)

    file = decode(genuine)
    file.request.key = encode(1, 32)
    file.signature = encode(1, 32) + bytes(32)
    weak = certify(file, cluster.kept_keys, file.cluster)
    judge("weak key", NOT_PROVEN, weak, cluster.first_file, f"--cluster-id {cluster.id}")


def check_rare_history_lines(cluster):
    """Both verifiers have the same words for each cause."""
    file = decode(cluster.receipt("history later --limit 1"))
    genuine = file.result
    value = b"\1" + script.H(b"1")
    for tag, words in [(0, "UNKNOWN"), (1, "ALONE"), (3, "program"), (4, "administrators"), (5, "expiry"), (6, "revoking")]:
        file.result = genuine.replace(encode(1, 4) + value, encode(tag, 4) + value)
        receipt = certify(file, cluster.kept_keys, file.cluster)
        check(cluster, words, receipt, [], [f"{held('later', '1')} --consent-of acme"])
        assert words in verdict_on(cluster, receipt, held("later", "1"))


def check_amendment(cluster):
    """acme's client only carries the proposal with which the others delete a key."""
    cluster.run(f"policy set once/ write-once --parties acme {APPROVED}")
    cluster.run("put once/a 1", "config/client-acme.toml")
    cluster.run(f"policy delete-keys once/a {signed_by('bolt', 'cora', 'dune')}", "config/client-acme.toml")
    gone = held("once/a", None)
    receipt = cluster.receipt("history once/a")
    check(cluster, "amendment", receipt, [gone], [f"{gone} --by-party acme", f"{deleted('once/a')} --by-party acme"])
    assert verdict_on(cluster, receipt, gone).endswith("deleted by the administrators.")


def check_quoting(cluster):
    """Both verifiers escape each byte, and cut a long key, in the same way."""
    for start in range(0, 256, 64):
        key = bytes(range(start, start + 64)) + b"!" * (start // 128)
        check(cluster, "any bytes in a key", cluster.receipt(f"history --key-hex {key.hex()}"))


def invent_epoch(cluster, of_epoch_1, change=lambda parameters: parameters):
    """A quorum of epoch 0 signs a state that has nothing but a configuration with its own keys.

    `change` gets the bytes from the protocol version on. Returns the proof, and the epoch's id.
    """
    file = decode(of_epoch_1)
    proof = file.proofs[0]
    leaf = next(node for node in proof.nodes if node.tag == script.LEAF_NODE)
    reader = script.Reader(leaf.value)
    for member, key in zip(script.read_epoch(reader).members, cluster.kept_keys):
        leaf.value = leaf.value.replace(member.key, key.public)
    reader.uint(16)  # the first primary
    leaf.value = leaf.value[: reader.offset] + change(leaf.value[reader.offset :])
    root = script.Record(tag=script.BRANCH_NODE, stamp=proof.seq, prefix=b"", slots=0b10)
    proof.nodes = [root, leaf]
    proof.root = script.digest_branch(root, [script.Record(digest=script.digest_leaf(leaf))])
    proof.votes = vote(cluster.kept_keys, b"quorate1 checkpt" + file.cluster + encode(proof.seq, 8) + proof.root)
    return proof, script.H(b"quorate1 epoch__" + leaf.value)


def check_later_version(cluster, of_epoch_0):
    """An epoch has a version that neither verifier knows, with other limits and a further field."""
    trusted = f"--cluster-id {cluster.id}"
    of_epoch_1 = cluster.receipt("put debt 800")
    head = encode(5, 2) + encode(0, 8) + encode(1 << 20, 8)  # version, checkpoint interval and window
    proof, epoch_id = invent_epoch(cluster, of_epoch_1, lambda old: head + old[len(head) :] + bytes(2000))
    later_file = f'{cluster.first_file}\n[[epoch]]\nproof = "{encode_proof(proof).hex()}"\n'
    judge("before a later version", VALID, of_epoch_0, later_file, trusted)

    def signed(operation, epoch_id=epoch_id):
        file = decode(of_epoch_1)
        file.proofs = [proof]
        file.request.operations[0] = operation
        sign_request(file, Key.load("keys/client-0.key"))
        return certify(file, cluster.kept_keys, epoch_id)

    put = decode(of_epoch_1).request.operations[0]
    judge("known operation", VALID, signed(put), later_file, f"{trusted} {written('debt', '800')}")
    judge("known operation", NOT_PROVEN, signed(put), later_file, f"{trusted} {written('debt', '1')}")
    for known in [script.HISTORY, b"\0deposit", b"quorate1 command" + encode(4, 4), b"quorate1 clients" + bytes(4)]:
        judge(f"known operation {known}", VALID, signed(known), later_file, trusted)
    for unknown in [b"quorate1 version" + encode(5, 2) + put, encode(99, 4), b"quorate1 command" + encode(99, 4)]:
        for options in ["", REFUSAL, written("debt", "800")]:
            judge("unknown operation", UNUSABLE, signed(unknown), cluster.first_file, f"{trusted} {options}")
        judge("forged unknown operation", NOT_PROVEN, signed(unknown, bytes(32)), later_file, trusted)


def check_ended_epoch(cluster, of_epoch_0):
    """A quorum has kept its keys of epoch 0."""
    trusted = f"--cluster-id {cluster.id}"
    of_epoch_1 = cluster.receipt("put debt 900")
    current_file = cluster.current_file()
    assert judge("epoch 1", VALID, of_epoch_1, cluster.first_file, trusted)["epoch"] == 1
    ended = judge("epoch 0", VALID, of_epoch_0, current_file, f"{trusted} {written('debt', '1000')}")
    assert "have since replaced" in ended["not_proven"]["time_of_signing"] and "epoch" not in ended["verdict"], ended

    file = decode(of_epoch_0)
    file.claim.seq = 1_000_000
    late = certify(file, cluster.kept_keys, file.cluster)
    judge("above the end", NOT_PROVEN, late, current_file, trusted)
    facts = judge("above an unknown end", VALID, late, cluster.first_file, trusted)
    assert "later_epochs" in facts["not_proven"], facts

    proof, epoch_id = invent_epoch(cluster, of_epoch_1)
    file.proofs = [proof]
    invented = certify(file, cluster.kept_keys, epoch_id)
    judge("invented epoch", NOT_PROVEN, invented, current_file, trusted)
    judge("invented epoch, old file", VALID, invented, cluster.first_file, trusted)

    # The sender's cluster file must not replace the epochs that the verifier's configuration knows.
    invented_file = f'{cluster.first_file}\n[[epoch]]\nproof = "{encode_proof(proof).hex()}"\n'
    for code, receipt, sent_file in [
        (VALID, of_epoch_1, cluster.first_file),
        (NOT_PROVEN, late, cluster.first_file),
        (NOT_PROVEN, invented, invented_file),
    ]:
        Path("sent.receipt").write_bytes(receipt)
        Path("sent.toml").write_text(sent_file)
        for options in ["", trusted]:
            line = f"sent.receipt --cluster sent.toml --config config/client-0.toml {ANY} {options}"
            found, _, errors = run_binary(line.split())
            assert found == code, f"{line}: {found} {errors}"

    # An outsider moves the end of the epoch in the cluster file.
    end = decode(of_epoch_1).proofs[0]
    end.seq = 1_000_000
    moved = f'{cluster.first_file}\n[[epoch]]\nproof = "{encode_proof(end).hex()}"\n'
    judge("unsigned end", UNUSABLE, late, moved, trusted)


def check_restore(cluster):
    """A restore keeps one put, and undoes the next."""
    trusted = f"--cluster-id {cluster.id}"
    old_file = cluster.first_file
    kept = cluster.receipt("put price 1")
    undone = cluster.receipt("put price 2")
    quorate(f"ledger follow before-restore --once {cluster.client_options()}")
    quorate(f"snapshot restore before-restore --until-seq {decode(kept).claim.seq} --cluster config/cluster.toml --dir new")

    informed = f"{trusted} --restored new/config/cluster.toml"
    judge("undone, restore unknown", VALID, undone, old_file, trusted)
    found, _, errors = run_binary(f"judged.receipt --cluster judged.toml {trusted} {ANY} --config new/config/client-0.toml".split())
    assert found == NOT_PROVEN and "UNDONE" in errors, f"undone, by the configuration: {found} {errors}"
    judge("undone", NOT_PROVEN, undone, old_file, informed)
    assert {"successor", "time_of_signing"} <= set(judge("kept", VALID, kept, old_file, informed)["not_proven"])

    # A ledger is treated alike.
    for code, line, words in [
        (VALID, "show before-restore --key a", "has replaced this one"),
        (NOT_PROVEN, "show before-restore --key price", "UNDONE"),
        (NOT_PROVEN, "verify before-restore", "UNDONE"),
        (NOT_PROVEN, f"verify before-restore --prefix price {ANY_AGE}", "has replaced"),
    ]:
        run = subprocess.run([BINARY, "ledger", *f"{line} --cluster judged.toml {informed}".split()], capture_output=True, text=True)
        assert run.returncode == code and words in run.stdout + run.stderr, run

    new_file = Path("new/config/cluster.toml").read_text()
    for case, text in [("not restored", old_file), ("other origin", new_file.replace(cluster.id, "0" * 64))]:
        Path("unrelated.toml").write_text(text)
        judge(case, UNUSABLE, undone, old_file, f"{trusted} --restored unrelated.toml")

    # For all that the new cluster's file shows, any other cluster may be an earlier ancestor.
    assert "WARNING" not in errors, errors
    ancestor = ROOT / "tests/fixtures/v3/cluster"
    ancestor_id = decode((ancestor / "receipt").read_bytes()).cluster.hex()
    options = f"--cluster-id {ancestor_id} {ANY} --config new/config/client-0.toml".split()
    found, _, errors = run_binary([ancestor / "receipt", "--cluster", ancestor / "cluster.toml", *options])
    assert found == VALID and "may have been undone" in errors, f"after two restores: {found} {errors}"

    # A restore that only the sender's file claims is not believed.
    claim = re.search(r"(?s)\[restored\].*?\n\n", new_file)[0]
    Path("sent.receipt").write_bytes(undone)
    for sent_file in [new_file, f"{old_file}\n{claim}"]:
        Path("sent.toml").write_text(sent_file)
        for run in [run_binary, run_script]:
            _, _, errors = run(f"sent.receipt --cluster sent.toml {trusted} {ANY}".split())
            assert "UNDONE" not in errors, errors


def check_further_clients(resources):
    """The cluster file of a founding names the owners of its further clients, and the cluster id covers them."""
    parties = ["acme", "bolt", "cora", "dune"]
    for party in parties:
        quorate(f"party new {party} --address 127.0.0.1:{reserve_port(resources)} --dir founders/{party}")
    quorate(f"party assemble {' '.join(f'{party}.party' for party in parties)} --name trade --dir founders")
    for party in parties[:3]:
        quorate(f"party join founders/cluster.toml --dir founders/{party} --admin-port {reserve_port(resources)}")
        replica = subprocess.Popen([BINARY, "node", "--config", f"founders/{party}/config/replica.toml"], stderr=subprocess.DEVNULL)
        resources.callback(replica.wait)
        resources.callback(replica.kill)
    config = Path("founders/acme/config/acme-app.toml")
    quorate(f"put acme/price 7 --receipt founded.receipt --config {config} --timeout {DEADLINE_SECONDS}s")

    receipt = Path("founded.receipt").read_bytes()
    text = Path("founders/cluster.toml").read_text()
    trusted = f"--cluster-id {tomllib.loads(config.read_text())['cluster_id']}"
    judge("further client", VALID, receipt, text, trusted)
    judge("other owner", NOT_PROVEN, receipt, text.replace('owner = "acme"', 'owner = "bolt"'), trusted)
    judge("no owner", NOT_PROVEN, receipt, text.replace('owner = "acme"', ""), trusted)
    judge("unknown owner", UNUSABLE, receipt, text.replace('owner = "acme"', 'owner = "echo"'), trusted)


def check_live_cluster(resources):
    cluster = Cluster(resources)
    genuine = cluster.receipt("put debt 1000")
    assert encode_file(decode(genuine)) == genuine
    check_restore(cluster)
    idle_files = [cluster.start_idle("gateway"), cluster.start_idle("console")]
    before_policy = cluster.receipt("put deal/fee 100")
    cluster.run("del deal/fee")
    cluster.prepare_deal()
    check_plain_operations(cluster)
    check_reads(cluster)
    check_options(cluster)
    check_change_requests(cluster, before_policy)
    check_histories(cluster)
    check_refusals(cluster)
    check_transactions(cluster)
    check_large_values(cluster)
    check_dropped_result(cluster)
    check_forged_cluster_file(cluster, genuine)
    check_signed_again(cluster, genuine)
    check_faulty_quorum(cluster, genuine)
    check_rare_history_lines(cluster)
    check_amendment(cluster)
    check_quoting(cluster)
    cluster.end_epoch()
    check_ended_epoch(cluster, genuine)
    check_later_version(cluster, genuine)
    for path in idle_files:
        wait_until(f"an idle server records epoch 1 in {path}", lambda: "[[epoch]]" in path.read_text())
    print("both verifiers are right about all kinds of operations and forgeries")


# Fixtures, and damaged copies of them.


def mutate(receipt, rng):
    """Yields pairs of a description and a mutant."""
    fields = []

    class FieldRecorder(script.Reader):
        def take(self, size):
            fields.append(range(self.offset, self.offset + size))
            return super().take(size)

    votes_start = len(receipt) - VOTE_BYTES * len(script.read_file(FieldRecorder(receipt)).votes)
    # An even spread alone would miss short fields.
    offsets = [rng.choice(field) for field in fields if field]
    spread = max(FLIPS - len(offsets), 0)
    for offset in offsets + [i * len(receipt) // spread for i in range(spread)]:
        mutant, bit = bytearray(receipt), rng.randrange(8)
        mutant[offset] ^= 1 << bit
        yield f"bit {bit} of byte {offset} flipped", bytes(mutant)
    for size in [0, votes_start, len(receipt) - VOTE_BYTES, len(receipt) - 1, *rng.sample(range(len(receipt)), 30)]:
        yield f"truncated to {size} bytes", receipt[:size]
    for extra in [b"\0", b"\n", bytes(8), rng.randbytes(VOTE_BYTES), receipt[-VOTE_BYTES:]]:
        yield f"{extra.hex()} appended", receipt + extra
    votes = [receipt[start : start + VOTE_BYTES] for start in range(votes_start, len(receipt), VOTE_BYTES)]
    for i in range(len(votes) - 1):
        a, b = votes[i : i + 2]
        for name, pair in {"swapped": [b, a], "duplicated": [a, a], "extended": [a, b, b], "reduced": [a]}.items():
            changed = votes[:i] + pair + votes[i + 2 :]
            count = len(changed).to_bytes(8, "little")
            yield f"votes {i} and {i + 1} {name}", receipt[: votes_start - 8] + count + b"".join(changed)


def check_fixtures():
    questions = {
        "receipt": written("invoice", "paid"),
        "receipt-of-consent": written("deal/fee", "100"),
        "receipt-of-history": held("deal/fee", "100") + " --consent-of admin-0",
        "receipt-of-read": held("invoice", "paid"),
        "receipt-of-refusal": REFUSAL,
    }
    paths = sorted(ROOT.glob("tests/fixtures/v*/cluster/receipt*")) or sys.exit("no receipts in tests/fixtures")
    mutants = 0
    for path in paths:
        receipt = path.read_bytes()
        options = f"--cluster-id {decode(receipt).cluster.hex()} {questions[path.name]}"
        complete = path.with_name("cluster.toml").read_text()
        stripped = re.sub(r"(?ms)^\[\[epoch\]\].*?(?=^\[|\Z)", "", complete)
        assert tomllib.loads(stripped) == {k: v for k, v in tomllib.loads(complete).items() if k != "epoch"}
        for variant, cluster_text in [("with epochs", complete), ("without epochs", stripped)]:
            case = f"{path.relative_to(ROOT)}, {variant}"
            judge(case, VALID, receipt, cluster_text, options)
            for change, mutant in mutate(receipt, random.Random(case)):
                names_version = re.match(rb"quorate receipt [124-9]\n", mutant)
                code = UNUSABLE if names_version else NOT_PROVEN
                judge(f"{case}, {change}", code, mutant, cluster_text, options)
                mutants += 1
    print(f"both verifiers accept {len(paths)} fixtures, and refuse {mutants} mutants of them")


def check_receipts_of_calls():
    """Calls were withdrawn (PO-7), so this genuine receipt needs the release that has saved it."""
    directory = ROOT / "tests/fixtures/programs"
    cluster_text = (directory / "cluster.toml").read_text()
    receipt = (directory / "receipt-of-call").read_bytes()
    trusted = f"--cluster-id {decode(receipt).cluster.hex()}"
    judge("a call", UNUSABLE, receipt, cluster_text, f"{trusted} {ANY}", error=NEEDS_OTHER_RELEASE)

    forged = decode(receipt)
    forged.result = b""
    judge("a call with another result", NOT_PROVEN, encode_file(forged), cluster_text, trusted)
    print("both verifiers leave the genuine receipt of a call to another release")


def main():
    os.environ.pop("QUORATE_CONFIG", None)
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory), contextlib.ExitStack() as resources:
        check_further_clients(resources)
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        with contextlib.ExitStack() as resources:
            check_live_cluster(resources)
        check_fixtures()
        check_receipts_of_calls()


if __name__ == "__main__":
    main()
