#!/usr/bin/env python3
"""Draws the diagrams of the book into docs/images. Run it after you have changed one, and commit the result.

They are SVG files, so that they show in the book and wherever a forge renders the Markdown. Each has its own
background, and follows the reader's light or dark mode.
"""

import math
from html import escape
from pathlib import Path

IMAGES = Path(__file__).resolve().parents[1] / "docs/images"
WIDTH = 820

# Each colour in light mode, and in dark mode.
COLOURS = {
    "card": ("#ffffff", "#0d1117"),
    "band": ("#f6f8fa", "#161b22"),
    "edge": ("#afb8c1", "#484f58"),
    "ink": ("#1f2328", "#f0f6fc"),
    "grey": ("#57606a", "#9198a1"),
    "purple": ("#8250df", "#ab7df8"),
    "blue": ("#0969da", "#4493f8"),
    "green": ("#1a7f37", "#3fb950"),
    "orange": ("#bc4c00", "#db6d28"),
    "red": ("#cf222e", "#f85149"),
}


def palette(mode):
    rules = (f".{name}{{fill:{pair[mode]}}} .{name}-line{{stroke:{pair[mode]}}}" for name, pair in COLOURS.items())
    return " ".join(rules)


class Diagram:
    def __init__(self, name, title, height):
        self.name = name
        self.title = title
        self.height = height
        self.elements = []
        self.box(0.5, 0.5, WIDTH - 1, height - 1, "edge", fill="card")

    def text(self, x, y, text, colour="ink", anchor="middle", size=13, bold=False):
        weight = ' font-weight="600"' if bold else ""
        for number, line in enumerate(text.split("\n")):
            self.elements.append(
                f'<text class="{colour}" x="{x:g}" y="{y + number * (size + 4):g}" text-anchor="{anchor}" '
                f'font-size="{size}"{weight}>{escape(line)}</text>'
            )

    def box(self, x, y, width, height, colour, fill=None, dashed=False, radius=8):
        classes = " ".join(filter(None, [colour and f"{colour}-line", fill]))
        extra = ("" if fill else ' fill="none"') + (' stroke-dasharray="5 4"' if dashed else "")
        self.elements.append(
            f'<rect class="{classes}" x="{x:g}" y="{y:g}" width="{width:g}" height="{height:g}" rx="{radius}" '
            f'stroke-width="1.4"{extra}/>'
        )

    def node(self, x, y, width, height, title, note="", colour="edge"):
        """A box around the point (x, y), with a title and smaller lines below it."""
        self.box(x - width / 2, y - height / 2, width, height, colour, fill="band")
        lines = len(note.splitlines())
        top = y + 4.5 - 8 * lines
        self.text(x, top, title, "ink" if colour == "edge" else colour, bold=True)
        if note:
            self.text(x, top + 17, note, "grey", size=12)

    def line(self, x1, y1, x2, y2, colour="edge", dashed=False):
        dashes = ' stroke-dasharray="4 4"' if dashed else ""
        self.elements.append(
            f'<path class="{colour}-line" d="M{x1:g} {y1:g}L{x2:g} {y2:g}" stroke-width="1.3"{dashes}/>'
        )

    def arrow(self, x1, y1, x2, y2, colour="grey", dashed=False):
        self.line(x1, y1, x2, y2, colour, dashed)
        angle = math.degrees(math.atan2(y2 - y1, x2 - x1))
        self.elements.append(
            f'<path class="{colour}" d="M0 0L-8 -3.5V3.5z" transform="translate({x2:g} {y2:g}) rotate({angle:.1f})"/>'
        )

    def save(self):
        (IMAGES / f"{self.name}.svg").write_text(
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {self.height}" width="{WIDTH}" '
            'font-family="system-ui, Helvetica, Arial, sans-serif" role="img">\n'
            f"<!-- Drawn by scripts/diagrams.py -->\n<title>{escape(self.title)}</title>\n"
            f"<style>{palette(0)}\n@media (prefers-color-scheme: dark) {{ {palette(1)} }}</style>\n"
            + "\n".join(self.elements)
            + "\n</svg>\n"
        )


