"""Makes sure that no alert and no runbook lacks a chapter of the story.

Each chapter declares what it covers, and `story.py --coverage` compares that with the rules and the page, without starting
any host. The whole story then fails if a chapter hasn't seen its alerts fire, or if it has left out a runbook's command.
"""

import re
import sys

from guide import read_commands
from tutorial import ROOT

RULE = re.compile(r"- alert: (\w+)\n.*?severity: (\w+).*?runbook_url: \S+#(\S+)", re.S)


def covers(runbook=None, *alerts, blaming=()):
    """Declares that a chapter follows a runbook, and sees these alerts fire.

    No alert may name a party that isn't in `blaming`. That list includes each party whose replica the chapter restarts, because
    in accelerated time, a slow restart counts as an outage.
    """

    def mark(chapter):
        chapter.runbook = runbook
        chapter.alerts = set(alerts)
        chapter.culprits = set(blaming)
        return chapter

    return mark


def find_gaps(chapters):
    marked = [chapter for chapter in chapters if getattr(chapter, "runbook", None)]
    page = (ROOT / "docs/guides/runbooks.md").read_text()
    commands = list(read_commands("runbooks.md"))
    for section in page.split("\n## ")[1:]:
        title, _, text = section.partition("\n\n")
        if not text.startswith("**You see**"):
            yield f"the runbook '{title}' must begin with how to recognise its fault"
        if not any(command.chapter == title and command.shown for command in commands):
            yield f"the runbook '{title}' has no command with its output"
        if re.search(r"^ *\$ ", text, re.M):
            yield f"the runbook '{title}' has a command whose prompt names no host, so the story can't run it"
        if not any(chapter.runbook == title for chapter in marked):
            yield f"no chapter follows the runbook '{title}'"

    for name, severity, anchor in RULE.findall((ROOT / "config/prometheus/alerts.yml").read_text()):
        followed = [chapter.runbook for chapter in marked if f"{name} {severity}" in chapter.alerts]
        if anchor not in (title.lower().replace(" ", "-") for title in followed):
            yield f"no chapter fires {name} with the severity {severity}, and then follows its runbook"


def require_coverage(chapters):
    if gaps := list(find_gaps(chapters)):
        sys.exit("\n".join(gaps))
