"""Assembles the source directory of the book, and runs mdBook on it."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

from . import api_routes, contents, markdown, source_paths
from .contents import Entry
from .errors import BuildError
from .links import Linker, Repository

# The files that are copied into the book's directory as they are.
SETTINGS = {
    "docs/book.toml": "book.toml",
    "docs/sitebuilder/site.css": "site.css",
    "crates/dashboard/assets/icon.svg": "theme/favicon.svg",
}


def assemble(root: Path, work: Path, repository: Repository | None) -> dict[str, str]:
    """Writes the book into `work`. Returns the file in the repository that each page of the book comes from."""
    listed = contents.read(root)
    linker = Linker(root, listed, repository)
    pages: dict[Entry, str] = {}
    copies = dict(SETTINGS)
    missing_paths: list[str] = []
    for entry in listed:
        text = (root / entry.source).read_text(encoding="utf-8")
        if entry.source == contents.OPENAPI:
            pages |= api_routes.pages(entry, text)
            copies[entry.source] = f"src/{entry.path.removesuffix('.md')}/openapi.json"
        else:
            pages[entry] = markdown.pin_anchors(linker.rewrite(entry, text))
            missing_paths += source_paths.problems(root, entry.source, text)
    if linker.problems or missing_paths:
        raise BuildError(*linker.problems, *missing_paths)

    for entry, text in pages.items():
        with_parent(work / "src" / entry.path).write_text(text, encoding="utf-8")
    (work / "src/SUMMARY.md").write_text(contents.summary(list(pages)), encoding="utf-8")
    for source, path in [*copies.items(), *((source, f"src/{path}") for source, path in linker.copies.items())]:
        shutil.copyfile(root / source, with_parent(work / path))
    return {entry.path: entry.source for entry in pages}


def with_parent(file: Path) -> Path:
    file.parent.mkdir(parents=True, exist_ok=True)
    return file


def render(root: Path, work: Path, sources: dict[str, str], repository: Repository | None) -> Path:
    """Runs mdBook, and returns the directory with the HTML. mdBook itself succeeds despite warnings."""
    if subprocess.run([root / "tests/tools/tool", "mdbook"], check=False).returncode != 0:
        raise BuildError("mdBook is not installed; see the message of tests/tools/tool above")
    # mdBook reads settings from the environment, and they could hide its warnings.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("MDBOOK_")}
    environment |= {"MDBOOK_LOG": "warn", "NO_COLOR": "1"}
    if repository:
        environment["MDBOOK_OUTPUT__HTML__GIT_REPOSITORY_URL"] = json.dumps(repository.url)
        environment["MDBOOK_OUTPUT__HTML__GIT_REPOSITORY_ICON"] = "fab-git-alt"
    command = [str(root / "tests/.tools/bin/mdbook"), "build", str(work)]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    # The messages name the pages of the book, but the files of the repository are the ones to correct.
    log = re.sub(r"`([^`]+\.md)`", lambda match: sources.get(match[1], match[0]), result.stderr.strip())
    if "HTML tag" in log:
        log += "\nPut a placeholder such as <id> in backticks. Otherwise it is an HTML tag, and is not displayed."
    if log or result.returncode != 0:
        raise BuildError(f"mdBook reported problems:\n{log or f'exit status {result.returncode}'}")
    return work / "book"
