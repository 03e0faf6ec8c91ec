"""Checks the checksums, the tarballs, the SBOMs, the notices and the Helm repository."""

import hashlib
import json
import re
import sys
import tarfile
from pathlib import Path

from distribution import NATIVE, PROCESSORS, ROOT, VERSION, Distribution
from messaging import node, pass_message
from programs import attempt, expect, expect_equal, run

REQUIREMENTS = Path(__file__).with_name("requirements.txt")
VALIDATE = """
import sys
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator
error = JsonStrictValidator(SchemaVersion.V1_6).validate_str(open(sys.argv[1], encoding="utf-8").read())
sys.exit(error and f"invalid SBOM: {str(error)[:1000]}")
"""

TARBALL_FILES = ("zwerm", "zwerm.toml", "LICENSE", "CHANGELOG.md", "THIRD-PARTY-NOTICES.txt", "sbom.cdx.json",
                 "man/man1/zwerm.1", "man/man1/zwerm-ctl-node-drain.1", "completions/zwerm.bash", "completions/_zwerm",
                 "completions/zwerm.fish", "systemd/zwerm.service", "systemd/zwerm.sysusers")


def sha256(file: Path) -> str:
    return hashlib.sha256(file.read_bytes()).hexdigest()


def checksums(dist: Distribution, _work: Path) -> None:
    """The release has exactly the expected files, and SHA256SUMS covers them all."""
    expected = {dist.image, dist.adapter, dist.notices}
    expected |= {dist.directory / "helm" / name for name in ("index.yaml", f"zwerm-{VERSION}.tgz")}
    expected |= {file(name) for name in dist.architectures for file in (dist.tarball, dist.deb, dist.sbom)}
    verified = run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=dist.directory).splitlines()
    expect_equal("files in SHA256SUMS", {dist.directory / line.rpartition(": ")[0] for line in verified}, expected)
    present = {path for path in dist.directory.rglob("*") if path.is_file()}
    expect_equal("files in the release", present, expected | {dist.directory / "SHA256SUMS"})


def tarball(dist: Distribution, work: Path) -> None:
    """The tarballs are complete, and the native binary passes a message with the sample configuration."""
    for architecture in dist.architectures:
        top = dist.unpack(architecture, work)
        with tarfile.open(dist.tarball(architecture)) as archive:
            for member in archive:
                expect(Path(member.name).parts[0] == top.name, f"{member.name} is outside the top directory")
                mode = 0o755 if member.isdir() or member.name == f"{top.name}/zwerm" else 0o644
                expect_equal(f"owner and mode of {member.name}", (member.uid, member.gid, member.mode), (0, 0, mode))
        for name in TARBALL_FILES:
            expect((top / name).stat().st_size > 0, f"{name} is empty")
        expect_equal("the tarball's notices", sha256(top / "THIRD-PARTY-NOTICES.txt"), sha256(dist.notices))
        expect_equal("the tarball's SBOM", sha256(top / "sbom.cdx.json"), sha256(dist.sbom(architecture)))
        headers = run("readelf", "--file-header", "--sections", top / "zwerm")
        expect({"amd64": "X86-64", "arm64": "AArch64"}[architecture] in headers, "the architecture is wrong")
        expect(".symtab" not in headers, "the binary is not stripped")
        if architecture == NATIVE:
            with node([top / "zwerm"], work, "--config", top / "zwerm.toml") as (_, port):
                pass_message([top / "zwerm"], port)


def install_validator() -> Path:
    """Returns a Python that has CycloneDX's own library, which contains the schemas."""
    environment = ROOT / "tests/.tools/cyclonedx"
    python, stamp = environment / "bin/python", environment / "requirements.installed"
    if not (python.exists() and stamp.is_file() and stamp.read_bytes() == REQUIREMENTS.read_bytes()):
        print("installing the CycloneDX validator from PyPI into tests/.tools", flush=True)
        run(sys.executable, "-m", "venv", "--clear", environment)
        run(python, "-m", "pip", "install", "--quiet", "--no-deps", "--requirement", REQUIREMENTS)
        stamp.write_bytes(REQUIREMENTS.read_bytes())
    return python


