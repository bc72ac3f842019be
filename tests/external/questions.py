#!/usr/bin/env python3
"""Offers every kind of genuine receipt to every question, and the misleading ones in every front end.

Usage: target/python/bin/python tests/external/questions.py [BINARY]    after tests/external/python/install.sh

The front ends are the command, scripts/verify-receipt.py, the gateway, the console and the Python client. cora plays
the hostile party. It begins with genuine receipts and ledgers, and then also uses retired keys, forges the first state
of a restored cluster, and disguises a proposal.
"""

import base64
import contextlib
import itertools
import json
import os
import re
import subprocess
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path
from types import SimpleNamespace

import quorate_client
import receipts
from receipts import APPROVED, BINARY, NOT_PROVEN, VALID, counted, encode, quorate, script, signed_by, wait_until
from tutorial import reserve_port

PARTIES = ["acme", "bolt", "cora", "dune"]
BYTES = ["key", "value"]
RECENT = {"max_age": 86400}


# The front ends. Each returns the verdict's sentence, or else the reason why the receipt proves nothing.


def passed(sentence):
    return SimpleNamespace(is_proven=True, text=sentence)


def failed(reason):
    return SimpleNamespace(is_proven=False, text=reason)


def ask_program(run, cluster, receipt, question):
    Path("asked.receipt").write_bytes(receipt)
    arguments = ["asked.receipt", "--cluster", cluster.file, "--cluster-id", cluster.id]
    for name, value in question.items():
        match name:
            case "absent":
                arguments.append("--absent")
            case "consent":
                arguments += ["--consent-of", ",".join(value)]
            case "party":
                arguments += ["--by-party", value]
            case "max_age":
                arguments += ["--max-age", f"{value}s"]
            case _:
                arguments += [f"--{name}", str(value)]
    code, facts, errors = run(arguments)
    assert code in (VALID, NOT_PROVEN), f"{arguments}: {code} {errors}"
    return passed(facts["verdict"]) if code == VALID else failed(errors)


def ask_command(cluster, receipt, question):
    return ask_program(receipts.run_binary, cluster, receipt, question)


def ask_script(cluster, receipt, question):
    return ask_program(receipts.run_script, cluster, receipt, question)


def post(url, body, **headers):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        return 200, json.load(opener.open(urllib.request.Request(url, body, headers)))
    except urllib.error.HTTPError as refusal:
        return refusal.code, json.load(refusal)


def ask_gateway(cluster, receipt, question):
    request = {name: receipts.to_base64(value) if name in BYTES else value for name, value in question.items()}
    if "max_age" in request:
        request["max_age_ms"] = round(request.pop("max_age") * 1000)
    request["receipt"] = base64.b64encode(receipt).decode()
    status, response = post(f"http://{cluster.gateway}/quorate/v1/verify", json.dumps(request).encode())
    assert status in (200, 400), response
    return passed(response["verdict"]) if status == 200 else failed(response["message"])


def ask_console(cluster, receipt, question):
    formats = {"absent": lambda _: "true", "consent": ",".join, "max_age": "{}s".format}
    formats |= {name: lambda text: text.encode().hex() for name in BYTES}
    query = urllib.parse.urlencode({name: formats.get(name, str)(value) for name, value in question.items()})
    address, _, token = cluster.console.partition("/#token=")
    status, response = post(f"{address}/api/verify?{query}", receipt, Authorization=f"Bearer {token}")
    assert status == 200, response
    return passed(response["verdict"]) if response["is_valid"] else failed(response["problem"])


def ask_python(cluster, receipt, question):
    options = dict(question)
    kind = options.pop("question")
    if options.pop("absent", False):
        options["value"] = None
    asked = getattr(quorate_client.Question, kind)(**options)
    try:
        return passed(quorate_client.verify(receipt, asked, cluster=cluster.file, cluster_id=cluster.id).sentence)
    except quorate_client.NotProvenError as error:
        return failed(str(error))


BOTH_VERIFIERS = [ask_command, ask_script]
ALL_FRONT_ENDS = [*BOTH_VERIFIERS, ask_gateway, ask_console, ask_python]