class Sequence(Diagram):
    """Time runs from left to right. Each participant has a lane, and each phase a column."""

    LEFT = 150

    def __init__(self, name, title, lanes, phases, faulty):
        """`lanes` maps each participant to its label. Each phase is a title, a note and a colour."""
        super().__init__(name, title, 45 * len(lanes) + 80)
        self.lanes = {lane: 55 + 45 * number for number, lane in enumerate(lanes)}
        self.colours = [colour for _, _, colour in phases]
        self.column = (WIDTH - 20 - self.LEFT) / len(phases)
        for number, (heading, note, colour) in enumerate(phases):
            if number % 2:
                self.box(self.x(number, 0), 8, self.column, self.height - 16, None, fill="band", radius=0)
            self.text(self.x(number, 0.5), 28, heading, colour, bold=True)
            self.text(self.x(number, 0.5), self.height - 37, note, "grey", size=12)
        for lane, y in self.lanes.items():
            is_faulty = lane == faulty
            self.text(self.LEFT - 10, y + 4, lanes[lane], "red" if is_faulty else "ink", anchor="end")
            self.line(self.LEFT, y, WIDTH - 20, y, "red" if is_faulty else "edge", dashed=is_faulty)

    def x(self, phase, fraction):
        return round(self.LEFT + self.column * (phase + fraction), 1)

    def send(self, phase, senders, recipients, colour=None):
        for order, sender in enumerate(senders):
            for recipient in recipients:
                if recipient != sender:
                    # Arrows of different senders end apart, so that each head shows.
                    end = self.x(phase, 0.94 - 0.07 * order)
                    self.arrow(self.x(phase, 0.06), self.lanes[sender], end, self.lanes[recipient], colour or self.colours[phase])

    def mark(self, phase, lane, text, colour=None):
        self.node(self.x(phase, 0.5), self.lanes[lane], self.column - 14, 26, text, colour=colour or self.colours[phase])


ALL = [0, 1, 2, 3]


def quorums():
    diagram = Diagram("quorums", "Two majorities of three can share only the liar; two quorums of four cannot", 270)

    def panel(left, title, replicas, verdict, colour):
        count = len(replicas)
        middle = left + 45 * count
        diagram.text(middle, 30, title, bold=True)
        diagram.box(left, 70, 90 * (count - 1), 100, "blue")
        diagram.text(left + 4, 62, "votes for A", "blue", anchor="start")
        diagram.box(left + 90, 84, 90 * (count - 1), 100, "orange")
        diagram.text(left + 90 * count - 4, 201, "would have to vote for B", "orange", anchor="end")
        for number, (note, kind) in enumerate(replicas):
            diagram.node(left + 45 + 90 * number, 127, 76, 56, f"replica {number}", note, kind)
        diagram.text(middle, 232, verdict, colour)

    correct, liar = ("correct", "edge"), ("lies", "red")
    panel(50, "Three replicas, two must agree", [correct, liar, correct],
          "The liar votes for both.\nA and B are both accepted.", "red")
    panel(420, "Four replicas, three must agree", [correct, liar, ("correct", "green"), correct],
          "Replica 2 has voted for A, and refuses B.\nOnly A is accepted.", "green")
    return diagram


def write():
    diagram = Sequence(
        "write", "One write in a cluster of four replicas, of which one is silent",
        {"client": "client", 0: "replica 0, primary", 1: "replica 1", 2: "replica 2", 3: "replica 3, faulty"},
        [("request", "signed by\nthe client", "grey"), ("pre-prepare", "the primary gives\nit a number", "purple"),
         ("prepare", "three accept\nthat number", "blue"), ("commit", "three have the\nproof on disk", "green"),
         ("reply", "two matching\nreplies suffice", "grey")],
        faulty=3,
    )
    diagram.send(0, ["client"], [0])
    diagram.send(1, [0], ALL)
    diagram.send(2, [1, 2], ALL)
    diagram.send(3, [0, 1, 2], ALL)
    diagram.send(4, [0, 1, 2], ["client"])
    return diagram


def equivocation():
    diagram = Sequence(
        "equivocation", "A primary proposes two batches for one number, and only one can be prepared",
        {0: "replica 0, primary", 1: "replica 1", 2: "replica 2", 3: "replica 3"},
        [("pre-prepare", "A for replicas 1 and 2,\nB for replica 3", "grey"),
         ("prepare", "each backup tells the others\nwhat it was told", "grey"),
         ("votes for number 7", "three are needed", "grey")],
        faulty=0,
    )
    diagram.send(0, [0], [1, 2], "blue")
    diagram.send(0, [0], [3], "orange")
    diagram.send(1, [1, 2], [1, 2, 3], "blue")
    diagram.send(1, [3], [1, 2], "orange")
    diagram.mark(2, 1, "A from 0, 1, 2: prepared", "blue")
    diagram.mark(2, 2, "A from 0, 1, 2: prepared", "blue")
    diagram.mark(2, 3, "B from 0, 3: too few", "orange")
    return diagram


