"""Attacks the example programs without a cluster, with any time and any caller. Run build.sh first."""

import datetime
import hashlib
import json
import subprocess

import pytest
from test_bank import BANK, GUESTS, LARGEST, UPGRADED_BANK, quorate_dev

CLUSTER = "c1" * 32
PREFIX = "market/"


class Refused(Exception):
    pass


class Failed(Exception):
    pass


def refused(reason):
    return pytest.raises(Refused, match=reason)


class Program:
    def __init__(self, module, directory):
        self.module = module
        self.directory = directory
        self.seconds = 1_800_000_000

    def call(self, text, caller="acme", *options):
        time = datetime.datetime.fromtimestamp(self.seconds, datetime.timezone.utc).isoformat()
        command = [quorate_dev.QUORATE, "program", "run", self.module, text, "-o", "json", "--caller", caller, *options]
        command += ["--state", self.directory / "state.json", "--time", time, "--prefix", PREFIX, "--cluster-id", CLUSTER]
        report = json.loads(subprocess.run(command, stdout=subprocess.PIPE).stdout)
        if not report["is_accepted"]:
            is_refused = report["problem"].startswith("the program refuses")
            raise (Refused if is_refused else Failed)(report["problem"])
        return report["output"]

    def call_twice(self, text, caller="acme"):
        """As after a timeout."""
        output = self.call(text, caller)
        keys = self.keys()
        assert (self.call(text, caller), self.keys()) == (output, keys)
        return output

    def keys(self):
        return json.loads((self.directory / "state.json").read_text())


def test_numbered_call_has_one_effect_even_across_an_upgrade(tmp_path):
    bank = Program(BANK, tmp_path)
    bank.call("issue acme 100")
    assert bank.call_twice("#200 transfer bolt 5") == "5"
    bank.module = UPGRADED_BANK
    assert bank.call("#199 transfer bolt 1") == "6"
    assert bank.call("#200 transfer bolt 5") == "5"
    assert bank.call("#200 transfer bolt 5", "acme", "--client", "billing") == "11"
    with pytest.raises(Failed, match="used for another call"):
        bank.call("#200 transfer bolt 6")

    count = len(bank.keys())
    bank.call("#264 transfer bolt 1")
    assert len(bank.keys()) == count
    with pytest.raises(Failed, match="too old"):
        bank.call("#200 transfer bolt 5")


def test_call_that_a_repair_has_undone_is_neither_confirmed_nor_run_again(tmp_path):
    (tmp_path / "state.json").write_text(json.dumps({"calls/acme/7": r"\x00" * 7 + r"\x07"}))
    with pytest.raises(Failed, match="used for another call"):
        Program(BANK, tmp_path).call("#7 issue acme 1")


def test_bank_pays_only_current_parties(tmp_path):
    bank = Program(BANK, tmp_path)
    bank.call("issue acme 100")
    for receiver in ["Bolt", "bol", "olt", "bolt/x", "echo"]:
        with refused("is no party"):
            bank.call(f"transfer {receiver} 1")
    assert bank.call("transfer echo 1", "acme", "--parties", "acme,echo") == "1"
    with refused("too large"):
        bank.call(f"issue dune {LARGEST}")


def test_registry_keeps_bounded_state(tmp_path):
    (tmp_path / "state.json").write_text('{"issued-by/acme": "99"}')
    registry = Program(GUESTS / "registry-rust.wasm", tmp_path)
    registry.call_twice("#0 issue gold 100")
    with refused("at most 100 assets"):
        registry.call("issue silver 100")
    with refused("is no party"):
        registry.call("transfer gold Bolt 1")
    for number in [64, 128, 192]:
        registry.call_twice(f"#{number} transfer gold bolt 1")
    assert len(registry.keys()) == 5


class Customer:
    def __init__(self, market, name):
        self.market = market
        self.key = market.directory / name
        self.key.write_bytes(self.openssl("genpkey", "-algorithm", "ed25519"))
        self.account = self.openssl("pkey", "-in", self.key, "-pubout", "-outform", "der")[-32:].hex()

    def openssl(self, *arguments):
        return subprocess.check_output(["openssl", *arguments])

    def sign(self, message):
        file = self.market.directory / "message"
        file.write_text(message)
        return self.openssl("pkeyutl", "-sign", "-rawin", "-inkey", self.key, "-in", file)

    def signed(self, command, cluster=CLUSTER, prefix=PREFIX):
        signature = self.sign(f"sealed-bid-auction {cluster} {prefix.encode().hex()} {command}")
        return f"signed {self.account} {signature.hex()} {command}"

    def bid(self, amount, deposit=80, auction="vase 1", **place):
        seal = hashlib.sha256(f"{auction} {self.account} {amount} salt".encode()).hexdigest()
        return self.signed(f"bid {auction} {seal} {deposit}", **place)

    def reveal(self, amount):
        return f"reveal vase 1 {self.account} {amount} salt"

    def balance(self):
        return int(self.market.keys()[f"balances/{self.account}"])