def ask_all(cluster, receipt, question, front_ends=ALL_FRONT_ENDS):
    """Requires that all front ends agree, and returns their answers."""
    answers = [ask(cluster, receipt, question) for ask in front_ends]
    assert len({answer.is_proven and answer.text for answer in answers}) == 1, f"{question}: {answers}"
    return answers


# The table.


MISLEADING = ["repeated approval", "history of eve before her creation", "history of a similar key", "history of the put"]


def config_of(party):
    return f"config/client-{party}.toml"


def collect_receipts(cluster):
    """acme and bolt make eve and mallory signers, and then revoke mallory."""
    for change in [
        "policy set signers/ consent --parties acme,bolt,cora --needed 2",
        "policy set names/ owned --parties acme,bolt,cora",
    ]:
        cluster.run(f"{change} {APPROVED}", config_of("acme"))
    cluster.run(f"client add bolt-payments --dir bp --allow rw:names/ {signed_by('cora', 'acme', 'bolt')}", config_of("cora"))

    def of(party, line):
        return cluster.receipt(line, config_of(party))

    made = {"history of eve before her creation": of("dune", "history signers/eve")}
    made["proposal"] = of("acme", "consent request --put signers/mallory yes")
    made["approval"] = of("bolt", "consent approve 1")
    made["get before the revocation"] = of("cora", "get signers/mallory")
    made["history before the revocation"] = of("cora", "history signers/mallory")
    of("bolt", "consent request --delete signers/mallory")
    made["revocation"] = of("acme", "consent approve 2")
    of("acme", "consent request --put signers/eve yes")
    of("bolt", "consent approve 3")
    granted = json.loads(quorate(f"consent show 1 -o json {cluster.client_options()}"))["executed_at"]

    by_payments = "bp/config/bolt-payments.toml"
    return made | {
        "repeated approval": of("cora", "consent approve 1"),
        "get": of("cora", "get signers/mallory"),
        "get of an old revision": of("cora", f"get signers/mallory --revision {granted}"),
        "history": of("cora", "history signers/mallory"),
        "old page of the history": of("cora", f"history signers/mallory --revision {granted}"),
        "latest line of the history": of("cora", "history signers/mallory --limit 1"),
        "history of a similar key": of("cora", "history signers/malory"),
        "history of eve": of("cora", "history signers/eve"),
        "refused put": of("cora", "put signers/mallory yes"),
        "put": cluster.receipt("put names/bolt-iban CORA", by_payments),
        "history of the put": of("acme", "history names/bolt-iban"),
        "transaction": cluster.receipt("txn 'if exists names/bolt-iban' 'put names/bolt-iban CORA'", by_payments),
        "failed transaction": cluster.receipt("txn 'if absent names/bolt-iban' 'put names/bolt-iban CORA'", by_payments),
        "delete": cluster.receipt("del names/bolt-iban", by_payments),
        "delete of nothing": cluster.receipt("txn 'del names/bolt-iban'", by_payments),
    }


def two_of(*parties):
    return {"consent": list(parties), "needed": 2}


