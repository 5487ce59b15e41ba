"""The rows of `command_rows.txt`, and how they are sent to a server."""

import fnmatch
import re
import shlex
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
sys.path[1:1] = [str(ROOT / "tests/support"), str(ROOT / "benches/peers/servers")]
from client import Client

CALL = [b"EVAL", b"return redis.call(unpack(ARGV))", b"0"]


@dataclass
class Command:
    """What the server's command table says."""

    name: str
    complexity: str
    is_for_scripts: bool


@dataclass
class Scene:
    name: str
    # The lines that fill it, each after `each` or `once`.
    steps: list[tuple[str, str]] = field(default_factory=list)
    rows: list[str] = field(default_factory=list)


def read_scenes() -> tuple[list[Scene], list[str]]:
    """Returns the scenes, and the patterns of the commands without a row."""
    scenes: list[Scene] = []
    for line in Path(__file__).with_suffix(".txt").read_text().splitlines():
        if heading := re.fullmatch(r"\[(.*)\]", line):
            scenes.append(Scene(heading[1]))
        elif step := re.fullmatch(r"(each|once): (.*)", line):
            scenes[-1].steps.append((step[1], step[2]))
        elif line and not line.startswith("#"):
            scenes[-1].rows.append(line)
    return scenes[:-1], " ".join(scenes[-1].rows).split()


def read_table(port: int) -> dict[str, Command]:
    """The commands of a node. One with subcommands is there only by these."""
    client = Client(port)
    table = {}
    for name in map(bytes.decode, client.ask("COMMAND", "LIST")):
        docs = client.ask("COMMAND", "DOCS", name)[1]
        facts = dict(zip(docs[::2], docs[1::2], strict=True))
        flags = client.ask("COMMAND", "INFO", name)[0][2]
        if b"subcommands" not in facts:
            # Each request of a row is a script of its own, whose database ends with it.
            is_for_scripts = b"noscript" not in flags and name != "select"
            table[name.lower()] = Command(name.lower(), facts.get(b"complexity", b"").decode(), is_for_scripts)
    return table


def commands_of(row: str, table: dict[str, Command]) -> list[Command]:
    requests = (request.lower().split() for request in row.split("; "))
    return [table.get(words[0]) or table[f"{words[0]}|{words[1]}"] for words in requests]


def commands_without_rows(table: dict[str, Command]) -> list[str]:
    scenes, exceptions = read_scenes()
    covered = {command.name for scene in scenes for row in scene.rows for command in commands_of(row, table)}
    return [name for name in table.keys() - covered if not any(fnmatch.fnmatch(name, pattern) for pattern in exceptions)]


def is_indexing(client: Client) -> bool:
    facts = client.ask("FT.INFO", "index")
    return int(facts[facts.index(b"docs_outside_tables") + 1]) > 0


class Stage:
    """A server with the data of one scene. An error reply raises an `AssertionError`."""

    def __init__(self, port: int, scene: Scene, size: int) -> None:
        self.port = port
        self.size = size
        self.sent_count = 0
        self.payload = b""

        client = Client(port)
        client.pour(b"PING\r\nFLUSHALL\r\nFUNCTION FLUSH\r\n")
        for how, line in scene.steps:
            client.pour(b"PING\r\n" + self.encode(line, range(size if how == "each" else 1)))
        if any("<dump>" in row for row in scene.rows):
            self.payload = client.ask("DUMP", "k")
        # Until the tables of an index are built, a search reads the documents.
        while any("FT.CREATE" in line for _, line in scene.steps) and is_indexing(client):
            time.sleep(0.1)

    def prepare(self, row: str, count: int, in_scripts: bool = False) -> bytes:
        """So many further repetitions of a row, for `Client.pour`."""
        self.sent_count += count
        # The client recognizes an error by the end of the reply before it.
        return b"PING\r\n" + self.encode(row, range(self.sent_count - count + 1, self.sent_count + 1), in_scripts)

    def encode(self, line: str, numbers: range, in_scripts: bool = False) -> bytes:
        line = line.replace("<n>", str(self.size)).replace("<h>", str(self.size // 2)).replace("<newline>", "\n")
        requests = [[word.encode() for word in shlex.split(request)] for request in line.split("; ")]
        pieces = []
        for number in numbers:
            for request in requests:
                words = [self.payload if word == b"<dump>" else re.sub(b"<[ij]>", b"%d" % number, word) for word in request]
                words = [*CALL, *words] if in_scripts else words
                pieces += [b"*%d\r\n" % len(words), *(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)]
        return b"".join(pieces)
