#!/usr/bin/env python3
"""Checks that the simulator finds the seeded bugs of tests/search/seeded-bugs.

Builds one simulator that contains all of them: each function that a patch changes gets one body for
each bug. The environment variable SEEDED_BUG selects the bug. Then each bug is simulated until a seed
violates an invariant: first with random seeds, then with directed schedules. For a bug that neither
finds, the tests run, and the first that fails is named.

Exits with 1 if neither finds a bug, and with 2 if a patch does not apply or the code does not build or fails without a bug.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import time
from collections import Counter, defaultdict
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
PATCHES = ROOT / "tests/search/seeded-bugs"
WORK = ROOT / "target/seeded-bugs"
SOURCE = WORK / "source"

VISIBILITY = re.compile(r"\bpub(\(\w+\))? ")
FUNCTION = re.compile(r"^( *)(pub(\(\w+\))? )?(const )?(async )?fn ")
# Lines outside of functions that a patch may add without an effect on other bugs.
HARMLESS = re.compile(r"^\s*(//.*|use .*|#\[.*\])?$")

# Appended to quorate-core, on which all other crates depend.
SWITCH = """
extern crate self as quorate_core;

/// The number of the active seeded bug.
pub fn seeded_bug() -> u32 {
    static BUG: std::sync::LazyLock<u32> = std::sync::LazyLock::new(|| {
        let number = std::env::var("SEEDED_BUG").expect("SEEDED_BUG selects a bug");
        number.parse().expect("SEEDED_BUG is a number")
    });
    *BUG
}
"""


class Unsupported(Exception):
    """A patch that this script cannot apply."""


def split(text):
    """Splits formatted code into lines and functions: (header, body), each a list of lines."""
    lines = text.split("\n")
    parts, at = [], 0
    while at < len(lines):
        function = FUNCTION.match(lines[at])
        if not function:
            parts.append(lines[at])
            at += 1
            continue
        body = at
        while not lines[body].endswith(("{", ";", "}")):
            body += 1
        if not lines[body].endswith("{"):
            parts.extend(lines[at : body + 1])
            at = body + 1
            continue
        end = lines.index(function.group(1) + "}", body)
        parts.append((lines[at : body + 1], lines[body + 1 : end]))
        at = end
    return parts


def functions(parts):
    """The place and key of each function. The key does not depend on visibility."""
    seen = Counter()
    for place, part in enumerate(parts):
        if isinstance(part, tuple):
            header = VISIBILITY.sub("", " ".join(line.strip() for line in part[0]))
            seen[header] += 1
            yield place, (header, seen[header])


def other_code(parts):
    """The code outside of functions that must not change."""
    lines = (VISIBILITY.sub("", part) for part in parts if isinstance(part, str))
    return [line for line in lines if not HARMLESS.match(line)]


class File:
    """A source file with the bodies that the bugs give to its functions."""

    def __init__(self, path):
        self.path = path
        self.parts = split(path.read_text())
        self.bodies = defaultdict(list)

    def text(self):
        lines = []
        for part in self.parts:
            lines.extend([part] if isinstance(part, str) else part[0] + part[1])
        return "\n".join(lines)

    def add(self, bug, text):
        """Adds the changed functions of a patched text as bodies of this bug."""
        parts = split(text)
        # Functions that the patch adds stay; those that it changes get the original body back.
        originals = {key: self.parts[place][1] for place, key in functions(self.parts)}
        added = [place for place, key in functions(parts) if key not in originals]
        ends = [place + 1 for place in added]
        rest = [part for place, part in enumerate(parts) if place not in ends]
        if other_code(rest) != other_code(self.parts):
            raise Unsupported("it changes code outside of functions")
        for place, key in functions(parts):
            header, body = parts[place]
            if body != originals.get(key, body):
                if "-> impl" in key[0] or "const fn" in key[0]:
                    raise Unsupported(f"it changes a function that cannot have a switch: {key[0]}")
                self.bodies[key].append((bug, body))
                parts[place] = (header, originals[key])
        self.parts = parts

    def write(self):
        """Writes the file with a switch in each changed function."""
        for place, key in functions(self.parts):
            header, body = self.parts[place]
            if key in self.bodies:
                arms = [f"{bug} => {{\n" + "\n".join(lines) + "\n}" for bug, lines in self.bodies[key]]
                arms.append("_ => {\n" + "\n".join(body) + "\n}")
                self.parts[place] = (header, ["match quorate_core::seeded_bug() {", *arms, "}"])
        self.path.write_text(self.text())


def read_patch(name):
    return (PATCHES / f"{name}.patch").read_text()


def simulator_options(name):
    """The options in the patch's line "Simulate with: ...", if it has one."""
    line = re.search(r"^Simulate with: (.*)", read_patch(name), re.MULTILINE)
    return line[1].split() if line else []


def apply_patches(names):
    """Writes sources that contain all bugs. Returns the number of each, and the errors."""
    files, numbers, errors = {}, {}, {}
    for number, name in enumerate(names, start=1):
        patch = read_patch(name)
        paths = re.findall(r"^\+\+\+ b/(\S+)", patch, re.MULTILINE)
        for path in paths:
            files.setdefault(path, File(SOURCE / path))
        command = ["patch", "-d", SOURCE, "-p1", "-s", "-f", "-F0", "--no-backup-if-mismatch", "-r", "-"]
        result = subprocess.run(command, input=patch, text=True, capture_output=True, check=False)
        try:
            if result.returncode != 0:
                raise Unsupported("it does not apply: " + result.stdout.strip())
            for path in paths:
                files[path].add(number, files[path].path.read_text())
            numbers[name] = number
        except Unsupported as error:
            errors[name] = str(error)
        for path in paths:
            files[path].path.write_text(files[path].text())
    for file in files.values():
        file.write()
    with open(SOURCE / "src/protocol/core/lib.rs", "a") as library:
        library.write(SWITCH)
    return numbers, errors


