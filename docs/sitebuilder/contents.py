"""Reads the table of contents from docs/README.md, and decides where each page is in the site.

Each second-level heading starts a section, and each table row that starts with a link adds a page to it.
"""

import posixpath
import re
from dataclasses import dataclass
from pathlib import Path

from .errors import BuildError

INDEX = "docs/README.md"
HOME = "README.md"
# A link to this file leads to the generated API reference.
OPENAPI = "crates/admin/src/openapi.json"
# These pages must be in the site, so that their links are checked.
PAGES = ("*.md", "deploy/*.md", "docs/**/*.md")

ROW = re.compile(r"\|\s*\[(?P<title>[^\]]+)\]\((?P<target>[^)#]+)\)\s*\|")


@dataclass(frozen=True)
class Entry:
    """One page of the site. `source` is relative to the repository, and `path` to the book's source directory."""

    section: str
    title: str
    source: str
    path: str


def site_path(source: str) -> str:
    """Returns the path of a page in the book. The pages of the manual are at the top, without `docs/`."""
    if source == INDEX:
        return "contents.md"
    if source == OPENAPI:
        return "reference/api.md"
    return re.sub(r"(^|/)readme\.md$", r"\1index.md", source.removeprefix("docs/").lower())


def read(root: Path) -> list[Entry]:
    """Returns the pages in order. Fails unless the index lists each page that `PAGES` matches exactly once."""
    entries = [Entry("", "Overview", HOME, site_path(HOME)), Entry("", "Contents", INDEX, site_path(INDEX))]
    problems = []
    section = ""
    for number, line in enumerate((root / INDEX).read_text(encoding="utf-8").splitlines(), 1):
        if line.startswith("## "):
            section = line.removeprefix("## ").strip()
        elif row := ROW.match(line):
            source = posixpath.normpath(posixpath.join("docs", row["target"]))
            place = f"{INDEX}:{number}: {row['target']}"
            if source.startswith(("../", "/")) or not (root / source).is_file():
                problems.append(f"{place} is not a file in the repository; correct the link")
            elif not source.endswith(".md") and source != OPENAPI:
                problems.append(f"{place} is not a Markdown page; link to it from a page instead")
            elif other := next((entry for entry in entries if entry.path == site_path(source)), None):
                problems.append(f'{place} has the same address as "{other.title}"; list each page once')
            else:
                entries.append(Entry(section, row["title"], source, site_path(source)))
    pages = {page.relative_to(root).as_posix() for pattern in PAGES for page in root.glob(pattern)}
    for page in sorted(pages - {entry.source for entry in entries}):
        problems.append(f"{page} is missing from the contents; add a table row for it to {INDEX}")
    if problems:
        raise BuildError(*problems)
    return entries


def summary(entries: list[Entry]) -> str:
    """Returns mdBook's SUMMARY.md. The pages in `a/` are nested below `a.md` if they directly follow it."""
    lines = ["# Summary", ""]
    section = parent = ""
    for entry in entries:
        if entry.section != section:
            section = entry.section
            lines += ["", f"# {section}", ""]
        link = f"[{entry.title}]({entry.path})"
        if not section:
            lines.append(link)
        elif posixpath.dirname(entry.path) + ".md" == parent:
            lines.append(f"  - {link}")
        else:
            parent = entry.path
            lines.append(f"- {link}")
    return "\n".join(lines) + "\n"