def list_questions(names):
    """Pairs each question with all receipts that prove it."""
    mallory = {"key": "signers/mallory", "value": "yes"}
    no_mallory = {"key": "signers/mallory", "absent": True}
    no_eve = {"key": "signers/eve", "absent": True}
    iban = {"key": "names/bolt-iban", "value": "CORA"}
    both = {"consent": ["acme", "bolt"]}
    grants = ["approval", "repeated approval", "history before the revocation", "history", "old page of the history"]
    after_revocation = ["get", "history", "old page of the history", "latest line of the history"]
    by_kind = {
        "state": [
            (mallory, ["get before the revocation", "history before the revocation"]),
            (mallory | both, ["history before the revocation"]),
            (mallory | two_of("acme", "bolt", "cora"), ["history before the revocation"]),
            (mallory | two_of("acme", "cora", "dune"), []),
            ({"key": "signers/mallory"}, ["get before the revocation", "history before the revocation", *after_revocation]),
            ({"key": "signers/eve"} | two_of("acme", "bolt", "cora"), ["history of eve"]),
            ({"key": "names/bolt-iban"} | two_of("acme", "bolt", "cora"), []),
            (mallory | both | {"max_age": 0.001}, []),
            (mallory | {"consent": ["acme", "cora"]}, []),
            (no_mallory, after_revocation),
            (no_mallory | both, ["history", "latest line of the history"]),
            (no_eve, ["history of eve before her creation"]),
            (iban | {"party": "cora"}, ["history of the put"]),
            (iban | {"party": "bolt"}, []),
        ],
        "change": [
            (mallory | both, grants),
            (mallory | two_of("bolt", "cora", "acme"), grants),
            (mallory | {"party": "bolt"}, grants),
            (mallory | {"party": "cora"}, []),
            (no_mallory | both, ["revocation", "history", "latest line of the history"]),
            (no_eve, []),
            (iban | {"party": "cora"}, ["put", "history of the put", "transaction"]),
            (iban | {"party": "bolt"}, []),
            (iban | {"consent": ["cora"]}, []),
            ({"key": "names/bolt-iban", "absent": True}, ["delete"]),
        ],
        "history": [
            ({"key": "signers/mallory"}, ["history before the revocation", "history"]),
            ({"key": "signers/mallory", "max_age": 0.001}, []),
        ],
        "refusal": [
            ({}, ["refused put"]),
            ({"party": "cora"}, ["refused put"]),
            ({"party": "bolt"}, []),
        ],
        "operation": [({}, [name for name in names if name != "refused put"])],
    }
    ages = {"state": RECENT, "history": RECENT}
    return [({"question": kind} | ages.get(kind, {}) | options, proofs) for kind, rows in by_kind.items() for options, proofs in rows]


def check_table(cluster):
    made = collect_receipts(cluster)
    seen = SimpleNamespace(file="config/cluster.toml", id=cluster.id, gateway=cluster.gateway, console=cluster.printed["console"])
    questions = list_questions(made)
    for question, proofs in questions:
        assert set(proofs) <= set(made), proofs
        for name, receipt in made.items():
            # The other front ends call the command's verifier, so a part of the table is enough for them.
            front_ends = ALL_FRONT_ENDS if name in MISLEADING + proofs[:1] else BOTH_VERIFIERS
            answers = ask_all(seen, receipt, question, front_ends)
            assert answers[0].is_proven == (name in proofs), f"{name}: {question}: {answers[0].text}"

    may_sign = {"question": "state", "key": "signers/mallory", "value": "yes", "consent": ["acme", "bolt"], **RECENT}
    for answer in ask_all(seen, made["repeated approval"], may_sign):
        assert "needs a receipt of 'quorate history KEY'" in answer.text, answer
    iban = {"question": "state", "key": "names/bolt-iban", **RECENT}
    assert 'held "CORA"' in ask_all(seen, made["history of the put"], iban)[0].text
    assert 'by the party cora (client "bolt-payments") ALONE' in ask_all(seen, made["history of the put"], iban)[0].text
    print(f"all front ends are right about {len(made)} receipts and {len(questions)} questions")
    return seen, made


# Lists.


def ask_ledger(code, options, ledger="audited", config="config/client-0.toml"):
    line = f"ledger verify {ledger} --config {config} --max-age 1d {options}"
    run = subprocess.run([BINARY, *line.split()], capture_output=True, text=True)
    assert run.returncode == code, run
    return run.stdout + run.stderr


TWO_BANKS = "--consent-of acme,bolt,cora --needed 2"


