#!/usr/bin/env python3
"""Checks that the binary and scripts/verify-receipt.py agree on the fixtures' receipts and on mutants of them.

Usage: tests/external/receipts.py [BINARY]
"""

import importlib.util
import json
import random
import re
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FACTS = ["client", "client_name", "party", "seq", "cluster"]
FLIPS, VOTE_BYTES = 150, 66
# What the script must say about the operation of each fixture.
OPERATIONS = {
    "receipt": {"operation": "put", "outcome": "done", "key": "invoice", "value": "paid"},
    "receipt-of-consent": {"operation": "propose", "outcome": "done", "status": "executed", "consents": ["admin-0"],
                           "edits": [{"key": "deal/fee", "value": "100", "replaces": 0}]},
    "receipt-of-refusal": {"operation": "put", "outcome": "refused", "key": None, "value": None},
}

sys.dont_write_bytecode = True
spec = importlib.util.spec_from_file_location("verifier", ROOT / "scripts/verify-receipt.py")
verifier = importlib.util.module_from_spec(spec)
spec.loader.exec_module(verifier)


def mutate(receipt, rng):
    """Yields pairs of a description and a mutant."""
    fields = []

    class FieldRecorder(verifier.Reader):
        def take(self, size):
            fields.append(range(self.offset, self.offset + size))
            return super().take(size)

    votes_start = len(receipt) - VOTE_BYTES * len(verifier.read_file(FieldRecorder(receipt)).votes)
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


def judge(binary, receipt, cluster, directory, case):
    """Returns the facts on which both verifiers agree, or None if both reject the receipt."""
    (directory / "receipt").write_bytes(receipt)
    (directory / "cluster.toml").write_text(cluster)
    command = [binary, "receipt", "verify", directory / "receipt", "--cluster", directory / "cluster.toml"]
    run = subprocess.run([*command, "-o", "json"], capture_output=True, text=True, errors="replace", timeout=60)
    # A changed header may name another protocol version.
    if run.returncode not in (0, 4) and "this receipt has protocol version" not in run.stderr:
        sys.exit(f"{case}: the binary exited with {run.returncode}: {run.stderr.strip()}")
    by_binary = {fact: json.loads(run.stdout)["proven"][fact] for fact in FACTS} if run.returncode == 0 else None
    try:
        proven = verifier.verify(receipt, tomllib.loads(cluster))
        by_script, reason = {fact: proven[fact] for fact in FACTS}, None
    except verifier.InvalidReceipt as error:
        by_script, reason = None, error
    if by_binary != by_script:
        sys.exit(f"{case}: the verifiers disagree\n"
                 f"  binary: {by_binary or run.stderr.strip()}\n  script: {by_script or reason}")
    return by_script


def check_version_1_is_refused(current):
    old = ROOT / "tests/fixtures/refused-v1"
    for receipt, cluster in [(old, old), (old, current), (current, old)]:
        command = [sys.executable, ROOT / "scripts/verify-receipt.py", receipt / "receipt", cluster / "cluster.toml"]
        run = subprocess.run(command, capture_output=True, text=True, timeout=60)
        if run.returncode != 7 or "has protocol version 1" not in run.stderr:
            sys.exit(f"version 1: the script exited with {run.returncode}: {run.stderr.strip()}")


def main(binary, directory):
    paths = sorted(ROOT.glob("tests/fixtures/v*/cluster/receipt*")) or sys.exit("no receipts in tests/fixtures")
    check_version_1_is_refused(paths[0].parent)
    # A transaction whose comparison failed has a result that is no refusal, either.
    assert verifier.describe((1).to_bytes(8, "little"), bytes(16), [])["outcome"] == "not interpreted"
    mutants = valid = 0
    for path in paths:
        receipt, complete = path.read_bytes(), path.with_name("cluster.toml").read_text()
        stripped = re.sub(r"(?ms)^\[\[epoch\]\].*?(?=^\[|\Z)", "", complete)
        assert tomllib.loads(stripped) == {k: v for k, v in tomllib.loads(complete).items() if k != "epoch"}
        shown = verifier.verify(receipt, tomllib.loads(complete))
        if any(shown.get(fact) != value for fact, value in OPERATIONS[path.name].items()):
            sys.exit(f"{path}: the script shows {shown}")
        for variant, cluster in [("with epochs", complete), ("without epochs", stripped)]:
            case = f"{path.relative_to(ROOT)}, {variant}"
            facts = judge(binary, receipt, cluster, directory, case) or sys.exit(f"{case}: both verifiers reject it")
            for change, mutant in mutate(receipt, random.Random(case)):
                verdict = judge(binary, mutant, cluster, directory, f"{case}, {change}")
                if verdict not in (None, facts):
                    sys.exit(f"{case}, {change}: valid with other facts: {verdict}")
                mutants, valid = mutants + 1, valid + (verdict is not None)
    print(f"both verifiers agree on {len(paths)} receipt(s) and {mutants} mutants, of which {valid} are still valid")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(sys.argv[1] if len(sys.argv) > 1 else ROOT / "target/debug/quorate", Path(temporary))
