#!/usr/bin/env python3
"""Follows the pages about Rust in new Cargo projects outside the workspace, as a user of our crates would.

Usage: tests/external/outside.py [PAGE...]   `cargo xtask test outside` builds the binary `quorate` first

Such a project has neither our lock file nor our profiles, so it gets the newest version of every dependency. It also cannot
reach an internal crate, or a feature that only another member of the workspace enables.
"""

import os
import sys
import tempfile
from pathlib import Path

from tutorial import BLOCK, ROOT, Shell, Step, check, parse, run_page

GUIDE = "docs/guides/rust.md"
PAGES = [GUIDE, "docs/examples/service.md"]


def steps_of_testkit():
    """The guide to testing continues the guide's project, and the testkit's README continues its file of tests."""
    _, in_rust = (ROOT / "docs/guides/testing.md").read_text().split("## In Rust")
    [add_testkit] = [text for kind, text in BLOCK.findall(in_rust) if kind == "console"]
    tests = f"mkdir tests && cp {ROOT}/tests/cluster/testkit/guide.rs tests/attacks.rs && cargo test --test attacks\n"
    return [Step(0, "sh", add_testkit.replace("$ ", "")), Step(0, "sh", tests, "test result: ok. ...")]


def follow(name, resources):
    steps = parse((ROOT / name).read_text()) + (steps_of_testkit() if name == GUIDE else [])
    directory = Path(resources.enter_context(tempfile.TemporaryDirectory()))
    (directory / "home").mkdir()
    (directory / "home/quorate").symlink_to(ROOT)
    (directory / "quorate").symlink_to(Path(os.environ.get("QUORATE", ROOT / "target/debug/quorate")).resolve())
    # The projects share their compiled dependencies, but each one resolves them anew.
    environment = {"PATH": f"{directory}:{os.environ['PATH']}", "CARGO_BUILD_BUILD_DIR": str(ROOT / "target/outside")}
    shell = Shell(directory, directory / "home", environment)
    resources.callback(shell.kill)
    for step in steps:
        check(shell, step)
    print(f"{name}: all {len(steps)} blocks work as shown, outside the workspace")


if __name__ == "__main__":
    for page in sys.argv[1:] or PAGES:
        run_page(page, lambda resources: follow(page, resources))
