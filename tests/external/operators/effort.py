"""Counts what a new operator has to read and type, and keeps that from growing. `story.py --coverage` runs this check."""

import re
import sys

from guide import read_commands
from tutorial import ROOT

TO_PRODUCTION = ["founding.md", "backup.md", "monitoring.md"]
MAX_COMMANDS = 20
MAX_WORDS = 3_000
MAX_COMMANDS_FOR_APPLICATIONS = {"Your first application": 3, "Further applications": 5}

# Each of these begins a further command on the same line.
SEPARATOR = re.compile(r"&&|\|\|?|;|\$\(|`")
EDITS_A_FILE = re.compile(r"\b(sed|awk|tee|edit)\b|>")


def count(commands):
    for command in commands:
        if EDITS_A_FILE.search(command.text):
            sys.exit(f"{command.page}:{command.line} has the operator write or edit a file")
    return sum(len(SEPARATOR.split(command.text)) for command in commands)


def require_little_effort():
    commands = count([command for page in TO_PRODUCTION for command in read_commands(page)])
    words = sum(len((ROOT / "docs/guides" / page).read_text().split()) for page in ["install.md", *TO_PRODUCTION])
    print(f"From the packages to the pager: {commands} commands, {words} words")
    if commands > MAX_COMMANDS or words > MAX_WORDS:
        sys.exit(f"the way to production may take at most {MAX_COMMANDS} commands and {MAX_WORDS} words")
    if f"it takes {commands} commands" not in (ROOT / "docs/guides/README.md").read_text():
        sys.exit(f"the index of the guides must say that it takes {commands} commands")

    for chapter, limit in MAX_COMMANDS_FOR_APPLICATIONS.items():
        commands = count([command for command in read_commands("gateway.md") if command.chapter == chapter])
        if not 0 < commands <= limit:
            sys.exit(f"'{chapter}' takes {commands} commands, but may take at most {limit}")
