"""What readers get, while each honest party runs its signer. cora's replica, client and TUF key are hostile."""

import itertools
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from conftest import HONEST, LIFETIME, PERIOD, wait_for
from publish_tuf import FileList
from tuf.api.metadata import Metadata

pytestmark = pytest.mark.quorate(byzantine={"cora": "client-liar"})
YEAR = 365 * 86400


def current_version():
    return int(time.time()) // PERIOD * PERIOD


def releases(consortium):
    return {item.key.decode().removeprefix("releases/"): item.value for item in consortium.clients["cora"].items("releases/")}


def posts_until_now(consortium, party, watch):
    last = consortium.clients["cora"].get(f"{party}/tuf").modified
    posts = set()
    for event in watch:
        posts.add(event.item.value)
        if event.revision == last:
            return posts


@contextmanager
def repeating(action):
    """Runs the action again and again during the block."""
    is_done = threading.Event()

    def repeat():
        action()
        while not is_done.wait(0.1):
            action()

    with ThreadPoolExecutor() as pool:
        running = pool.submit(repeat)
        try:
            yield
        finally:
            is_done.set()
        running.result()


def junk(_):
    return itertools.cycle([b"", b"\xff", bytes(192), b"[" * 100_000])


def forgeries(consortium):
    """Signatures by cora's key of a back door, of a huge version and of a far expiry, and acme's signatures as its own."""
    signer = consortium.signer("cora")
    while True:
        files = releases(consortium)
        version = current_version()
        yield FileList({"1.0": b"evil"}, version, version + LIFETIME).sign(signer)
        yield FileList(files, 2**53, version + LIFETIME).sign(signer)
        yield FileList(files, version, version + YEAR).sign(signer)
        if posted := consortium.clients["cora"].get("acme/tuf"):
            yield posted.value


def retractions(consortium):
    """Valid signatures, which cora replaces at once."""
    signer = consortium.signer("cora")
    while True:
        files = releases(consortium)
        version = current_version()
        yield FileList(files, version, version + LIFETIME).sign(signer)
        yield b"retracted"


def posting(consortium, attack):
    posts = attack(consortium)
    return repeating(lambda: consortium.clients["cora"].put("cora/tuf", next(posts)))


@pytest.mark.quorate(byzantine={})
@pytest.mark.parametrize(("behaviour", "attack"), [("silent", junk), ("client-deceiver", forgeries), ("equivocating", retractions)])
def test_readers_follow_releases_and_withdrawals(consortium, behaviour, attack):
    # An equivocating primary is replaced at its first lie, so it must not meet the set-up.
    consortium.cluster.corrupt("cora", behaviour)
    reader = consortium.new_reader()
    consortium.start(*HONEST)
    with posting(consortium, attack):
        consortium.change({"1.0": "one", "2.0": "two"})
        reader.gets(consortium.next_list("acme"), {"1.0": "one", "2.0": "two"})
        consortium.change({"1.0": None, "2.0": "mended"})
        reader.gets(consortium.next_list("bolt"), {"2.0": "mended"})
        consortium.change({"2.0": None})
        reader.gets(consortium.next_list("dune"), {})

    for party in HONEST:
        timestamp = consortium.timestamp(party).signed
        assert timestamp.version <= time.time()
        assert timestamp.expires.timestamp() == timestamp.version + LIFETIME


def test_junk_does_not_replace_a_good_list(consortium):
    consortium.change({"1.0": "one"})
    consortium.start(*HONEST)
    consortium.next_list()
    consortium.clients["cora"].put("cora/tuf", bytes(192))
    consortium.kill("dune")

    posts = consortium.clients["acme"].get("acme/tuf").version
    wait_for(lambda: consortium.clients["acme"].get("acme/tuf").version >= posts + 3)
    consortium.new_reader().gets("acme", {"1.0": "one"})


def test_readers_refuse_forged_lists(consortium):
    consortium.change({"1.0": "one"})
    consortium.start(*HONEST)
    old = consortium.next_list()
    consortium.change({"1.0": None, "2.0": "two"})
    new = consortium.next_list()
    old_version = consortium.timestamp(old).signed.version
    version = consortium.timestamp(new).signed.version

    def forge(files, version, expires, signatures_of, signers=("cora",)):
        """A site with the honest signatures of another site, and with valid ones of the signers."""
        forged = FileList(files, version, expires)
        genuine = FileList({}, consortium.timestamp(signatures_of).signed.version, expires)
        for document, name in zip(forged.documents.values(), genuine.documents):
            document.signatures = Metadata.from_file(consortium.directory / signatures_of / name).signatures
            for party in signers:
                document.sign(consortium.signer(party), append=True)
        site = consortium.new_site()
        forged.write(consortium.directory / site)
        return site

    # The control: with nothing changed, such a site is valid.
    consortium.new_reader().gets(forge({"2.0": b"two"}, version, version + LIFETIME, new), {"2.0": "two"})
    for site in [
        forge({"2.0": b"evil"}, version, version + LIFETIME, new),
        forge({}, version, version + LIFETIME, new),
        forge({"2.0": b"two"}, 2**31, version + LIFETIME, new),
        forge({"2.0": b"two"}, version, version + YEAR, new),
        forge({"1.0": b"one"}, version + PERIOD, old_version + LIFETIME, old),
    ]:
        consortium.new_reader().refuses(site, "signed by 1/")
    consortium.new_reader().refuses(forge({"2.0": b"evil"}, version, version + LIFETIME, new, ["cora", "dune"]), "signed by 2/")

    site = consortium.directory / new
    next(site.glob("*.2.0")).write_bytes(b"owt")
    consortium.new_reader().refuses(new, "hash")
    shutil.copy(site / f"{old_version}.targets.json", site / f"{version}.targets.json")
    consortium.new_reader().refuses(new, f"Expected targets v{version}", "does not match snapshot version")


