"""Packages the Helm chart, and writes a repository that any static web server can serve."""

import re
import shutil
import tarfile
from pathlib import Path

from archives import Entry, File, compress, tar
from commands import ReleaseError, progress, run
from project import CHART, ROOT, Project


def find_helm() -> Path:
    """Returns the Helm that the tests use, which is the one on the PATH if there is one."""
    run(ROOT / "tests/tools/tool", "helm", show=True)
    return ROOT / "tests/.tools/bin/helm"


def set_image_repository(values: Path, repository: str) -> None:
    text, count = re.subn(r"^(image:\n  repository:) .*", rf'\1 "{repository}"', values.read_text(encoding="utf-8"),
                          flags=re.MULTILINE)
    if count != 1:
        raise ReleaseError("failed to find image.repository in the chart's values.yaml; update deploy/release/chart.py")
    values.write_text(text, encoding="utf-8")


def normalize(package: Path, epoch: int) -> None:
    """Replaces the file times and modes that Helm wrote."""
    entries: dict[str, Entry] = {}
    with tarfile.open(package) as archive:
        for member in archive:
            if content := archive.extractfile(member):
                entries[member.name] = File(content.read())
    package.write_bytes(compress(tar(entries, epoch, parents=False), epoch))


def build_repository(release: Project, image_repository: str, url: str | None, work: Path, output: Path) -> None:
    progress("building the Helm repository")
    helm = find_helm()
    source = work / "zwerm"
    shutil.copytree(CHART, source)
    shutil.copyfile(ROOT / "LICENSE", source / "LICENSE")
    set_image_repository(source / "values.yaml", image_repository)
    run(helm, "package", source, "--destination", output)
    normalize(output / f"zwerm-{release.version}.tgz", release.epoch)
    run(helm, "repo", "index", output, *(["--url", url] if url else []))
    index = output / "index.yaml"
    text = re.sub(r"^([ -]*(?:created|generated):) .*", rf'\1 "{release.timestamp}"', index.read_text(encoding="utf-8"),
                  flags=re.MULTILINE)
    index.write_text(text, encoding="utf-8")
