"""Runs the commands of an operators' guide on the hosts that their prompts name, and checks their output.

A page shows its commands in `console` blocks:

  acme# COMMAND         runs as root on the host acme.example
  acme-admin$ COMMAND   runs on acme's admin machine, as an ordinary user
  $ COMMAND             is not run

The lines after a command must appear in its output, in this order and among others. `...` matches any text, and ids,
times and the numbers of proposals may differ. A line `yes` is typed at the command's question. With `console repeat`,
the last command of the block is repeated until it prints the shown lines, and with `console fails`, it must fail.
An `ini` block whose first line is `# acme:PATH` is saved as that file.
"""

import re
import textwrap
import time
from dataclasses import dataclass

from tutorial import DEADLINE_SECONDS, ROOT, Step, TutorialError, judge

PIECE = re.compile(r"^(?P<level>#+) (?P<heading>[^\n]*)$|^(?P<indent> *)```(?P<info>[^\n]*)\n(?P<text>.*?)^(?P=indent)```$", re.M | re.S)
COMMAND = re.compile(r"^([a-z][a-z0-9-]*[#$]) ((?:[^\n]*\\\n)*[^\n]*\n)", re.M)
FILE = re.compile(r"# ([a-z]+):(/\S+)/([^/\s]+)\n")
VARYING = [
    (re.compile(r"\b[0-9a-f]{8,}\b"), "ID"),
    (re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z"), "TIME"),
    (re.compile(r"(?<![/\w])([a-z]+)/\d+\b"), r"\1/N"),
]


@dataclass(frozen=True)
class Command:
    page: str
    line: int
    chapter: str
    section: str
    block: int
    prompt: str
    text: str
    shown: str
    flags: tuple


def read_commands(page, checkout=ROOT):
    source = (checkout / "docs/guides" / page).read_text()
    chapter = section = None
    for piece in PIECE.finditer(source):
        if piece["heading"]:
            section = re.sub(r"^\d+\. ", "", piece["heading"])
            if piece["level"] == "##":
                chapter = section
            continue
        line = source.count("\n", 0, piece.start()) + 2
        language, *flags = piece["info"].split() or [""]
        text = textwrap.dedent(piece["text"])
        if language == "ini" and (file := FILE.match(text)):
            host, directory, name = file.groups()
            save = f"mkdir -p {directory}\ncat >{directory}/{name} <<'END'\n{text}END\n"
            yield Command(page, line, chapter, section, line, f"{host}#", save, "", ())
        elif language == "console":
            prompts = list(COMMAND.finditer(text))
            for prompt, following in zip(prompts, [*prompts[1:], None]):
                shown = text[prompt.end() : following and following.start()]
                offset = text.count("\n", 0, prompt.start())
                own_flags = () if following else tuple(flags)
                yield Command(page, line + offset, chapter, section, line, *prompt.groups(), shown, own_flags)


def generalise(text):
    for pattern, replacement in VARYING:
        text = pattern.sub(replacement, text)
    return text


class Guide:
    """One reading of a page. It starts with fresh shells, so the page has to say in which directory to work.

    `words` replaces the names and the placeholders of the page's example, with a text, or with a function if an earlier
    command has to print it first. `open_shell` takes a prompt, and `on_output` sees the output of each command.
    """

    followed = set()

    def __init__(self, page, words, open_shell, on_output, checkout=ROOT):
        self.page = page
        self.commands = list(read_commands(page, checkout))
        self.words = words
        self.open_shell = open_shell
        self.on_output = on_output
        self.shells = {}
        self.output = ""
        # With a second fault, the status shows more than the page does, until the first fault is repaired.
        self.has_second_fault = False

    @classmethod
    def commands_not_followed(cls, except_pages):
        pages = sorted({path.name for path in (ROOT / "docs/guides").glob("*.md")} - set(except_pages))
        return [command for page in pages for command in read_commands(page) if command not in cls.followed]

    def follow(self, *sections, forgetting=None, by_hand=None):
        """Runs the commands below these headings, except those that start with `forgetting`.

        `by_hand` does what the page describes only in words, such as enlarging a disk, before its last block.
        """
        self.output = ""
        for section in sections:
            commands = [command for command in self.commands if command.section == section]
            if not commands:
                raise TutorialError(f"{self.page} has no commands below the heading '{section}'")
            start_of_last_block = next(command for command in commands if command.block == commands[-1].block)
            for command in commands:
                if by_hand and command is start_of_last_block:
                    by_hand()
                if not (forgetting and command.text.startswith(forgetting)):
                    self.run(command, is_before_repair=command.block != commands[-1].block)
        return self

    def printed(self, pattern):
        """Returns the group of a pattern's first match in the output of the last `follow`."""
        if found := re.search(pattern, self.output, re.M):
            return found[1]
        raise TutorialError(f"{self.page}: the output lacks {pattern}:\n{self.output}")

    def adapt(self, text):
        longest_first = sorted(self.words, key=len, reverse=True)
        pattern = "|".join(rf"(?<![A-Za-z]){re.escape(word)}(?![A-Za-z0-9])" for word in longest_first)
        return re.sub(pattern, lambda word: self.look_up(word[0]), text)

    def look_up(self, word):
        replacement = self.words[word]
        return replacement() if callable(replacement) else replacement

    def run(self, command, is_before_repair):
        prompt = self.adapt(command.prompt)
        if prompt not in self.shells:
            self.shells[prompt] = self.open_shell(prompt)
        shell = self.shells[prompt]

        shown = self.adapt(command.shown).splitlines(keepends=True)
        shell.type("".join(line for line in shown if line == "yes\n"))
        expected = "".join(line for line in shown if line != "yes\n" and line.strip())
        kind = "sh fails" if "fails" in command.flags else "sh"
        step = Step(command.line, kind, self.adapt(command.text), generalise(expected))

        deadline = time.monotonic() + DEADLINE_SECONDS
        while True:
            failures, has_failed, output = shell.run(step.commands)
            problem = judge(step, failures, has_failed, generalise(output))
            if not problem or (self.has_second_fault and is_before_repair and command.text == "quorate status\n"):
                break
            if "repeat" not in command.flags or time.monotonic() > deadline:
                raise TutorialError(f"{self.page}, at the prompt {prompt}, {problem}")
            time.sleep(0.3)
        self.followed.add(command)
        self.output += output
        self.on_output(prompt, step.commands, output)