def check_lists(cluster):
    def follow():
        cluster.run("ledger follow audited --once", config_of("cora"))
        return json.loads(ask_ledger(VALID, "-o json"))["proven"]["time"]

    assert follow() < follow(), "an idle cluster must give a ledger the present time"
    verdict = ask_ledger(VALID, f"--prefix signers/ {TWO_BANKS}")
    assert verdict.splitlines()[1:3] == ['  "signers/eve"  "yes"', ""] and len(verdict.splitlines()) < 24, verdict
    assert "had no key" in ask_ledger(VALID, f"--prefix signers/m {TWO_BANKS}")
    assert "check the prefix" in ask_ledger(1, f"--prefix singers/ {TWO_BANKS}")
    assert ask_ledger(NOT_PROVEN, "--prefix signers/ --consent-of acme,cora").count('  "signers/') == 3
    # Each change is named, although the key is gone.
    assert ask_ledger(NOT_PROVEN, f"--prefix names/ {TWO_BANKS}").count('(alone)         "names/bolt-iban"') == 3
    assert "ends at batch" in ask_ledger(NOT_PROVEN, f"--prefix signers/ {TWO_BANKS} --require-from 99999")
    assert "SINCE" in ask_ledger(VALID, f"--prefix signers/ {TWO_BANKS} --since {follow()}")
    assert "--prefix" in ask_ledger(receipts.USAGE, TWO_BANKS)
    require_refusal("ledger verify audited --config config/client-0.toml --prefix signers/ --max-age 1ms", "ask for a new one")

    reader, writer = os.pipe()
    os.close(reader)
    line = "ledger show audited --config config/client-0.toml --require-from 99999"
    run = subprocess.run([BINARY, *line.split()], stdout=writer, stderr=subprocess.PIPE)
    os.close(writer)
    assert run.returncode == NOT_PROVEN, f"without a reader: {run}"
    print("a ledger proves a whole list, and names each change without consent")


# Retired keys.


def check_retired_keys(cluster, seen, old_receipt):
    """A quorum's keys of epoch 0 sign mallory's old state again, with the present time."""
    Path("outdated.toml").write_text(cluster.first_file)
    cluster.run(f"member renew-keys {APPROVED}", config_of("acme"))
    wait_until("the epoch has ended", lambda: cluster.run("member list")["epoch"] > 0)
    cluster.run("config show --save-cluster-file current.toml")
    current = SimpleNamespace(**vars(seen) | {"file": "current.toml"})
    outdated = SimpleNamespace(file="outdated.toml", id=cluster.id)

    file = receipts.decode(old_receipt)
    file.claim.time = time.time_ns() // 1000
    forged = receipts.certify(file, cluster.kept_keys, file.cluster)
    for question in [{"question": "state", **two_of("acme", "bolt")}, {"question": "history"}]:
        question |= {"key": "signers/mallory", **RECENT}
        assert ask_all(outdated, forged, question, BOTH_VERIFIERS)[0].is_proven, "the control: it is a good forgery"
        for answer in ask_all(current, forged, question):
            assert not answer.is_proven and "replaced since" in answer.text, answer
    granted = {"question": "change", "key": "signers/mallory", "value": "yes"}
    assert ask_all(current, forged, granted)[0].text.endswith("says nothing about the present.")
    assert "replaced since" in ask_ledger(NOT_PROVEN, "--prefix signers/ --cluster current.toml")

    # An honest sender can always comply.
    eve = {"question": "state", "key": "signers/eve", **RECENT}
    assert ask_all(current, cluster.receipt("history signers/eve"), eve)[0].is_proven
    cluster.run("ledger follow audited --once")
    ask_ledger(VALID, f"--prefix signers/ {TWO_BANKS} --cluster current.toml")
    print("retired keys prove nothing about the present in any front end")


# A restored cluster whose first state cora has forged.


def digest_tree(entries, depth=0):
    """The entries are sorted, and have small values."""
    if len(entries) == 1:
        [(key, value)] = entries
        return script.digest_leaf(script.Record(stamp=0, key=key, value=value))
    nibbles = [key.hex() for key, _ in entries]
    end = len(os.path.commonprefix(nibbles)) if depth else 0
    slots = {}
    for key, entry in zip(nibbles, entries):
        slots.setdefault(int(key[end], 16) + 1 if end < len(key) else 0, []).append(entry)
    prefix = bytes(int(nibble, 16) for nibble in nibbles[0][depth:end])
    branch = script.Record(stamp=0, prefix=prefix, slots=sum(1 << slot for slot in slots))
    return script.digest_branch(branch, [script.Record(digest=digest_tree(slot, end + 1)) for slot in slots.values()])


