"""The Prometheus of each party, which evaluates the shipped rules in accelerated time, and the pager behind it."""

import http.server
import json
import re
import shutil
import threading
import urllib.parse
import urllib.request

from hosts import wait_until, write

SPEED = 30
MILLISECONDS = {"s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
DURATION = re.compile(r"(for: |offset |_interval: |_wait: |\[)(\d+)([smhd])\b")
AGE_IN_SECONDS = re.compile(r"(_time_seconds [<>] )(\d+)")

# The alerts that have fired since the chapter began, each with its severity.
seen = set()


class Pager(http.server.BaseHTTPRequestHandler):
    """The paging service of all parties. Each has a webhook with its name."""

    ADDRESS = ("10.0.0.254", 8080)
    pages = set()

    @classmethod
    def start(cls):
        threading.Thread(target=http.server.ThreadingHTTPServer(cls.ADDRESS, cls).serve_forever, daemon=True).start()

    @classmethod
    def webhook(cls, party):
        return f"http://{cls.ADDRESS[0]}:{cls.ADDRESS[1]}/{party}"

    @classmethod
    def expect(cls, party, alert):
        wait_until(f"{alert} pages {party}", lambda: (f"/{party}", alert) not in cls.pages and f"the pages are {cls.pages}")

    def do_POST(self):
        message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.pages.update((self.path, alert["labels"]["alertname"]) for alert in message["alerts"] if alert["status"] == "firing")
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


def add_prometheus(tools, image):
    """Adds the files of Debian's unpacked packages to the image of the hosts."""
    units = image / "usr/lib/systemd/system"
    for package in ["prometheus", "prometheus-alertmanager"]:
        for source, target in [("usr/bin", "usr/bin"), ("lib/systemd", "usr/lib/systemd"), ("etc/default", "etc/default")]:
            shutil.copytree(tools / package / source, image / target, dirs_exist_ok=True)
        write(units / f"{package}.service.d/state.conf", "[Service]\nStateDirectory=prometheus\n")
    shutil.copytree(tools / "prometheus-alertmanager/usr/share/prometheus", image / "usr/share/prometheus")
    (image / "etc/prometheus").mkdir()
    write(image / "usr/lib/sysusers.d/prometheus.conf", "u prometheus -\n")
    write(units / "quorate-monitor.service.d/fast.conf", '[Service]\nEnvironment="OPTIONS=--every 2s --metrics 127.0.0.1:739"\n')


def accelerate(host, directory="/usr/share/quorate/prometheus"):
    """Divides all durations in the rules, or in the configuration, by one factor."""

    def shorten(span):
        # Scraping more often than each second would take much of the machine.
        return f"{span[1]}{max(int(span[2]) * MILLISECONDS[span[3]] // SPEED, 1_000)}ms"

    for file in host.path(directory).glob("*.yml"):
        # The guides of release 0.8 link the rules into the configuration's directory.
        if file.is_symlink():
            continue
        text = DURATION.sub(shorten, file.read_text())
        file.write_text(AGE_IN_SECONDS.sub(lambda age: f"{age[1]}{int(age[2]) / SPEED}", text))


def query(host, path):
    with urllib.request.urlopen(f"http://{host.address}:9090/api/v1/{path}", timeout=30) as response:
        return json.load(response)["data"]


def evaluate(host, expression):
    return query(host, f"query?query={urllib.parse.quote(expression)}")["result"]


def active_alerts(host):
    """Lines such as `firing QuoratePeerMissing warning: The replica of dune ...`. Pending alerts are included."""
    return [
        f"{alert['state']} {alert['labels']['alertname']} {alert['labels']['severity']}: {alert['annotations']['summary']}"
        for alert in query(host, "alerts")["alerts"]
    ]


def expect_alert(host, alert, naming="", never_naming=()):
    """Waits until an alert, given with its severity, fires with `naming` in its summary, and with no innocent party in any."""

    def find_obstacle():
        active = active_alerts(host)
        firing = [line for line in active if line.startswith(f"firing {alert}:")]
        names_culprit = any(naming in line for line in firing)
        names_innocent = any(party in line for line in firing for party in never_naming)
        return (not names_culprit or names_innocent) and f"its alerts are {active}"

    wait_until(f"{alert} fires on {host.name}, and names '{naming}'", find_obstacle)
    seen.add(alert)


def fired_within(host, seconds):
    """The labels of all alerts that have fired lately, even if they have cleared again."""
    found = evaluate(host, f'max_over_time(ALERTS{{alertstate="firing"}}[{max(int(seconds), 1)}s])')
    return [series["metric"] for series in found]


def expect_no_alert(host):
    def find_obstacle():
        # Before its first scrape and evaluation, Prometheus has no alerts either.
        has_evaluated = all(group["evaluationTime"] for group in query(host, "rules")["groups"])
        targets = query(host, "targets")["activeTargets"]
        has_scraped = all(target["health"] == "up" or target["scrapePool"] == "quorate-gateway" for target in targets)
        has_scraped = has_scraped and evaluate(host, "quorate_is_ready")
        return active_alerts(host) or (not (has_evaluated and has_scraped) and "it has no data yet")

    wait_until(f"all alerts on {host.name} have cleared", find_obstacle)
