"""Checks the package as a file, and builds other packages from its contents with deploy/release/build-deb."""

import gzip
import shutil
from pathlib import Path

from debian_machine import run, without_init
from programs import Failure

BUILD = Path(__file__).resolve().parents[3] / "deploy/release/build-deb"
# The warnings that lintian may report, and why. The package has no overrides, so they stay visible.
ACCEPTED_WARNINGS = {
    "initial-upload-closes-no-bugs": "it applies only to uploads to Debian's archive",
}


def field(package: Path, name: str) -> str:
    return run(["dpkg-deb", "--field", package, name])


def upstream_version(package: Path) -> str:
    return field(package, "Version").rpartition("-")[0].replace("~", "-")


def unpack(package: Path, work: Path) -> tuple[Path, Path]:
    """Recovers the inputs of the build from a package, and returns the assets directory and the binary."""
    root, assets = work / "unpacked", work / "assets"
    run(["dpkg-deb", "--extract", package, root])
    share = root / "usr/share"
    for directory in ("man/man1", "completions"):
        (assets / directory).mkdir(parents=True)
    for page in share.glob("man/man1/*.gz"):
        (assets / "man/man1" / page.stem).write_bytes(gzip.decompress(page.read_bytes()))
    for source, destination in [
        ("bash-completion/completions/zwerm", "completions/zwerm.bash"),
        ("fish/vendor_completions.d/zwerm.fish", "completions"),
        ("zsh/vendor-completions/_zwerm", "completions"),
        ("doc/zwerm/THIRD-PARTY-NOTICES.txt", "."),
        ("doc/zwerm/sbom.cdx.json", "."),
    ]:
        shutil.copy(share / source, assets / destination)
    return assets, root / "usr/bin/zwerm"


def build(package: Path, binary: Path, assets: Path, output: Path, *options: str, setup: str = ":") -> Path:
    """Builds a package like `package`, with little compression. `setup` is a shell command that runs first."""
    shell = ["sh", "-c", f'{setup}; DPKG_DEB_COMPRESSOR_LEVEL=0 exec "$@"', "sh"]
    identity = ["--arch", field(package, "Architecture"), "--version", upstream_version(package)]
    run([*shell, BUILD, "--binary", binary, "--assets", assets, "--output", output, *identity, *options])
    return next(output.glob("*.deb"))


def build_older(package: Path, binary: Path, version: str, assets: Path, work: Path) -> Path:
    older = build(package, binary, assets, work / "older", "--version", version, "--revision", "0")
    run(["dpkg", "--compare-versions", field(older, "Version"), "lt", field(package, "Version")])
    return older


def lint(package: Path, tree: Path) -> None:
    with without_init(tree, "--read-only", f"--bind-ro={package}:/tmp/{package.name}") as machine:
        report = machine.run(f"HOME=/tmp lintian --allow-root --no-override --tag-display-limit 0 /tmp/{package.name}")
    for line in report.splitlines():
        tag = line.split()[2] if line.startswith("W: ") else None
        if tag in ACCEPTED_WARNINGS:
            print(f"debian:   accepted the warning {tag}, because {ACCEPTED_WARNINGS[tag]}")
        elif line.startswith(("E: ", "W: ")):
            raise Failure(f"lintian reported:\n{report}")


def check_reproducible(package: Path, binary: Path, assets: Path, work: Path) -> None:
    first = build(package, binary, assets, work / "first", setup="umask 022; export TZ=UTC")
    setup = "umask 077; export TZ=Asia/Tokyo DPKG_DEB_THREADS_MAX=1; cd /"
    second = build(package, binary, assets, work / "second", setup=setup)
    if first.read_bytes() != second.read_bytes():
        raise Failure("two builds from the same inputs differ")


def check_rejections(package: Path, binary: Path, assets: Path, work: Path) -> None:
    other_architecture = "arm64" if field(package, "Architecture") == "amd64" else "amd64"
    output = work / "rejected"
    for options, message in [
        (["--arch", other_architecture], f"not an ELF binary for {other_architecture}"),
        (["--version", "0.3"], "invalid value"),
        (["--maintainer", "A <a@zwerm.example>\nEssential: yes"], "invalid value"),
        (["--assets", str(work)], "lacks completions/zwerm.bash"),
        (["--binary", str(assets / "sbom.cdx.json")], "not an ELF binary"),
    ]:
        try:
            build(package, binary, assets, output, *options)
        except Failure as error:
            if message not in str(error).partition(" exited with ")[2] or any(output.glob("*")):
                raise
        else:
            raise Failure(f"the build accepted {options}")
