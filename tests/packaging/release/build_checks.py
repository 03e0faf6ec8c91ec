"""Checks the release command itself, with the binary of the release under test, so that nothing is compiled."""

import os
import shutil
import sys
from pathlib import Path

from distribution import BUILD, NATIVE, PROCESSORS, ROOT, VERSION, Distribution
from programs import attempt, expect, expect_equal, run

# Renders the notices of one crate under the MIT license, in the directory that the first argument names.
RENDER_NOTICES = """
import pathlib, sys, cargo_graph, notices
crate = cargo_graph.Crate("sample", "1.0.0", "MIT", (), None, pathlib.Path(sys.argv[1]), sys.argv[2] or None)
notices.render([cargo_graph.Graph(crate, {crate: set()})])
"""


def expect_rejection(message: str, *command: str | Path, cwd: Path | None = None) -> None:
    done = attempt(*command, cwd=cwd)
    expect(done.returncode != 0 and message in done.stderr,
           f"expected a failure with {message!r}, but the status is {done.returncode}: {done.stderr[-1000:]}")


def patched(binary: Path, old: bytes, new: bytes) -> Path:
    copy = binary.with_name("patched")
    copy.write_bytes(binary.read_bytes().replace(old, new))
    return copy


def rejections(dist: Distribution, work: Path) -> None:
    """The release command rejects unsuitable binaries, differing versions, missing licenses and foreign files."""
    binary, output = dist.unpack(NATIVE, work) / "zwerm", work / "output"
    build = (BUILD, "--output", output, "--arch", NATIVE)
    (foreign,) = PROCESSORS.keys() - {NATIVE}
    expect_rejection(f"not an ELF binary for {foreign}",
                     BUILD, "--output", output, "--arch", foreign, f"--binary={foreign}={binary}")
    too_new = patched(binary, b"GLIBC_2.34\0", b"GLIBC_2.99\0")
    expect_rejection("needs glibc 2.99", *build, f"--binary={NATIVE}={too_new}")
    stale = patched(binary, VERSION.encode(), b"9" * len(VERSION))
    expect_rejection(f"but this checkout is zwerm {VERSION}", *build, f"--binary={NATIVE}={stale}")
    expect(not output.exists(), "a failed build left an output directory")

    output.mkdir()
    (output / "notes.txt").write_text("keep this")
    expect_rejection("notes.txt, which is not part of a release", *build, f"--binary={NATIVE}={binary}")
    expect((output / "notes.txt").is_file(), "the build deleted a foreign file")

    checkout = work / "checkout"
    shutil.copytree(ROOT / "deploy", checkout / "deploy", ignore=shutil.ignore_patterns("node_modules"))
    manifest = (ROOT / "Cargo.toml").read_text(encoding="utf-8")
    (checkout / "Cargo.toml").write_text(manifest.replace(f'version = "{VERSION}"', 'version = "99.0.0"', 1))
    for file in ("Chart.yaml", "package.json"):
        expect_rejection(f"{file} is {VERSION}", checkout / "deploy/release/build")

    (work / "crate/assets/vendor/charts").mkdir(parents=True)
    render = (sys.executable, "-c", RENDER_NOTICES, work / "crate")
    expect_rejection("sample 1.0.0 (MIT) has no license text", *render, "checksum", cwd=BUILD.parent)
    expect_rejection("vendor/charts has no license text", *render, "", cwd=BUILD.parent)


def reproducible(dist: Distribution, work: Path) -> None:
    """Two builds from one binary are identical, although their time, directory, time zone and umask differ."""
    binary = dist.unpack(NATIVE, work) / "zwerm"
    results = []
    for umask, zone in ((0o022, "UTC"), (0o077, "JST-9")):
        output = work / zone / "dist"
        previous = os.umask(umask)
        try:
            run(BUILD, "--arch", NATIVE, f"--binary={NATIVE}={binary}", "--output", output,
                env={"TZ": zone, "DPKG_DEB_COMPRESSOR_LEVEL": "0"})
        finally:
            os.umask(previous)
        results.append(set((output / "SHA256SUMS").read_text().splitlines()))
    expect_equal("the checksums of the second build", results[1], results[0])
