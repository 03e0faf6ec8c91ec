"""Checks that the files and directories which a page names in backticks exist in the repository."""

import re
from pathlib import Path

from . import markdown

# Code is taken for a path if it starts with one of these directories, and has no arguments, wildcards or placeholders.
PATH = re.compile(r"(\.ci|benches|crates|deploy|docs|proto|tests)/[^\s*{<]*")
# These directories are created on demand.
GENERATED = {".tools", "node_modules", "target"}


def problems(root: Path, source: str, page: str) -> list[str]:
    """Returns a message for each path that exists neither in the repository's top directory nor in any crate."""
    bases = [root, *root.glob("crates/*")]
    return [
        f"{source}:{line}: {code} is not in the repository; correct the path"
        for code, line in markdown.inline_code(page)
        if PATH.fullmatch(code)
        and GENERATED.isdisjoint(code.split("/"))
        and not any((base / code).exists() for base in bases)
    ]