def view_change():
    diagram = Sequence(
        "view-change", "The primary has failed, and replica 1 takes over",
        {0: "replica 0, dead", 1: "replica 1, next", 2: "replica 2", 3: "replica 3"},
        [("complaint", "three want\nthe next view", "grey"), ("view-change", "each reports what\nit has prepared", "orange"),
         ("new-view", "the three reports,\nand what follows", "purple"), ("prepare", "the old batches\nare voted on again", "blue"),
         ("commit", "then view 1\ngoes on as usual", "green")],
        faulty=0,
    )
    alive = [1, 2, 3]
    diagram.send(0, alive, alive)
    diagram.send(1, alive, alive)
    diagram.send(2, [1], alive)
    diagram.send(3, [2, 3], alive)
    diagram.send(4, alive, alive)
    return diagram


def checkpoints():
    diagram = Diagram("checkpoints", "A stable checkpoint moves the window, and frees the votes below it", 270)

    def x(number):
        return 40 + number * 0.82

    for y, stable, title in [(75, 128, "Before"), (200, 256, "After three replicas have signed the same state at 256")]:
        diagram.text(40, y - 45, title, anchor="start", bold=True)
        diagram.box(x(0), y - 30, x(stable) - x(0) - 2, 30, "edge", dashed=True, radius=4)
        diagram.text(x(stable / 2), y - 10, "votes deleted", "grey")
        diagram.box(x(stable), y - 30, x(512) - x(0), 30, "blue", fill="band", radius=4)
        diagram.text(x(stable + 256), y - 10, "the window: the replica votes on these 512 numbers", "blue")
        diagram.text(x((stable + 512 + 896) / 2), y - 10, "refused", "grey")
        diagram.arrow(x(0), y + 8, x(915), y + 8)
        for number in range(0, 897, 128):
            diagram.line(x(number), y + 3, x(number), y + 13, "grey")
            is_stable = number == stable
            label = f"{number}\nstable" if is_stable else str(number)
            diagram.text(x(number), y + 28, label, "green" if is_stable else "grey", bold=is_stable)
    return diagram


def read():
    diagram = Sequence(
        "read", "A read waits at a replica that has committed a write, but not executed it",
        {"client": "client", 0: "replica 0", 1: "replica 1, lies", 2: "replica 2", 3: "replica 3"},
        [("after the write", "0, 1 and 2 have\nsent commits for 42", "grey"), ("read", "goes to all", "grey"),
         ("first answers", "two say 41, and\nthat is not enough", "grey"),
         ("replica 2 answers", "the third 41\nnever comes", "grey")],
        faulty=1,
    )
    diagram.mark(0, 0, "has executed 42", "green")
    diagram.mark(0, 2, "awaits commits", "orange")
    diagram.mark(0, 3, "has missed it: 41", "red")
    diagram.send(1, ["client"], ALL)
    diagram.send(2, [3, 1], ["client"], "red")
    diagram.mark(2, 2, "holds the read", "orange")
    diagram.arrow(diagram.x(2, 0.06), diagram.lanes[0], diagram.x(2, 0.6), diagram.lanes["client"], "green")
    diagram.send(3, [2], ["client"], "green")
    diagram.text(diagram.x(2, 0.2), diagram.lanes[0] - 20, "42", "green", bold=True)
    diagram.text(diagram.x(2, 0.9), diagram.lanes[0] + 20, "41, 41", "red", bold=True)
    diagram.text(diagram.x(3, 0.7), diagram.lanes[0] + 20, "42", "green", bold=True)
    return diagram


def epochs():
    diagram = Diagram("epochs", "Replica 2 loses its disk, and votes again with a new key in the next epoch", 300)
    loss, announcement, end = 270, 400, 570
    diagram.text((120 + end) / 2, 28, "epoch 0", "blue", bold=True)
    diagram.text((end + 800) / 2, 28, "epoch 1", "green", bold=True)
    for replica in ALL:
        y = 60 + 42 * replica
        diagram.text(108, y + 4, f"replica {replica}", anchor="end")
        last = loss if replica == 2 else end - 4
        diagram.node((120 + last) / 2, y, last - 120, 28, f"votes with key {replica}a", colour="blue")
        diagram.node((end + 804) / 2, y, 796 - end, 28, f"votes with key {replica}b", colour="green")
    diagram.box(loss + 4, 130, end - loss - 8, 28, "red", dashed=True)
    diagram.text((loss + end) / 2, 148, "copies the state, and does not vote", "red")
    diagram.arrow(120, 222, 800, 222)
    events = [(loss, "the disk is lost,\nand key 2a with it"), (announcement, "number 300:\nkey 2b is announced"),
              (end, "checkpoint 896: keys 0a, 1a\nand 3a sign the state\nthat lists the new keys")]
    for x, text in events:
        diagram.line(x, 215, x, 229, "grey")
        diagram.text(x, 246, text, "grey", size=12)
    return diagram


