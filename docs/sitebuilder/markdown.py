"""Adapts a page that was written for a Git host to mdBook, without changing its code or its line numbers.

This is not a full Markdown parser. A link that it misses stays as it is, and `html_check` reports it if it is broken.
"""

import re
from collections.abc import Callable

FENCED_CODE = r"^[ >]*(?P<fence>`{3,}(?=[^`\n]*$)|~{3,}).*\n(?:.*\n)*?[ >]*(?P=fence)[`~]* *$"
INLINE_CODE = r"(?<![`\\])(?P<ticks>`+)(?!`)(?:.|\n(?!\n))+?(?<!`)(?P=ticks)(?!`)"
# The text of a link can contain code, and one level of brackets as in an image.
LINK = (
    r"(?P<image>!?)\[(?P<text>(?:`[^`\n]*`|\[[^\[\]]*\]|[^\[\]`])*)\]"
    r"\((?P<target>[^()\s]+)(?P<title> \"[^\"]*\")?\)"
)
DEFINITION = r"^(?P<label>\[[^\]^]+\]: +)(?P<definition>\S+)"
HEADING = r"^#{1,6} +(?P<heading>.+?)(?: +#+)? *$"


def rewrite_links(page: str, rewrite: Callable[[str, bool, int], str | None]) -> str:
    """Replaces each target by `rewrite(target, is_image, line)`. If that is None, only the link's text remains."""

    def replace(match: re.Match[str]) -> str:
        line = page.count("\n", 0, match.start()) + 1
        if match["definition"]:
            return match["label"] + (rewrite(match["definition"], False, line) or match["definition"])
        if not match["target"]:
            return match[0]
        text = rewrite_links(match["text"], lambda target, is_image, _: rewrite(target, is_image, line))
        target = rewrite(match["target"], bool(match["image"]), line)
        return text if target is None else f"{match['image']}[{text}]({target}{match['title'] or ''})"

    return re.sub(f"{FENCED_CODE}|{INLINE_CODE}|{DEFINITION}|{LINK}", replace, page, flags=re.MULTILINE)


def inline_code(page: str) -> list[tuple[str, int]]:
    """Returns the text in backticks outside code blocks, with its line numbers."""
    matches = re.finditer(f"{FENCED_CODE}|{INLINE_CODE}", page, flags=re.MULTILINE)
    return [(match[0].strip("`"), page.count("\n", 0, match.start()) + 1) for match in matches if match["ticks"]]


def anchor(heading: str) -> str:
    """Returns the anchor that GitHub generates for a heading."""
    text = rewrite_links(heading, lambda *_: None)
    return re.sub(r"[^\w -]", "", text.lower()).replace(" ", "-")


def pin_anchors(page: str) -> str:
    """Gives each heading GitHub's anchor explicitly, so that one link works on a Git host and in the site."""
    used: set[str] = set()

    def replace(match: re.Match[str]) -> str:
        if not match["heading"]:
            return match[0]
        name = base = anchor(match["heading"])
        repetitions = 0
        while name in used:
            repetitions += 1
            name = f"{base}-{repetitions}"
        used.add(name)
        return f"{match[0].split()[0]} {match['heading']} {{#{name}}}"

    return re.sub(f"{FENCED_CODE}|{HEADING}", replace, page, flags=re.MULTILINE)