@pytest.fixture
def auction(tmp_path):
    """The seller offers a vase for at least 10. Each customer has 100."""
    market = Program(GUESTS / "auction-rust.wasm", tmp_path)
    customers = [Customer(market, name) for name in ["seller", "ann", "bob"]]
    for customer in customers:
        market.call(customer.signed("open"))
        market.call(f"issue {customer.account} 100")
    market.call(f"mint {customers[0].account} vase")
    market.call_twice(customers[0].signed("sell vase 1 10 600"))
    return market, *customers


def test_earliest_of_the_highest_bids_wins_and_each_call_can_be_repeated(auction):
    market, seller, ann, bob = auction
    for text in [ann.signed("open"), f"mint {seller.account} vase", ann.bid(60), bob.bid(60)]:
        market.call_twice(text)
    market.seconds += 600
    for text in ["close vase 1", bob.reveal(60), ann.reveal(60)]:
        market.call_twice(text)
    with refused("not settled"):
        market.call(f"refund vase 1 {ann.account}")
    sale = market.call_twice("settle vase 1")
    assert sale == f"{ann.account} has won round 1 of vase for 60"
    market.call_twice(f"refund vase 1 {ann.account}")

    with refused("only the owner"):
        market.call(seller.signed("sell vase 2 10 600"))
    market.call(ann.signed("sell vase 2 10 600"))
    market.call(bob.bid(10, 30, "vase 2"))
    assert market.call("settle vase 1") == sale
    assert [seller.balance(), ann.balance(), bob.balance()] == [160, 40, 70]
    with refused("latest auction"):
        market.call(bob.bid(60))


def test_no_clock_lets_a_party_bid_after_a_rival_has_revealed(auction):
    market, seller, ann, bob = auction
    market.call(ann.bid(60))
    market.seconds += 599
    with refused("another 1 seconds"):
        market.call("close vase 1")
    market.seconds += 10_000
    market.call("close vase 1")
    with refused("another 600 seconds"):
        market.call("settle vase 1")
    market.call(ann.reveal(60))
    market.seconds -= 10_500
    with refused("the bidding is closed"):
        market.call(bob.bid(61))


def test_nobody_locks_the_escrow_by_staying_away_or_by_bidding_above_the_deposit(auction):
    market, seller, ann, bob = auction
    market.call(ann.bid(81))
    market.call(bob.bid(70))
    for text in ["close vase 1", ann.reveal(81)]:
        market.seconds += 600
        market.call(text, "dune")
    assert "without a sale" in market.call("settle vase 1", "dune")
    market.call(f"refund vase 1 {ann.account}", "dune")
    with refused("before the settlement"):
        market.call(bob.reveal(70))
    with refused("forfeited"):
        market.call(f"refund vase 1 {bob.account}")
    assert [seller.balance(), ann.balance(), bob.balance()] == [100, 100, 20]
    for seconds in [599, 10**9]:
        with refused("a phase takes"):
            market.call(seller.signed(f"sell vase 2 10 {seconds}"))


def test_signed_bid_is_valid_nowhere_else(auction):
    market, seller, ann, bob = auction
    elsewhere = [ann.bid(60, cluster="c2" * 32), ann.bid(60, prefix="trial/")]
    elsewhere += [ann.bid(60, auction=other).replace(other, "vase 1") for other in ["vase 2", "lamp 1"]]
    for text in [*elsewhere, ann.bid(60).replace(ann.account, bob.account)]:
        with refused("the signature is not"):
            market.call(text)
    with refused("never opened"):
        market.call(f"issue {'ab' * 32} 1")


def test_customer_gets_no_rights_from_the_client_that_passes_its_input_on(auction):
    market, seller, ann, bob = auction
    for text in [f"issue {ann.account} 1", f"mint {ann.account} lamp", f"#{LARGEST} {ann.signed('open')}"]:
        with refused("only the client acme"):
            market.call(text, "acme", "--client", "shop")
    with refused("at most 512 bytes"):
        market.call("reveal" + " " * 60_000, "bolt")


def test_bids_of_one_account_take_bounded_room(auction):
    market, seller, ann, bob = auction
    market.call(ann.bid(5, 10))
    for item in "abcdefgh":
        market.call(f"mint {seller.account} {item}")
        market.call(seller.signed(f"sell {item} 1 1 600"))
    for item in "abcdefg":
        market.call(ann.bid(1, 1, f"{item} 1"))
    with refused("8 unsettled auctions"):
        market.call(ann.bid(1, 1, "h 1"))

    count = len(market.keys())
    market.seconds += 600
    for text in ["close vase 1", ann.reveal(5), "settle vase 1", ann.bid(1, 1, "h 1")]:
        market.call(text)
    assert (len(market.keys()), ann.balance()) == (count, 92)
    for text in [ann.bid(5, 10), f"refund vase 1 {ann.account}"]:
        with refused("closed|no such bid"):
            market.call(text)
