#!/usr/bin/env python3
"""Runs the commands of the README and of the guides, each page in one shell, and checks their output.

Usage: tests/external/tutorial.py [PAGE...]   these guides, or else all in PAGES, in temporary directories
       tests/external/tutorial.py --readme    the README, in this checkout; its commands build what they need

The guides use the binary in the variable QUORATE, or else target/debug/quorate.

The pages have these kinds of fenced blocks:

  sh               commands that must all succeed
  sh fails         the same, but the last command must fail
  sh repeat        a check without effects, which is repeated until it succeeds with the shown output
  sh first         the README's two commands: the demo, which is ended as with Ctrl-C, and `cargo test`, which the suite `regular` runs
  python           a program that must succeed; `python file NAME` is saved instead
  ... save NAME    a file that is saved under that name, or with `append` in place of `save` added to it
  rust file NAME   a quotation from that file, and so is `python from NAME`
  console          commands that are not run; `ini`, `toml` and `log` blocks are only shown, too
  text             lines that the previous block must print in this order, among others; `...` matches any text

The operators' guides name a host in each prompt, and tests/external/operators runs them. The pages about Rust need projects
of their own, which outside.py creates.

Only the ports are changed, to free ones. Both forms need etcdctl. The guides also need curl, etcd, jq and openssl, and
tests/external/python/install.sh must have run.
"""

import contextlib
import functools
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
PAGES = [
    "docs/start/tutorial.md",
    "docs/start/release.md",
    "docs/guides/access.md",
    "docs/guides/audit.md",
    "docs/guides/migrate.md",
    "docs/guides/python.md",
    "docs/guides/records.md",
    "docs/guides/testing.md",
    "docs/examples/balances.md",
    "docs/examples/log.md",
]
BLOCK = re.compile(r"^```([^\n]*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
PORT = re.compile(r"(?:(?<=127\.0\.0\.1:)|(?<=--admin-port )|(?<=http\.server ))\d+")
# A slow machine may change the primary at any time.
ROLE_AND_VIEW = re.compile(r"\b(primary|backup) \d+\b")
# Only a broken block takes this long, unless it has to compile Quorate.
DEADLINE_SECONDS = 300
BUILD_DEADLINE_SECONDS = 3600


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
        elif kind == "sh first":
            steps.append(demo_step(line, text))
        elif kind.startswith(("rust file ", "python from ")):
            if text not in (ROOT / kind.split()[-1]).read_text():
                raise TutorialError(f"line {line}: this block differs from {kind.split()[-1]}")
        elif kind == "python" or kind.startswith("python file "):
            command = "python3 -" if kind == "python" else f"cat >{kind.split()[-1]}"
            steps.append(Step(line, "sh", f"{command} <<'END'\n{text}END\n"))
        elif saved := re.fullmatch(r"\S+ (save|append) (\S+)", kind):
            redirection = ">" if saved[1] == "save" else ">>"
            steps.append(Step(line, "sh", f"cat {redirection}{saved[2]} <<'END'\n{text}END\n"))
        elif kind == "text" and steps and not steps[-1].shown:
            steps[-1].shown = text
        elif kind not in ("console", "ini", "toml", "log"):
            raise TutorialError(f"line {line}: this block is neither commands nor their output")
    if not steps:
        raise TutorialError("the page has no commands")
    return steps


def demo_step(line, text):
    """Runs the first of the README's two commands until it has printed its URL."""
    demo, tests = (command.partition("#")[0].strip() for command in text.splitlines())
    if tests != "cargo test":
        raise TutorialError(f"line {line}: the suite `regular` runs `cargo test`, and not `{tests}`")
    commands = f"""
        log=$(mktemp)
        {demo} >"$log" 2>&1 & demo=$!
        while kill -0 $demo && ! grep -q '^Console: ' "$log"; do sleep 0.1; done
        kill -INT $demo; wait $demo; cat "$log"; rm "$log"
    """
    return Step(line, "sh", commands.strip() + "\n", "Console: http://...\nAll replicas have stopped.")


def reserve_port(resources, port=0):
    """The kernel gives a bound port to nobody else, but a server with SO_REUSEADDR can listen on it."""
    holder = resources.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", port))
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
    """One bash in a process group of its own, which also contains all that it starts.

    `bash` is the command that starts it. Its commands read from the file descriptor `terminal`, if there is one.
    """

    def __init__(self, directory, home, variables, bash=("bash",), terminal=None):
        self.home = home
        self.input = f"&{terminal}" if terminal else "/dev/null"
        self.output = directory / "output"
        environment = {k: v for k, v in os.environ.items() if not k.startswith(("QUORATE", "ETCDCTL_"))}
        environment.update(variables, no_proxy="*", ETCDCTL_COMMAND_TIMEOUT=f"{DEADLINE_SECONDS}s")
        self.bash = subprocess.Popen(
            [*bash, "-o", "pipefail"], cwd=self.home, env=environment, text=True, preexec_fn=os.setpgrp,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, pass_fds=[terminal] if terminal else [],
        )
        self.run("trap 'failures=$((failures + 1))' ERR\n")

    def run(self, commands):
        """Returns how many commands failed, whether the last one did, and the output."""
        if "--command-timeout" in commands:
            # etcdctl refuses an option that is also in the environment.
            commands = commands.replace("etcdctl ", "env -u ETCDCTL_COMMAND_TIMEOUT etcdctl ")
        self.bash.stdin.write(
            f"failures=0\n{{\n{commands}last=$?\n}} <{self.input} >{shlex.quote(str(self.output))} 2>&1\n"
            "echo $failures $last\n"
        )
        self.bash.stdin.flush()
        deadline = BUILD_DEADLINE_SECONDS if "cargo " in commands else DEADLINE_SECONDS
        is_ready = select.select([self.bash.stdout], [], [], deadline)[0]
        result = self.bash.stdout.readline().split() if is_ready else []
        if not result:
            raise TutorialError(f"these commands hang, or are invalid:\n{commands}")
        return int(result[0]), result[1] != "0", self.output.read_text(errors="replace")

    def kill(self):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.bash.pid, signal.SIGKILL)
        self.bash.wait()


