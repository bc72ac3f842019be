"""An application that keeps writing through a gateway, and remembers which writes were acknowledged."""

import base64
import http.client
import itertools
import json
import socket
import threading
import time

from hosts import wait_until
from tutorial import TutorialError

PREFIX = "acme/load/"
PREFIX_END = "acme/load0"


def encode(text):
    return base64.b64encode(text.encode()).decode()


class Load:
    def __init__(self, host, path):
        self.socket = str(host.path(path))
        self.acknowledged = []
        threading.Thread(target=self.keep_writing, daemon=True).start()

    def call(self, method, **request):
        connection = http.client.HTTPConnection("localhost")
        with socket.socket(socket.AF_UNIX) as connection.sock:
            connection.sock.settimeout(30)
            connection.sock.connect(self.socket)
            try:
                connection.request("POST", f"/v3/kv/{method}", json.dumps(request))
                response = connection.getresponse()
                body = response.read()
            except http.client.HTTPException as error:
                raise OSError(error) from error
        if response.status != 200:
            raise OSError(body)
        return json.loads(body)

    def keep_writing(self):
        for number in itertools.count():
            try:
                self.call("put", key=encode(f"{PREFIX}{number}"), value=encode(str(number)))
                self.acknowledged.append(number)
            except OSError:
                pass  # The outcome is unknown, which is allowed during an outage.
            time.sleep(0.2)

    def check(self):
        """Waits for a further write, and requires that none was lost."""
        count = len(self.acknowledged)
        wait_until("the application writes", lambda: len(self.acknowledged) == count and "no write succeeds")
        expected = {encode(f"{PREFIX}{number}"): encode(str(number)) for number in list(self.acknowledged)}
        stored = {}

        def read_all():
            items = self.call("range", key=encode(PREFIX), range_end=encode(PREFIX_END)).get("kvs", [])
            stored.update((item["key"], item["value"]) for item in items)

        wait_until("the application reads", read_all)
        if lost := [base64.b64decode(key).decode() for key in expected if stored.get(key) != expected[key]]:
            raise TutorialError(f"these acknowledged writes are lost: {lost}")
