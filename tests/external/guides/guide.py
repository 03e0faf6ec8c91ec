"""Reads the code blocks of a page in docs/guides, so that a test runs what the reader copies."""

import re
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

HEADING = re.compile(r"#+ +(.+)")
FENCE = re.compile(r"( *)```(\S*)")


@dataclass(frozen=True)
class Block:
    """A fenced code block. `heading` is the closest heading above it, of any level, without the number signs."""

    heading: str
    language: str
    text: str


def parse(markdown: str) -> list[Block]:
    """Returns the fenced blocks in order. A block inside a list item loses the indentation of its fence."""
    blocks = []
    heading = ""
    lines = iter(markdown.splitlines())
    for line in lines:
        if match := HEADING.fullmatch(line):
            heading = match[1]
        elif match := FENCE.fullmatch(line):
            indent, language = match.groups()
            text = ""
            for inner in lines:
                if inner == f"{indent}```":
                    break
                text += inner.removeprefix(indent) + "\n"
            else:
                raise ValueError(f"a code block under the heading {heading!r} has no closing fence")
            blocks.append(Block(heading, language, text))
    return blocks


class Guide:
    """A page in docs/guides, such as `Guide("node-red.md")`."""

    def __init__(self, name: str) -> None:
        self.path = ROOT / "docs/guides" / name
        self._blocks = parse(self.path.read_text(encoding="utf-8"))

    def blocks(self, heading: str, language: str) -> list[str]:
        """Returns the blocks in a language between a heading and the next one. There must be at least one."""
        found = [block.text for block in self._blocks if (block.heading, block.language) == (heading, language)]
        if not found:
            raise LookupError(f"{self.path} has no {language} block under the heading {heading!r}")
        return found

    def block(self, heading: str, language: str) -> str:
        """Returns the only block in a language under a heading."""
        found = self.blocks(heading, language)
        if len(found) > 1:
            raise LookupError(f"{self.path} has {len(found)} {language} blocks under the heading {heading!r}, not one")
        return found[0]


def substitute(text: str, old: str, new: str) -> str:
    """Like `str.replace`, but fails if `old` is absent, so that a test notices when the guide has changed."""
    if old not in text:
        raise LookupError(f"{old!r} does not occur in this block:\n{text}")
    return text.replace(old, new)