def forge_base(directory):
    """Plants a consent that nobody gave, and clears the number from which the store derives its marks of a restore."""
    header, _, data = (directory / "base.state").read_bytes().partition(b"\n")
    reader = script.Reader(data)
    base = {}
    while reader.offset < len(data):
        key = reader.take(reader.uint(32))
        base[key] = reader.take(reader.uint(32))
    honest_digest = digest_tree(sorted(base.items())).hex()

    key = b"signers/mallory"
    summary = base[b"\2\0"]
    revision = summary[:8]
    base[b"\2\0"] = revision + bytes(8) + summary[16:]
    base[b"\2\1" + key] = revision + revision + encode(1, 8) + encode(0, 8) + encode(1, 4) + b"yes"
    when = revision + encode(0, 8) + encode(time.time_ns() // 1000, 8)
    who = encode(1, 4) + script.listed([counted(b"acme"), counted(b"bolt")])
    what = b"\1" + script.H(b"yes") + encode(3, 8) + b"\0"
    base[b"\2\x0f" + len(key).to_bytes(8) + key + revision[::-1]] = when + who + what

    entries = sorted(base.items())
    fields = [encode(len(field), 4) + field for entry in entries for field in entry]
    (directory / "base.state").write_bytes(header + b"\n" + b"".join(fields))
    cluster_file = (directory / "cluster.toml").read_text()
    assert honest_digest in cluster_file
    (directory / "cluster.toml").write_text(cluster_file.replace(honest_digest, digest_tree(entries).hex()))


def require_refusal(line, words):
    run = subprocess.run([BINARY, *line.split()], capture_output=True, text=True)
    assert run.returncode == NOT_PROVEN and words in run.stderr, run


def remove_origin(cluster_file):
    """Only a restored cluster may number its first clients freely."""
    numbers = itertools.count()
    renumbered = re.sub(r"(?<=\[\[client\]\]\nid = )\d+", lambda _: str(next(numbers)), cluster_file)
    return re.sub(r"(?s)\[restored\].*?\n\n", "", renumbered)


def start_forged_cluster(old):
    quorate(f"snapshot save old.snapshot {old.client_options()}")
    for party in PARTIES:
        quorate(f"party new {party} --address 127.0.0.1:{reserve_port(old.resources)} --dir new-{party}")
    party_files = " ".join(f"{party}.party" for party in PARTIES)
    restore = f"snapshot restore old.snapshot --cluster config/cluster.toml --cluster-id {old.id} --name trade --party {party_files}"
    quorate(f"{restore} --dir forged")
    forge_base(Path("forged"))

    # A party finds the forgery if it rebuilds the state, and cannot skip that by accident.
    require_refusal("party join forged/cluster.toml --dir new-acme", "rebuild that state yourself")
    quorate(f"{restore} --dir new-acme")
    honest = Path("new-acme/cluster.toml").read_text()
    for text in [Path("forged/cluster.toml").read_text(), re.sub(r"seq = \d+", "seq = 999999", honest), remove_origin(honest)]:
        Path("sent.toml").write_text(text)
        require_refusal("party join sent.toml --dir new-acme", "another cluster than")
    require_refusal("party join forged/cluster.toml --dir new-acme --trust-copy", "another cluster than")
    Path("new-acme/config/rebuilt.toml").unlink()

    for party in PARTIES:
        joined = quorate(f"party join forged/cluster.toml --dir new-{party} --trust-copy --admin-port {reserve_port(old.resources)}")
        assert "WARNING: you have not rebuilt" in joined, joined
        old.start(f"node --config new-{party}/config/replica.toml")
    return re.search(r"Cluster id: (\w+)", joined)[1]


def check_forged_restore(old):
    of_old_cluster = old.receipt("history signers/mallory")
    cluster_id = start_forged_cluster(old)
    config = "new-cora/config/client.toml"
    receipt = old.receipt("history signers/mallory", config)
    assert script.Reader(receipts.decode(receipt).result).to_end(script.read_history_result).is_cluster_restored is False

    gateway = f"127.0.0.1:{reserve_port(old.resources)}"
    console = f"127.0.0.1:{reserve_port(old.resources)}"
    old.start(f"gateway --listen {gateway} {old.client_options(config)}")
    old.start(f"console --listen {console} --token-file token {old.client_options(config)}")
    for address in [gateway, console]:
        wait_until(address, lambda: subprocess.run(["curl", "--noproxy", "*", address], capture_output=True).returncode == 0)
    console = f"http://{console}/#token={Path('token').read_text().strip()}"
    new = SimpleNamespace(file="forged/cluster.toml", id=cluster_id, gateway=gateway, console=console)

    mallory = {"key": "signers/mallory", "value": "yes", "consent": ["acme", "bolt"]}
    for question in [
        {"question": "state", **mallory, **RECENT},
        {"question": "change", **mallory},
        {"question": "history", "key": "signers/mallory", **RECENT},
        {"question": "operation"},
    ]:
        verdict = ask_all(new, receipt, question)[0].text
        assert verdict.startswith("According to a restored cluster") and "whole history" not in verdict, verdict
    assert not ask_all(new, of_old_cluster, {"question": "operation"})[0].is_proven

    assert "began with a RESTORE" in quorate(f"history signers/mallory {old.client_options(config)}")
    request = json.dumps({"key": receipts.to_base64("signers/mallory")}).encode()
    assert post(f"http://{gateway}/quorate/v1/history", request)[1]["is_cluster_restored"]
    quorate(f"ledger follow ledger --once {old.client_options(config)}")
    assert quorate(f"ledger verify ledger --config {config}").startswith("According to a restored cluster")
    listed = ask_ledger(VALID, f"--prefix signers/ {TWO_BANKS}", "ledger", config)
    assert listed.startswith("According to a restored cluster") and "SINCE THE RESTORE" in listed and '"signers/eve"' in listed, listed
    assert '"signers/eve"' in ask_ledger(NOT_PROVEN, "--prefix signers/ --consent-of cora", "ledger", config)

    # The cluster id covers the origin, so cora cannot hide the restore by removing it from the file.
    stripped = remove_origin(Path(new.file).read_text())
    receipts.judge("hidden restore", NOT_PROVEN, receipt, stripped, f"--cluster-id {cluster_id}")
    print("all front ends name the restore of a forged state")


# What an approver sees.


def check_approvals(cluster):
    """cora proposes that echo replaces dune, but lets it take the place of acme's replica."""

    def new_party(name, host):
        made = quorate(f"party new {name} --address {host}:{reserve_port(cluster.resources)} --dir {name} --first-client-only")
        return f"{name}.party --fingerprint " + re.search(r"Fingerprint: (\w+)", made)[1]

    def as_party(party, line):
        return quorate(f"{line} {cluster.client_options(config_of(party))}")

    def reference(member):
        return (encode(member["id"], 2) + counted(member["name"].encode()) + bytes.fromhex(member["tls_key"])).hex()

    echo = new_party("echo", ".".join(["a-long-name"] * 15))
    as_party("cora", f"party replace dune {echo} --save change --proposer cora")
    acme, _, _, dune = cluster.run("member list")["members"]
    Path("change").write_text(Path("change").read_text().replace(reference(dune), reference(acme)))
    digest = cluster.run("proposal show change")["digest"]
    as_party("cora", f"proposal approve change --digest {digest} {signed_by('cora')}")
    assert "--digest" not in as_party("cora", "proposal submit change"), "that command would sign without showing anything"

    lines = as_party("acme", "proposal show cora/1").splitlines()
    rows = [line[start : start + 80] for line in lines for start in range(0, max(len(line), 1), 80)]
    screen = "".join(rows[-23:])
    assert "in the place of replica 0 (acme)" in screen and "acme stays a party, but LOSES its replica 0" in screen, lines

    # echo's replica never starts, so fern's must take the place that was meant for it.
    as_party("acme", f"party replace dune {echo} {APPROVED}")
    replaced = as_party("acme", f"party replace echo {new_party('fern', '127.0.0.1')} {APPROVED}")
    assert "in the place of replica 3 (dune)" in replaced and "was executed" in replaced, replaced
    print("an approver sees whose replica is replaced")


def main():
    os.environ.pop("QUORATE_CONFIG", None)
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory), contextlib.ExitStack() as resources:
        cluster = receipts.Cluster(resources)
        seen, made = check_table(cluster)
        check_lists(cluster)
        check_retired_keys(cluster, seen, made["history before the revocation"])
        check_forged_restore(cluster)
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory), contextlib.ExitStack() as resources:
        check_approvals(receipts.Cluster(resources))


if __name__ == "__main__":
    main()
