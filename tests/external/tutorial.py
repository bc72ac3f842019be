#!/usr/bin/env python3
"""Runs the commands of the tutorial and of the release guide, each in one shell and a temporary directory, and checks their output.

Usage: tests/external/tutorial.py [BINARY]      target/debug/quorate by default

The pages have these kinds of fenced blocks:

  sh          commands that must all succeed
  sh fails    the same, but the last command must fail
  sh repeat   a check without effects, which is repeated until it succeeds with the shown output
  python      a program that must succeed; `python file NAME` is saved instead
  text        lines that the previous block must print in this order, among others; `...` matches any text

Only the ports are changed, to free ones. Needs etcdctl.
"""

import contextlib
import os
import re
import select
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGES = ["docs/tutorial.md", "docs/release-guide.md"]
BLOCK = re.compile(r"^```([^\n]*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
PORT = re.compile(r"(?:(?<=127\.0\.0\.1:)|(?<=--admin-port ))\d+")
# A slow machine may change the primary at any time.
ROLE_AND_VIEW = re.compile(r"\b(primary|backup) \d+\b")
# Only a broken block takes this long.
DEADLINE_SECONDS = 300


class TutorialError(Exception):
    pass


@dataclass
class Step:
    line: int
    kind: str
    commands: str
    shown: str = ""


def parse(page):
    steps = []
    for block in BLOCK.finditer(page):
        kind, text = block.groups()
        line = page.count("\n", 0, block.start()) + 1
        if kind in ("sh", "sh fails", "sh repeat"):
            steps.append(Step(line, kind, text))
        elif kind == "python" or kind.startswith("python file "):
            command = "python3 -" if kind == "python" else f"cat >{kind.split()[-1]}"
            steps.append(Step(line, "sh", f"{command} <<'END'\n{text}END\n"))
        elif kind == "text" and steps and not steps[-1].shown:
            steps[-1].shown = text
        else:
            raise TutorialError(f"line {line}: this block is neither commands nor their output")
    if not steps:
        raise TutorialError("the page has no commands")
    return steps


def reserve_port(resources):
    """The kernel gives a bound port to nobody else, but a server with SO_REUSEADDR can listen on it."""
    holder = resources.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return str(holder.getsockname()[1])


def normalise(line):
    return ROLE_AND_VIEW.sub("ROLE VIEW", " ".join(line.split()))


def find_missing_line(shown, output):
    # Each search continues after the previous match.
    printed = map(normalise, output.splitlines())
    for line in shown.splitlines():
        pattern = ".*".join(map(re.escape, normalise(line).split("...")))
        if not any(re.fullmatch(pattern, candidate) for candidate in printed):
            return line
    return None


class Shell:
    """One bash in a process group of its own, which also contains all that it starts."""

    def __init__(self, directory, binary):
        self.home, self.output = directory / "home", directory / "output"
        self.home.mkdir()
        (directory / "quorate").symlink_to(binary)
        environment = {k: v for k, v in os.environ.items() if not k.startswith(("QUORATE_", "ETCDCTL_"))}
        environment.update(PATH=f"{directory}:{ROOT}/scripts:{os.environ['PATH']}", no_proxy="*")
        environment.update(ETCDCTL_COMMAND_TIMEOUT=f"{DEADLINE_SECONDS}s")
        self.bash = subprocess.Popen(
            ["bash", "-o", "pipefail"], cwd=self.home, env=environment, text=True, preexec_fn=os.setpgrp,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
        )
        self.run("trap 'failures=$((failures + 1))' ERR\n")

    def run(self, commands):
        """Returns how many commands failed, whether the last one did, and the output."""
        self.bash.stdin.write(
            f"failures=0\n{{\n{commands}last=$?\n}} </dev/null >{shlex.quote(str(self.output))} 2>&1\n"
            "echo $failures $last\n"
        )
        self.bash.stdin.flush()
        is_ready = select.select([self.bash.stdout], [], [], DEADLINE_SECONDS)[0]
        result = self.bash.stdout.readline().split() if is_ready else []
        if not result:
            raise TutorialError(f"these commands hang, or are invalid:\n{commands}")
        return int(result[0]), result[1] != "0", self.output.read_text(errors="replace")

    def kill(self):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.bash.pid, signal.SIGKILL)
        self.bash.wait()


def attempt(shell, step):
    """Returns what is wrong, or None."""
    failures, has_last_failed, output = shell.run(step.commands)
    if (failures, has_last_failed) != ((1, True) if step.kind == "sh fails" else (0, False)):
        problem = "only the last command must fail" if step.kind == "sh fails" else "a command failed"
    elif missing := find_missing_line(step.shown, output):
        problem = f"the output lacks this line:\n{missing}"
    else:
        return None
    return f"line {step.line}: {problem}\n\nCommands:\n{step.commands}\nOutput:\n{output}"


def check(shell, step):
    deadline = time.monotonic() + DEADLINE_SECONDS
    while problem := attempt(shell, step):
        if step.kind != "sh repeat" or time.monotonic() > deadline:
            for log in sorted(shell.home.glob("*/*.log")):
                print(f"== {log.name}", *log.read_text(errors="replace").splitlines()[-10:], sep="\n", file=sys.stderr)
            raise TutorialError(problem)
        time.sleep(0.1)


def run(name, binary, resources):
    page = (ROOT / name).read_text()
    ports = {port: reserve_port(resources) for port in set(PORT.findall(page))}
    steps = parse(PORT.sub(lambda port: ports[port[0]], page))
    shell = Shell(Path(resources.enter_context(tempfile.TemporaryDirectory())), binary)
    resources.callback(shell.kill)
    for step in steps:
        check(shell, step)
    left = shell.run("jobs -r; ls -A\n")[2]
    if left:
        raise TutorialError(f"the last step does not clean up:\n{left}")
    print(f"{name}: all {len(steps)} blocks of commands work as shown")


def main():
    binary = Path(sys.argv[1] if len(sys.argv) > 1 else ROOT / "target/debug/quorate").resolve()
    if not binary.is_file():
        sys.exit(f"{binary} does not exist; run `cargo build`\n\n{__doc__}")
    if not shutil.which("etcdctl"):
        sys.exit("the tutorial needs etcdctl; install the package etcd-client")
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, lambda *_: sys.exit(130))
    for name in PAGES:
        try:
            with contextlib.ExitStack() as resources:
                run(name, binary, resources)
        except TutorialError as error:
            sys.exit(f"{name}: {error}")


if __name__ == "__main__":
    main()
