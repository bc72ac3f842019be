"""The fixture `quorate`. pytest finds it as soon as this package is installed.

    @pytest.mark.quorate(byzantine={"cora": "client-liar"})
    def test_price(quorate):
        quorate.client("acme").put("acme/price", "42")
"""

import re
import subprocess
from collections.abc import Generator, Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from . import Client, Question, Verdict, dev, verify


class Cluster(dev.DevCluster):
    """Four new replicas, for one test."""

    def __init__(
        self,
        resources: ExitStack,
        *options: str,
        byzantine: Mapping[str, str] | None = None,
        allow_idle: bool = False,
    ) -> None:
        options += tuple(f"--byzantine={replica}={behaviour}" for replica, behaviour in (byzantine or {}).items())
        super().__init__(resources.enter_context(dev.start(*options, judge=False)).printed)
        self._resources = resources
        self._allow_idle = allow_idle

    def config(self, party: str | None = None) -> str:
        """The file of a party's client, which writes under the party's name. By default, that of a client with all rights."""
        return str((self.printed if party is None else self.printed["parties"][party])["config"])

    def client(self, party: str | None = None, *, timeout: float | None = None) -> Client:
        """A client with that `config`. It is closed after the test."""
        return self._resources.enter_context(Client(self.config(party), timeout=timeout))

    def verify(self, receipt: bytes, question: Question) -> Verdict:
        """Verifies a receipt of this cluster."""
        config = Path(self.config())
        settings = dict(re.findall(r'^(\w+) = "(.*)"$', config.read_text(), re.MULTILINE))
        return verify(receipt, question, cluster=config.parent / settings["cluster"], cluster_id=settings["cluster_id"])

    def govern(self, *command: str) -> None:
        """Runs a command with the approval of all parties, e.g. `govern("policy", "set", "names/", "owned")`."""
        keys = [f"--admin-key={party['admin_key']}" for party in self.printed["parties"].values()]
        subprocess.run([dev.QUORATE, *command, *keys, "--config", self.config("acme"), "--timeout=2m"], check=True)


CLUSTER = pytest.StashKey[Cluster]()


@pytest.fixture
def quorate(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A new cluster, as the mark `quorate` describes it. The test fails unless the cluster's verdict passes."""
    # The marks of the module, the class and the test add up, and the closest one wins.
    marks = list(request.node.iter_markers("quorate"))[::-1]
    options = [option for mark in marks for option in mark.args]
    keywords = {name: value for mark in marks for name, value in mark.kwargs.items()}
    with ExitStack() as resources:
        cluster = Cluster(resources, *options, **keywords)
        request.node.stash[CLUSTER] = cluster
        yield cluster


def pytest_configure(config: pytest.Config) -> None:
    usage = "quorate(*options, byzantine={replica: behaviour}, allow_idle=False)"
    config.addinivalue_line("markers", f"{usage}: the cluster of the fixture `quorate`, with options of `quorate dev`")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, Any, None]:
    """In the fixture's teardown, a bad verdict would leave the test listed as passed."""
    yield
    if cluster := item.stash.get(CLUSTER, None):
        cluster.require_verdict(allow_idle=cluster._allow_idle)
