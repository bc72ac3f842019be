"""The Prometheus of each party, which evaluates the shipped rules in accelerated time."""

import json
import re
import shutil
import urllib.parse
import urllib.request

from hosts import wait_until, write

SPEED = 30
MILLISECONDS = {"s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
DURATION = re.compile(r"(for: |offset |_interval: |\[)(\d+)([smhd])\b")
AGE_IN_SECONDS = re.compile(r"(_time_seconds [<>] )(\d+)")

# The alerts that have fired since the chapter began, each with its severity.
seen = set()


def add_prometheus(package, image):
    """Adds the files of Debian's unpacked package to the image of the hosts."""
    for source, target in [("usr/bin", "usr/bin"), ("lib/systemd", "usr/lib/systemd"), ("etc/default", "etc/default")]:
        shutil.copytree(package / source, image / target, dirs_exist_ok=True)
    (image / "etc/prometheus").mkdir()
    write(image / "usr/lib/sysusers.d/prometheus.conf", "u prometheus -\n")
    write(image / "usr/lib/systemd/system/prometheus.service.d/state.conf", "[Service]\nStateDirectory=prometheus\n")


def accelerate(host):
    """Divides all durations in the installed rules and their configuration by one factor."""

    def shorten(span):
        # Scraping more often than each second would take much of the machine.
        return f"{span[1]}{max(int(span[2]) * MILLISECONDS[span[3]] // SPEED, 1_000)}ms"

    for file in host.path("/usr/share/quorate/prometheus").glob("*.yml"):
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
        has_scraped = all(target["health"] == "up" for target in query(host, "targets")["activeTargets"])
        has_scraped = has_scraped and evaluate(host, "quorate_is_ready")
        return active_alerts(host) or (not (has_evaluated and has_scraped) and "it has no data yet")

    wait_until(f"all alerts on {host.name} have cleared", find_obstacle)