def test_only_a_new_reader_accepts_an_older_list(consortium):
    consortium.change({"1.0": "one"})
    consortium.start(*HONEST)
    old = consortium.next_list()
    consortium.change({"1.0": None})

    reader = consortium.new_reader()
    reader.gets(consortium.next_list(), {})
    reader.refuses(old, "New timestamp version")
    consortium.new_reader().gets(old, {"1.0": "one"})


@pytest.mark.parametrize("lifetime", [5 * PERIOD])
def test_an_expired_list_is_refused_and_deleted(consortium, lifetime):
    consortium.change({"1.0": "one"})
    consortium.start(*HONEST)
    old = consortium.next_list()
    version = consortium.timestamp(old).signed.version
    consortium.change({"1.0": None, "2.0": "two"})

    wait_for(lambda: time.time() > version + lifetime)
    consortium.new_reader().refuses(old, "timestamp.json is expired")
    site = consortium.directory / "acme"
    wait_for(lambda: not [*site.glob("*.1.0"), *site.glob(f"{version}.*")])
    assert (site / "1.root.json").exists()


def test_a_restarted_signer_signs_only_what_the_prefix_holds(consortium):
    consortium.change({"1.0": "one"})
    consortium.start(*HONEST)
    reader = consortium.new_reader()
    reader.gets(consortium.next_list("dune"), {"1.0": "one"})
    consortium.kill("dune")
    consortium.change({"1.0": None, "2.0": "two"})
    consortium.change({"2.0": None, "3.0": "three"})

    # A write of the killed process may still be on its way. So we look only for versions after this one.
    restart = current_version()
    signer = consortium.signer("dune")
    earlier_states = [{"1.0": b"one"}, {"2.0": b"two"}]
    with consortium.clients["cora"].watch("dune/tuf") as watch:
        consortium.start("dune")
        reader.gets(consortium.next_list("dune"), {"3.0": "three"})
        versions = range(restart + PERIOD, current_version() + PERIOD, PERIOD)
        # Ed25519 is deterministic, so these are the exact bytes that it would have posted.
        stale = [FileList(files, version, version + LIFETIME).sign(signer) for files in earlier_states for version in versions]
        assert posts_until_now(consortium, "dune", watch).isdisjoint(stale)


def test_changes_that_race_with_the_signers_leave_the_lists_in_order(consortium):
    """cora gives the last consent, and so chooses the moment: as each period begins. Then it completes every list that it can."""
    consortium.change({"1.0": "0"})
    consortium.start(*HONEST)
    first = consortium.timestamp(consortium.next_list()).signed.version
    cora = consortium.clients["cora"]
    watches = {party: cora.watch(f"{party}/tuf") for party in HONEST}
    changes = 5
    for count in range(1, changes + 1):
        request = consortium.clients["acme"].request_change({"releases/1.0": str(count)})
        head_start = 0.005 * count
        time.sleep(PERIOD - (time.time() + head_start) % PERIOD)
        assert cora.approve(request.number).status == "executed"
    consortium.new_reader().gets(consortium.next_list(), {"1.0": str(changes)})

    posts = {post for party, watch in watches.items() for post in posts_until_now(consortium, party, watch)}
    signers = [consortium.signer(party) for party in HONEST]
    possible = []
    for version, count in itertools.product(range(first, current_version() + PERIOD, PERIOD), range(changes + 1)):
        file_list = FileList({"1.0": str(count).encode()}, version, version + LIFETIME)
        if sum(file_list.sign(signer) in posts for signer in signers) >= 2:
            possible.append((version, count))
    assert possible[-1][1] == changes
    for (version, count), (later_version, later_count) in itertools.pairwise(possible):
        assert version < later_version and count <= later_count


def test_signers_outlast_an_outage(consortium):
    consortium.start(*HONEST)
    consortium.next_list()
    for party in ["bolt", "dune"]:
        consortium.cluster.inject(party, "kill")
    wait_for(lambda: all("has failed" in consortium.log(party) for party in HONEST))
    for party in ["bolt", "dune"]:
        consortium.cluster.inject(party, "heal")
    consortium.change({"1.0": "one"})
    consortium.new_reader().gets(consortium.next_list(), {"1.0": "one"})


def test_keys_that_are_no_file_names_are_left_out(consortium):
    consortium.change({"1.0": "one", "../escaped": "x", "": "x", "a" * 300: "x"})
    request = consortium.clients["cora"].request_change({b"releases/\xff": "x"})
    consortium.clients["acme"].approve(request.number)
    consortium.start(*HONEST)
    consortium.new_reader().gets(consortium.next_list(), {"1.0": "one"})
    assert not list(consortium.directory.glob("*.escaped"))
