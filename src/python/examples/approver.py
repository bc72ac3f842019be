#!/usr/bin/env python3
"""Consents to the valid transfers between four parties' balances, and declines all other changes of those balances.

Each party runs one approver, with a client of its own. docs/examples/balances.md shows how, and lists the limits.

The balances are under a consent policy that needs three of the four parties. A request counts as the consent of the party
that made it, so every change also needs two other parties, and two hostile parties can't break the rules on their own.
For the same reason, a party must check its own requests with find_objection before it makes them.

The approver stores nothing. The cluster knows which requests still wait for this party, so after a restart or a failure,
the approver simply asks for them again.
"""

import argparse
import logging
import re
import sys
import time
from typing import NoReturn

from quorate_client import ChangeRequest, Client, ConfigError, OutcomeUnknownError, RefusedError, UnavailableError

LOG = logging.getLogger("approver")

PREFIX = b"balances/"
ACCOUNTS = {PREFIX + party.encode(): party for party in ["acme", "bolt", "cora", "dune"]}
OPENING_BALANCES = {key: b"100" for key in ACCOUNTS}

# Approvers in other languages must read the same number, so each number has only one spelling, whereas int() would also
# accept "+5", " 5" and "1_0". With 15 digits, the sum of four balances overflows no 64-bit integer, and is exact in a double.
NUMBER = re.compile(rb"0|-?[1-9][0-9]{0,14}")

RETRY_SECONDS = 1

Values = dict[bytes, bytes | None]
"""The values of the keys that a request edits. None stands for a key that does not exist."""


def find_objection(proposer: str, before: Values, after: Values) -> str | None:
    """Returns why the proposer may not make this change, or None if the change is valid."""
    # Balances can't be deleted, so they are all absent only once.
    if after == OPENING_BALANCES and all(value is None for value in before.values()):
        return None

    total = 0
    for key, new in after.items():
        old = before[key]
        if key not in ACCOUNTS:
            return "a key is not a party's balance"
        party = ACCOUNTS[key]
        if new is None:
            return f"{party}'s balance would be deleted"
        if old is None:
            return f"{party}'s balance has not been opened"
        if not NUMBER.fullmatch(old) or not NUMBER.fullmatch(new):
            return f"{party}'s balance is not a plain number of at most 15 digits"
        if int(new) < 0:
            return f"{party}'s balance would be negative"
        gain = int(new) - int(old)
        if gain < 0 and party != proposer:
            return f"{party} would pay, but {proposer} made the request"
        # Rewriting a balance makes the other requests for it stale, which should not be free.
        if gain == 0:
            return f"{party}'s balance would not change"
        total += gain
    if total != 0:
        return "the sum of the balances would change"
    return None


def review(client: Client, request: ChangeRequest) -> None:
    """Approves or declines one request, unless it is stale or has nothing to do with the balances."""
    # Declining is final, so we must not touch the requests that a person or another approver decides for our party.
    if not any(edit.key.startswith(PREFIX) for edit in request.edits):
        return

    # The store lets a request edit each key only once, and ties each edit to the revision that it replaces. We read the
    # current values instead of those revisions, because a hostile party can get old revisions compacted.
    current = {item.key: item for item in client.items(PREFIX)}
    before: Values = {}
    for edit in request.edits:
        item = current.get(edit.key)
        if edit.replaces != (item.modified if item else 0):
            LOG.info("skipped request %d: its balances have changed already", request.number)
            return
        before[edit.key] = item.value if item else None
    after = {edit.key: edit.value for edit in request.edits}

    # If a balance changes from here on, the store closes the request as stale, so our consent can't apply to other values.
    objection = find_objection(request.proposer, before, after) or try_to_approve(client, request.number)
    if objection:
        client.withdraw(request.number)
        LOG.info("declined request %d: %s", request.number, objection)
    else:
        LOG.info("approved request %d", request.number)


def try_to_approve(client: Client, number: int) -> str | None:
    """Returns why the store refuses our consent, or None if it has accepted it."""
    try:
        client.approve(number)
    except RefusedError as refusal:
        if refusal.reason == "rate limit exceeded":
            raise
        # A hostile proposer can fill its own quota, so that the store refuses its request however often we try. If we kept
        # trying, we would never get to the later requests.
        return str(refusal)
    return None


def run(client: Client) -> NoReturn:
    """Reviews the requests that wait for our party, oldest first. These never include our party's own requests."""
    while True:
        try:
            with client.watch_change_requests() as requests:
                for request in requests:
                    review(client, request)
        except (OutcomeUnknownError, RefusedError, UnavailableError) as error:
            # A watch reports each request only once, so we need a new watch to see the unfinished request again.
            LOG.warning("starting over: %s", error)
            time.sleep(RETRY_SECONDS)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--config", help="your client's file (QUORATE_CONFIG)")
    options = parser.parse_args()
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    LOG.setLevel(logging.INFO)
    try:
        with Client(options.config) as client:
            run(client)
    except ConfigError as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
