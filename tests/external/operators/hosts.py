"""Hosts for the story: containers with systemd on one network, which run throwaway copies of this machine's programs.

Each party has a host for its replica, such as acme.example, and one for its Prometheus, such as acme-monitor.example. All
admin keys are on one further host, where each party has a user who can log in to the party's own hosts with SSH.
"""

import os
import pty
import re
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

from tutorial import DEADLINE_SECONDS, Shell, TutorialError

PARTIES = ["acme", "bolt", "cora", "dune", "echo", "fern", "delta"]
NAMES = ["acme", "bolt", "bolt-2", "cora", "cora-2", "dune", "dune-2", "echo", "fern", "delta", "admin"]
NAMES += [f"{party}-monitor" for party in PARTIES]
ADDRESSES = {name: f"10.0.0.{number}" for number, name in enumerate(NAMES, 1)} | {"stranger": "10.0.0.66"}
OVERLAID = ["usr", "etc", "var/lib/dpkg"]

SSH_SERVER = """[Service]
ExecStartPre=mkdir -p /etc/dropbear
ExecStart=dropbear -F -E -R -s
"""
SSH_CLIENT = "StrictHostKeyChecking accept-new\nLogLevel error\n"


def run(*command):
    result = subprocess.run(list(map(str, command)), stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if result.returncode != 0:
        raise TutorialError(f"{' '.join(map(str, command))} failed:\n{result.stdout}{result.stderr}")
    return result.stdout


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def wait_until(what, find_obstacle):
    """Waits until `find_obstacle` returns nothing. Only a broken story reaches the deadline."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while True:
        try:
            obstacle = find_obstacle()
        except (OSError, TutorialError) as error:
            obstacle = error
        if not obstacle:
            return
        if time.monotonic() > deadline:
            raise TutorialError(f"waited in vain until {what}: {obstacle}")
        time.sleep(0.2)


class TerminalShell(Shell):
    """A login shell whose commands can ask questions."""

    def __init__(self, directory, bash):
        self.keyboard, terminal = pty.openpty()
        super().__init__(directory, directory, {}, [*bash, "--login"], terminal)
        os.close(terminal)
        self.run("cd\n")

    def type(self, text):
        os.write(self.keyboard, text.encode())

    def __del__(self):
        # The whole story opens hundreds of shells, and `select` cannot wait for a file descriptor above 1023.
        self.bash.stdin.close()
        self.bash.stdout.close()
        os.close(self.keyboard)


class Network:
    """Starts hosts. The files below `image` are added to those of each host."""

    def __init__(self, directory):
        self.directory = directory
        self.image = directory / "image"
        self.hosts = {}
        # The shells of all hosts write their output here.
        self.outputs = directory / "outputs"
        self.outputs.mkdir()
        for part in OVERLAID:
            (self.image / part).mkdir(parents=True)
        names = "".join(f"{address} {name}.example\n" for name, address in ADDRESSES.items())
        write(self.image / "etc/hosts", f"127.0.0.1 localhost\n{names}")
        write(self.image / "etc/ssh/ssh_config", SSH_CLIENT)
        write(self.image / "usr/lib/systemd/system/login.service", SSH_SERVER)
        run("ip", "link", "add", "lan", "type", "bridge")
        run("ip", "address", "add", "10.0.0.254/24", "dev", "lan")
        run("ip", "link", "set", "lan", "up")

    def start(self, name):
        self.hosts[name] = Host(self, name)
        return self.hosts[name]

    def rename(self, name, address):
        """Lets the name of a host lead to another address, on the running hosts and on later ones."""
        for file in [self.image / "etc/hosts", *(host.path("/etc/hosts") for host in self.hosts.values())]:
            file.write_text(re.sub(rf"^\S+(?= {name}\.example$)", address, file.read_text(), flags=re.M))

    def destroy(self, name):
        """The host vanishes with all its files, and does not even close its connections."""
        run("ip", "link", "delete", name)
        run("podman", "rm", "--force", "--time", "0", name)
        del self.hosts[name]


class Host:
    def __init__(self, network, name):
        self.name = name
        self.address = ADDRESSES[name]
        self.outputs = network.outputs
        self.connect()
        root = self.create_root(network)
        run(
            "podman", "run", "--detach", "--name", name, "--hostname", name, "--no-hosts", "--systemd", "always",
            "--network", f"ns:/run/netns/{name}", "--volume", f"{self.outputs}:{self.outputs}",
            "--cap-add", "SYS_ADMIN,SYS_PTRACE", "--security-opt", "seccomp=unconfined",
            "--security-opt", "apparmor=unconfined", "--security-opt", "unmask=ALL",
            "--rootfs", root, "/lib/systemd/systemd", "--unit=basic.target",
        )
        self.pid = run("podman", "inspect", "--format", "{{.State.Pid}}", name).strip()
        self.root = Path(f"/proc/{self.pid}/root")
        wait_until(f"{name} has booted", lambda: self.run("systemctl is-active basic.target") != "active\n")
        # Credentials need shared mounts. Outside a container, systemd sees to that by itself.
        self.run("mount --make-rshared / && systemctl start login")

    def connect(self):
        run("ip", "netns", "add", self.name)
        run("ip", "link", "add", self.name, "type", "veth", "peer", "name", "eth0", "netns", self.name)
        run("ip", "link", "set", self.name, "master", "lan", "up")
        self.ip("address", "add", f"{self.address}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            self.ip("link", "set", device, "up")

    def create_root(self, network):
        files = network.directory / "hosts" / self.name
        root = files / "root"
        for part in OVERLAID:
            for directory in ("root", "upper", "scratch"):
                (files / directory / part).mkdir(parents=True)
            layers = f"lowerdir={network.image / part}:/{part},upperdir={files}/upper/{part},workdir={files}/scratch/{part}"
            run("mount", "-t", "overlay", "overlay", root / part, "-o", layers)
        for link in map(Path, ["/bin", "/sbin", "/lib", "/lib64"]):
            if link.is_symlink():
                (root / link.name).symlink_to(link.readlink())
        for directory in ("home", "root", "var/log", "var/backups"):
            (root / directory).mkdir()
        run("mkdir", "-m", "1777", root / "var/tmp")

        # The host must get none of this machine's services and settings, nor a Quorate that is installed here.
        unwanted = ["etc/systemd/system/*", "etc/profile.d/*", "etc/fstab", "etc/quorate", "usr/sbin/policy-rc.d"]
        run("sh", "-c", f"cd {root} && rm -rf {' '.join(unwanted)} usr/local/bin/quorate")
        return root

    def ip(self, *arguments):
        """Changes the host's network from outside, as its provider would."""
        run("ip", "-netns", self.name, *arguments)

    def enter(self, user):
        """The start of a command line that runs a program on this host."""
        home = "/root" if user == "root" else f"/home/{user}"
        become_user = ["setpriv", "--reuid", user, "--regid", user, "--init-groups"]
        environment = ["env", "-i", f"HOME={home}", "PATH=/usr/sbin:/usr/bin", "LANG=C.UTF-8"]
        return ["nsenter", "--target", self.pid, "--mount", "--net", "--pid", "--uts", "--ipc", *environment, *become_user]

    def run(self, script, user="root"):
        """Runs commands that are in no guide, such as those that cause a fault."""
        return run(*self.enter(user), "bash", "--login", "-e", "-o", "pipefail", "-c", f"cd\n{script}")

    def open_shell(self, user="root"):
        directory = Path(tempfile.mkdtemp(dir=self.outputs))
        directory.chmod(0o777)
        return TerminalShell(directory, [*self.enter(user), "bash"])

    def path(self, name):
        return self.root / str(name).lstrip("/")

    def receive(self, source, directory, user="root"):
        """A file arrives by mail, or in some other way that the guides leave open."""
        target = Path(directory) / source.name
        shutil.copy(source, self.path(target))
        self.run(f"chown {user}: {target}")