def trust():
    diagram = Diagram("trust", "Who relies on whom", 330)
    diagram.box(20, 20, 410, 130, "green", dashed=True)
    diagram.text(32, 40, "acme's own host", "green", anchor="start")
    diagram.node(105, 95, 130, 60, "application", "any etcd client")
    diagram.node(340, 95, 140, 60, "gateway", "holds acme's key")
    diagram.arrow(170, 95, 270, 95, "green")
    diagram.text(220, 86, "trusts fully", "green", size=12)

    diagram.box(590, 20, 210, 290, "blue", dashed=True)
    diagram.text(602, 40, "at most one is faulty", "blue", anchor="start")
    for number, party in enumerate(["acme", "bolt", "cora", "dune"]):
        diagram.node(695, 80 + 62 * number, 170, 46, f"{party}'s replica")
    diagram.arrow(410, 95, 590, 95, "blue")
    diagram.text(510, 71, "believes only\nmatching answers", "blue", size=12)

    diagram.node(105, 200, 170, 56, "administrators", "one for each party")
    diagram.arrow(190, 200, 590, 200, "purple")
    diagram.text(390, 191, "any three of four can change the members and the rights", "purple", size=12)
    diagram.node(105, 275, 170, 56, "outsider", "knows the cluster id")
    diagram.arrow(190, 275, 590, 275, "blue", dashed=True)
    diagram.text(390, 266, "believes a receipt with three signatures, offline", "blue", size=12)
    return diagram


def family():
    diagram = Diagram("family", "PBFT among its relatives", 400)
    diagram.node(410, 45, 470, 54, "FLP, 1985", "without any assumption about time, no protocol can promise to decide")
    diagram.line(20, 88, 800, 88, dashed=True)
    diagram.text(24, 108, "Servers only crash: 2f + 1", "grey", anchor="start", bold=True)
    diagram.node(100, 155, 160, 58, "Virtual synchrony", "1987: views of a group")
    diagram.node(410, 155, 200, 58, "Paxos", "1998: quorums and leaders")
    diagram.node(700, 135, 170, 44, "Raft", "2014: etcd")
    diagram.node(700, 187, 170, 44, "ZAB", "2011: ZooKeeper")
    diagram.node(700, 239, 170, 44, "Fast Paxos", "2006: larger quorums")
    for y in (135, 187, 239):
        diagram.arrow(510, 155, 615, y)
    diagram.line(20, 274, 800, 274, dashed=True)
    diagram.text(140, 296, "Servers may lie: 3f + 1", "grey", anchor="start", bold=True)
    diagram.node(410, 345, 200, 58, "PBFT", "1999: a second round of votes", "purple")
    diagram.node(100, 345, 160, 58, "Quorate", "PBFT in epochs", "green")
    diagram.node(700, 345, 170, 58, "Tendermint", "2014: CometBFT")
    diagram.arrow(410, 184, 410, 316, "purple")
    diagram.arrow(310, 345, 180, 345, "purple")
    diagram.arrow(510, 345, 615, 345)
    diagram.arrow(100, 184, 100, 316, dashed=True)
    return diagram


def gateway():
    diagram = Sequence(
        "gateway", "A gateway answers a read from its mirror, after one question to the replicas",
        {"application": "application", "gateway": "gateway", 0: "replica 0", 1: "replica 1", 2: "replica 2", 3: "replica 3, faulty"},
        [("changes", "two matching copies\nenter the mirror", "blue"), ("get", "", "grey"),
         ("check", "which revision\nis the latest?", "purple"), ("revisions", "57, 57, 57", "purple"),
         ("answer", "from the mirror,\nwhich has 57", "green")],
        faulty=3,
    )
    diagram.send(0, [0, 1, 2], ["gateway"])
    diagram.send(1, ["application"], ["gateway"])
    diagram.send(2, ["gateway"], ALL)
    diagram.send(3, [0, 1, 2], ["gateway"])
    diagram.send(4, ["gateway"], ["application"])
    return diagram


if __name__ == "__main__":
    for draw in (quorums, write, equivocation, view_change, checkpoints, read, epochs, trust, family, gateway):
        draw().save()