def crates_in(binary: Path) -> set[str]:
    """Returns the crates whose source files the binary names in panic messages. This is independent of Cargo."""
    paths = re.findall(rb"/registry/src/[\w.-]+/([\w.+-]+)/src/", binary.read_bytes())
    expect(paths, "the binary names no source file of a dependency")
    return {path.decode() for path in paths}


def sbom(dist: Distribution, work: Path) -> None:
    """The SBOMs are valid CycloneDX, and describe the released binaries."""
    python = install_validator()
    for architecture in dist.architectures:
        run(python, "-c", VALIDATE, dist.sbom(architecture))
        document = json.loads(dist.sbom(architecture).read_bytes())
        binary = dist.unpack(architecture, work) / "zwerm"
        metadata, components = document["metadata"], document["components"]
        expect_equal("the binary's hash", metadata["component"]["hashes"][0]["content"], sha256(binary))
        target = {"name": "zwerm:target", "value": f"{PROCESSORS[architecture]}-unknown-linux-gnu"}
        expect(target in metadata["properties"], "the SBOM names another target")
        tools = {tool["name"]: tool["version"] for tool in metadata["tools"]["components"]}
        expect(tools["rustc"].encode() in binary.read_bytes(), "the SBOM names another compiler")

        names = {component["name"] for component in components}
        references = {component["bom-ref"] for component in components}
        expect_equal("missing code that is not a crate", {"c:mimalloc", "npm:uplot", "rust:std"} - references, set())
        expect_equal("crates that are not linked", names & {"proptest", "serde_derive", "cc", "windows-sys"}, set())
        listed = {f"{component['name']}-{component['version']}" for component in components}
        expect_equal("crates in the binary that the SBOM lacks", crates_in(binary) - listed, set())
        needed = {reference for entry in document["dependencies"] for reference in entry["dependsOn"]}
        expect_equal("components in the dependency graph", needed, references)

        components[0]["type"] = "unknown"
        (work / "invalid.json").write_text(json.dumps(document))
        rejection = attempt(python, "-c", VALIDATE, work / "invalid.json").stderr
        expect("invalid SBOM" in rejection, "the validator accepts an invalid document")


def notices(dist: Distribution, _work: Path) -> None:
    """The notices have a license text for every third-party crate in the SBOMs, and for bundled C code."""
    index, texts = dist.notices.read_text(encoding="utf-8").split("PART 2: TEXTS")
    parts = re.split(r"^=+ Text (\d+) =+$", texts, flags=re.MULTILINE)
    numbered = dict(zip(parts[1::2], parts[2::2], strict=True))
    licenses = {entry.partition("\n")[0]: "".join(numbered[number] for number in re.findall(r": text (\d+)", entry))
                for entry in index.split("\n\n")}
    holders = {"libmimalloc-sys": "Microsoft Corporation", "ring": "fiat-crypto", "imbl": "Mozilla Public License"}
    for architecture in dist.architectures:
        for component in json.loads(dist.sbom(architecture).read_bytes())["components"]:
            if component.get("purl", "").startswith("pkg:cargo/"):
                text = licenses[f"{component['name']} {component['version']}"]
                expect(len(text) > 500, f"{component['name']} has no complete license text")
                expect(holders.get(component["name"], "") in text, f"a notice of {component['name']} is missing")
    expect("The Rust Project Developers" in texts, "the notice of the standard library is missing")


def helm(dist: Distribution, _work: Path) -> None:
    """The index describes the chart, which renders and refers to the released image."""
    run(ROOT / "tests/tools/tool", "helm")
    chart = dist.directory / f"helm/zwerm-{VERSION}.tgz"
    index = (dist.directory / "helm/index.yaml").read_text(encoding="utf-8")
    for line in (f"digest: {sha256(chart)}", f"version: {VERSION}", chart.name):
        expect(f"{line}\n" in index, f"index.yaml lacks {line!r}")
    rendered = run(ROOT / "tests/.tools/bin/helm", "template", "zwerm", chart, "--set", "cluster.secretName=secret",
                   "--kube-version", "1.34.0")
    tags = json.loads(run("tar", "--extract", "--to-stdout", "--file", dist.image, "manifest.json"))[0]["RepoTags"]
    expect_equal("images in the chart", set(re.findall(r'^ +image: "?([^"\s]+)', rendered, re.MULTILINE)), set(tags))