def judge(step, failures, has_last_failed, output):
    """Returns what is wrong with a result of `Shell.run`, or None."""
    if (failures, has_last_failed) != ((1, True) if step.kind == "sh fails" else (0, False)):
        problem = "only the last command must fail" if step.kind == "sh fails" else "a command failed"
    elif missing := find_missing_line(step.shown, output):
        problem = f"the output lacks this line:\n{missing}"
    else:
        return None
    return f"line {step.line}: {problem}\n\nCommands:\n{step.commands}\nOutput:\n{output}"


def check(shell, step):
    deadline = time.monotonic() + DEADLINE_SECONDS
    while problem := judge(step, *shell.run(step.commands)):
        if step.kind != "sh repeat" or time.monotonic() > deadline:
            for log in sorted(shell.home.glob("*/*.log")):
                print(f"== {log.name}", *log.read_text(errors="replace").splitlines()[-10:], sep="\n", file=sys.stderr)
            raise TutorialError(problem)
        time.sleep(0.1)


def read_with_free_ports(name, resources):
    page = (ROOT / name).read_text()
    ports = {port: reserve_port(resources) for port in set(PORT.findall(page))}
    return PORT.sub(lambda port: ports[port[0]], page)


def run_guide(name, binary, resources):
    steps = parse(read_with_free_ports(name, resources))
    directory = Path(resources.enter_context(tempfile.TemporaryDirectory()))
    (directory / "home").mkdir()
    (directory / "quorate").symlink_to(binary)
    path = f"{directory}:{ROOT}/scripts:{ROOT}/src/python/examples:{ROOT}/target/python/bin:{os.environ['PATH']}"
    shell = Shell(directory, directory / "home", {"PATH": path})
    resources.callback(shell.kill)
    for step in steps:
        check(shell, step)
    left = shell.run("jobs -r; ls -A\n")[2]
    if left:
        raise TutorialError(f"the last step does not clean up:\n{left}")
    print(f"{name}: all {len(steps)} blocks of commands work as shown")


def reserve_cluster_ports(resources):
    """Returns a value for --base-port. Four replicas use the four ports from it on, and those 100 higher."""
    for first in range(7100, 9900, 200):
        with contextlib.ExitStack() as holders, contextlib.suppress(OSError):
            for port in [*range(first, first + 4), *range(first + 100, first + 104)]:
                reserve_port(holders, port)
            resources.push(holders.pop_all())
            return str(first)
    raise TutorialError("no ports are free")


def run_readme(resources):
    if (ROOT / "config/cluster.toml").exists():
        raise TutorialError("its commands would delete the cluster in this checkout; run `scripts/cluster.sh reset` first")
    steps = parse(read_with_free_ports("README.md", resources))
    directory = Path(resources.enter_context(tempfile.TemporaryDirectory()))
    # Readers paste the blocks into a terminal, where a command that asks a question would hang.
    keyboard, terminal = os.openpty()
    resources.callback(os.close, keyboard)
    shell = Shell(directory, ROOT, {"QUORATE_PORT": reserve_cluster_ports(resources)}, terminal=terminal)
    # The replicas are not in the shell's process group.
    resources.callback(subprocess.run, [ROOT / "scripts/cluster.sh", "reset"], stdout=subprocess.DEVNULL)
    resources.callback(shell.kill)
    changes = shell.run("git status --porcelain\n")
    for step in steps:
        check(shell, step)
        if shell.run("git status --porcelain\n") != changes:
            raise TutorialError(f"line {step.line}: these commands change the output of `git status`")
    print(f"README.md: all {len(steps)} blocks of commands work as shown")


def run_page(name, run):
    try:
        with contextlib.ExitStack() as resources:
            run(resources)
    except TutorialError as error:
        sys.exit(f"{name}: {error}")


def main():
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, lambda *_: sys.exit(130))
    if not shutil.which("etcdctl"):
        sys.exit("the README and the guides need etcdctl; install the package etcd-client")
    if sys.argv[1:] == ["--readme"]:
        return run_page("README.md", run_readme)
    binary = Path(os.environ.get("QUORATE", ROOT / "target/debug/quorate")).resolve()
    if not binary.is_file():
        sys.exit(f"{binary} does not exist; run `cargo build`\n\n{__doc__}")
    for name in sys.argv[1:] or PAGES:
        run_page(name, functools.partial(run_guide, name, binary))


if __name__ == "__main__":
    main()
