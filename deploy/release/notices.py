"""Collects the license texts of all third-party code in the binary into THIRD-PARTY-NOTICES.txt.

It searches every directory of each linked crate, so it also finds the licenses of bundled C code, such as mimalloc, and
of assets that one of zwerm's own crates keeps in a `vendor` directory. Start at `render`.
"""

import html
import re
from collections.abc import Iterable
from pathlib import Path

from cargo_graph import Crate, Graph, ordered
from commands import ReleaseError, run
from project import ROOT

LICENSE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)([-._].*)?(?<!\.rs)", re.IGNORECASE)

# Crates that are published without their license file, and the crate from the same repository that has it.
SHARED_LICENSES = {"mimalloc": "libmimalloc-sys", "tonic-prost": "tonic"}
# Crates whose repository is that of the C library they bundle, and whose license file is therefore in its directory.
NESTED_LICENSES = {"libmimalloc-sys": "mimalloc/LICENSE"}

INTRODUCTION = """\
Third-party notices for zwerm

The zwerm binary contains the components in part 1. Each refers by number to its license texts and notices in part 2.
The crates are unmodified, and their source code is available at the given addresses. That includes the crates under the
Mozilla Public License 2.0.
"""


def license_files(directory: Path) -> dict[str, str]:
    found = sorted(path for path in directory.rglob("*") if LICENSE_FILE.fullmatch(path.name) and path.is_file())
    texts = {path.relative_to(directory).as_posix(): path.read_text("utf-8", errors="replace") for path in found}
    return {name: text for name, text in texts.items() if text.strip()}


def crate_texts(crate: Crate, linked: list[Crate]) -> dict[str, str]:
    """Returns the license texts of a third-party crate by their origins."""
    texts = license_files(crate.directory)
    has_own = any("/" not in name and not name.upper().startswith("NOTICE") for name in texts)
    if has_own or NESTED_LICENSES.get(crate.name) in texts:
        return texts
    # Unlike the MIT and BSD licenses, the Apache License has one text for all copyright holders.
    if "Apache-2.0" in crate.license.split(" OR ") and " AND " not in crate.license:
        return {"Apache-2.0 (standard text)": (ROOT / "LICENSE").read_text(encoding="utf-8"), **texts}
    for other in linked:
        same_terms = (other.repository, other.license) == (crate.repository, crate.license)
        if other.name == SHARED_LICENSES.get(crate.name) and same_terms:
            return {f"{name} of {other.name}": text for name, text in crate_texts(other, linked).items()} | texts
    raise ReleaseError(f"{crate.name} {crate.version} ({crate.license}) has no license text; if a crate from the same "
                       "repository has it, add both to SHARED_LICENSES in deploy/release/notices.py")


def vendored_texts(crate: Crate) -> dict[str, str]:
    """Returns the license texts of the third-party files in one of zwerm's own crates."""
    for vendored in crate.directory.glob("**/vendor/*"):
        if not vendored.is_dir() or not license_files(vendored):
            raise ReleaseError(f"{vendored} has no license text; keep it in a directory with its LICENSE file")
    return license_files(crate.directory)


def standard_library_texts() -> dict[str, str]:
    """Converts the notices that the Rust toolchain provides for its standard library to plain text."""
    directory = Path(run("rustc", "--print", "sysroot", cwd=ROOT).strip()) / "share/doc/rust"
    page = directory / "COPYRIGHT-library.html"
    if not page.is_file():
        raise ReleaseError(f"{page} is missing; use a toolchain from rustup, which has the standard library's licenses")
    markup = page.read_text(encoding="utf-8")

    def plain(fragment: str) -> str:
        lines = (line.strip() for line in html.unescape(re.sub(r"<[^>]+>", "", fragment)).splitlines())
        return "\n".join(filter(None, lines))

    own, *dependencies = markup[markup.index("<h2 id="):].split("<h3>")
    texts = {"COPYRIGHT": plain(own)}
    for name in ("Apache-2.0", "MIT", "BSD-2-Clause", "Unicode-3.0"):
        texts[name] = (directory / f"licenses/{name}.txt").read_text(encoding="utf-8")
    for section in dependencies:
        dependency = plain(section.partition("</h3>")[0]).split()[-1]
        for name, text in re.findall(r"<summary>(.*?)</summary>\s*<pre>(.*?)</pre>", section, re.DOTALL):
            texts[f"{dependency}/{plain(name)}"] = html.unescape(text)
    return texts


def render(graphs: Iterable[Graph]) -> str:
    linked = ordered({crate for graph in graphs for crate in graph.dependencies})
    components = [(["The Rust standard library, with its dependencies on all platforms", "License: MIT OR Apache-2.0"],
                   standard_library_texts())]
    for crate in linked:
        if crate.is_third_party:
            heading = [f"{crate.name} {crate.version}", f"License: {crate.license}",
                       f"Source: https://crates.io/crates/{crate.name}/{crate.version}"]
            if crate.authors:
                heading.append(f"Authors: {', '.join(crate.authors)}")
            components.append((heading, crate_texts(crate, linked)))
        elif texts := vendored_texts(crate):
            components.append(([f"Files bundled in {crate.name}"], texts))

    # Texts that differ only in white space are printed once.
    numbered: dict[str, tuple[int, str]] = {}
    parts = [INTRODUCTION, "PART 1: COMPONENTS\n"]
    for heading, texts in components:
        lines = list(heading)
        for origin, text in texts.items():
            number, _ = numbered.setdefault(" ".join(text.split()), (len(numbered) + 1, text))
            lines.append(f"{origin}: text {number}")
        parts.append("\n    ".join(lines) + "\n")
    parts.append("PART 2: TEXTS\n")
    for number, text in numbered.values():
        parts += [f" Text {number} ".center(80, "=") + "\n", text.lstrip("\n").rstrip() + "\n"]
    return "\n".join(parts)