def cargo(*arguments, **environment):
    """Runs cargo on the sources that contain all bugs."""
    command = ["cargo", *arguments]
    environment |= {"CARGO_TARGET_DIR": str(WORK / "target")}
    environment |= {"CARGO_PROFILE_RELEASE_DEBUG": "0", "CARGO_PROFILE_DEV_DEBUG": "0"}
    return subprocess.run(command, cwd=SOURCE, env=os.environ | environment, capture_output=True, text=True, check=False)


def build(*arguments):
    """Builds a part of the code with all seeded bugs."""
    result = cargo(*arguments)
    if result.returncode != 0:
        print(f"{result.stderr}\nthe code with all seeded bugs does not build", file=sys.stderr)
        sys.exit(2)


def simulate(number, limit, *arguments):
    """Simulates until a run violates an invariant. Returns its description, or None.

    Raises TimeoutExpired after `limit` seconds.
    """
    command = [WORK / "target/release/quorate-sim", *arguments]
    environment = os.environ | {"SEEDED_BUG": str(number)}
    result = subprocess.run(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=limit, check=False
    )
    output = result.stdout.decode(errors="replace")
    found = re.findall(r"^(?:seed|schedule) [\d.]+(?: violates |: a replica panicked).*", output, re.MULTILINE)
    # With 13, all invariants held and only coverage is missing, which does not expose a bug.
    if result.returncode in (0, 13):
        return None
    if result.returncode == 2:
        print(f"{output}\nthe simulator refuses the arguments {arguments}", file=sys.stderr)
        sys.exit(2)
    return found[-1][:100] if found else f"exit code {result.returncode}: {output[-200:]}"


def require_no_violation_without_a_bug(limit):
    """The control: without it, a broken simulator would seem to find every bug."""
    try:
        failure = simulate(0, limit, "--seeds", "0..20")
    except subprocess.TimeoutExpired:
        failure = f"no result within {limit} s"
    if failure:
        print(f"the simulator fails without a seeded bug: {failure}", file=sys.stderr)
        sys.exit(2)


def search(name, number, options):
    """Simulates a bug with random seeds, then with directed schedules. Returns whether it was found, and a line about it."""
    random_seeds = ["--seeds", f"0..{options.seeds}", *simulator_options(name)]
    directed_schedules = ["--seeds", "0..2", "--search", str(options.search)]
    miss = "NOT FOUND"
    for arguments in [random_seeds, directed_schedules]:
        try:
            if violation := simulate(number, options.seconds, *arguments):
                return True, violation
        except subprocess.TimeoutExpired:
            miss = f"NOT FOUND before the time ran out; allow more than --seconds {options.seconds}"
    return False, miss


def failed_test(number):
    """The first test that fails with this bug, or None."""
    slow = ["--lib", "--test=rules", "--test=statements", "--test=execution", "--test=messages", "--", "--ignored"]
    # Without optimization, these take many minutes.
    slow += ["--skip=_at_every_place", "--skip=_at_any_place", "--skip=_at_many_places"]
    for selection in (["--tests"], slow):
        output = cargo("test", *selection, SEEDED_BUG=str(number)).stdout
        if failed := re.search(r"^test (\S+) .*FAILED$", output, re.MULTILINE):
            return failed[1]
    return None


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=1000, help="maximum seeds for each bug [1000]")
    parser.add_argument("--search", type=int, default=200, help="schedules in each of two searches [200]")
    parser.add_argument("--seconds", type=int, default=600, help="maximum time of each simulation [600]")
    parser.add_argument("--no-tests", action="store_true", help="run only the simulator")
    parser.add_argument("names", nargs="*", metavar="NAME", help="names of bugs [all]")
    options = parser.parse_args()
    names = options.names or sorted(patch.stem for patch in PATCHES.glob("*.patch"))
    if not names:
        parser.error(f"{PATCHES} has no patches")

    shutil.rmtree(SOURCE, ignore_errors=True)
    SOURCE.mkdir(parents=True)
    for name in ["config", "docs", "scripts", "src", "tests"]:
        shutil.copytree(ROOT / name, SOURCE / name, ignore=shutil.ignore_patterns("target"))
    for name in ["Cargo.toml", "Cargo.lock", "README.md"]:
        shutil.copy(ROOT / name, SOURCE)
    numbers, errors = apply_patches(names)
    for name, error in errors.items():
        print(f"{name:<52} {error}", flush=True)
    build("build", "--quiet", "--release", "--package", "quorate-sim")

    require_no_violation_without_a_bug(options.seconds)

    missed = []
    for name, number in numbers.items():
        began = time.monotonic()
        is_found, line = search(name, number, options)
        if not is_found:
            missed.append(name)
        print(f"{name:<52} {time.monotonic() - began:4.0f} s  {line}", flush=True)
    if missed and not options.no_tests:
        build("test", "--no-run", "--tests")
    unseen = len(missed) if options.no_tests else 0
    for name in [] if options.no_tests else missed:
        test = failed_test(numbers[name])
        unseen += test is None
        print(f"{name:<52} {test or 'NO TEST FAILS'}", flush=True)
    print(f"{len(names)} bugs: the simulator found {len(numbers) - len(missed)}, tests found {len(missed) - unseen}")
    print(f"{unseen} not found, {len(errors)} not applied")
    sys.exit(2 if errors else 1 if unseen else 0)


if __name__ == "__main__":
    main()
