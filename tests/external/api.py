#!/usr/bin/env python3
"""Compares the public Rust API with that of an earlier commit, by default the previous release.

Usage: tests/external/api.py [COMMIT]    needs cargo-semver-checks; `cargo xtask test api` installs it

cargo-semver-checks does not follow a re-export into another crate. So this script also checks the crates that define the
re-exported types, and ignores the findings about all their other items.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

PUBLIC_CRATES = {
    "quorate": ["src/cli/lib.rs"],
    "quorate-client": ["src/runtime/client/lib.rs", "src/runtime/client/verify/mod.rs"],
    "quorate-node": ["src/runtime/node/lib.rs"],
    "quorate-service": ["src/protocol/service/lib.rs"],
    "quorate-testkit": ["src/testing/testkit/lib.rs"],
}

# Only at the start of a line, because the modules `internal` and `unstable` promise nothing.
REEXPORT = re.compile(r"^pub use quorate_(\w+)::([^;]*);", re.MULTILINE)

# The exit code of cargo-semver-checks when it has run, and has found a breaking change.
HAS_FINDINGS = 100


def find_reexports():
    """Returns the names that the public crates re-export from each other crate."""
    names = {}
    for file in (file for files in PUBLIC_CRATES.values() for file in files):
        for crate, items in REEXPORT.findall(Path(file).read_text()):
            names.setdefault(f"quorate-{crate}", set()).update(re.findall(r"\b[A-Z]\w*", items))
    return {crate: found for crate, found in names.items() if crate not in PUBLIC_CRATES}


def find_breaking_changes(crate, commit):
    if subprocess.run(["git", "grep", "--quiet", f'^name = "{crate}"', commit, "--", "Cargo.lock"]).returncode != 0:
        print(f"{crate} is new since {commit}: compare the types that have moved into it by hand", file=sys.stderr)
        return []
    command = ["cargo", "semver-checks", "--package", crate, "--baseline-rev", commit, "--default-features"]
    if crate == "quorate-client":
        command += ["--features", "ledger"]
    result = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    if result.returncode not in (0, HAS_FINDINGS):
        sys.exit(f"cargo-semver-checks could not check {crate}: see its message above")
    sections = re.findall(r"^--- failure (\w+).*?^Failed in:\n((?:  [^\n]*\n)+)", result.stdout, re.MULTILINE | re.DOTALL)
    return [f"{rule}: {line.strip()}" for rule, lines in sections for line in lines.splitlines()]


def main():
    os.chdir(Path(__file__).resolve().parents[2])
    previous_release = Path("tests/releases.txt").read_text().split()[-1]
    commit = sys.argv[1] if len(sys.argv) > 1 else previous_release

    findings = [finding for crate in PUBLIC_CRATES for finding in find_breaking_changes(crate, commit)]
    for crate, names in sorted(find_reexports().items()):
        for finding in find_breaking_changes(crate, commit):
            if names & set(re.findall(r"\w+", finding)):
                findings.append(finding)
    if findings:
        sys.exit("\n".join([*findings, "These changes break the public API: undo them, or raise the version further."]))
    print(f"The version number allows all changes of the public API since {commit}.")


if __name__ == "__main__":
    main()
