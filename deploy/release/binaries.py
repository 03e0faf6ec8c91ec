"""Compiles zwerm, checks that a binary fits its architecture and the oldest supported glibc, and strips it."""

import shutil
from dataclasses import dataclass
from pathlib import Path

import elf
import pgo
from architectures import Architecture
from commands import ReleaseError, progress, run
from project import ROOT, Project, cargo_target_directory
from runtime import Runtime

# The version in RHEL 9. docs/getting-started/installation.md promises it.
MAX_GLIBC = (2, 34)


@dataclass(frozen=True)
class Binary:
    """A stripped binary that passed the checks."""

    path: Path
    architecture: Architecture
    # The newest version of glibc whose symbols it uses.
    glibc: str
    # The versions that the compilers recorded in the binary, by their names.
    compilers: dict[str, str]
    # The command that runs it on this machine with the libraries of the image, under emulation if necessary.
    command: tuple[str | Path, ...]


def required_programs(architecture: Architecture, compiles: bool) -> dict[str, str]:
    """Returns programs, each with the Debian packages that provide it."""
    programs = elf.required_programs(architecture)
    if compiles:
        libc = "libc6-dev" if architecture.is_native else f"libc6-dev-{architecture.name}-cross"
        programs[architecture.tool("gcc")] = f"gcc{architecture.package_suffix} {libc}"
    if compiles and architecture.is_native:
        programs |= pgo.required_programs()
    if not architecture.is_native:
        programs[f"qemu-{architecture.processor}"] = "qemu-user"
    return programs


def install_rust_target(architecture: Architecture) -> None:
    target = architecture.rust_target
    if not Path(run("rustc", "--print", "target-libdir", "--target", target, cwd=ROOT).strip()).is_dir():
        if not shutil.which("rustup"):
            raise ReleaseError(f"the Rust target {target} is missing; install it or rustup, or use --binary")
        progress(f"installing Rust's standard library for {target}")
        run("rustup", "target", "add", target, cwd=ROOT, show=True)


def compile_zwerm(architecture: Architecture) -> Path:
    progress(f"{architecture.name}: compiling with {run('rustc', '--version', cwd=ROOT).strip()}")
    if architecture.is_native:
        return pgo.build()
    # Under emulation, the training would overload the nodes, and so record other paths than those of a healthy cluster.
    progress(f"{architecture.name}: cross-compiling, and therefore without profile-guided optimization")
    target = architecture.rust_target
    linker = {f"CARGO_TARGET_{target.upper().replace('-', '_')}_LINKER": architecture.tool("gcc")}
    run("cargo", "build", "--release", "--locked", "--package", "zwerm", "--target", target,
        cwd=ROOT, env=linker, show=True)
    return cargo_target_directory() / target / "release/zwerm"


def required_glibc(file: Path) -> str:
    version = elf.needed_packages(file).get("libc6")
    if not version:
        raise ReleaseError(f"{file} is not linked dynamically with glibc; build it for a *-linux-gnu target")
    major, minor = version
    if (major, minor) > MAX_GLIBC:
        raise ReleaseError(f"{file} needs glibc {major}.{minor}, but a release must run with "
                           f"{MAX_GLIBC[0]}.{MAX_GLIBC[1]}; build it on Debian 12, or in a container of it")
    return f"{major}.{minor}"


def inspect(file: Path, architecture: Architecture) -> tuple[str, dict[str, str]]:
    """Checks a binary without running it, and returns the glibc version that it needs and its compilers."""
    elf.check_architecture(file, architecture)
    return required_glibc(file), elf.recorded_compilers(file)


def prepare(source: Path, architecture: Architecture, runtime: Runtime, release: Project, output: Path) -> Binary:
    glibc, compilers = inspect(source, architecture)
    shutil.copyfile(source, output)
    elf.strip(output, architecture)
    output.chmod(0o755)

    libraries = runtime.root / "lib" / architecture.gnu_triplet
    emulator = () if architecture.is_native else (f"qemu-{architecture.processor}",)
    command = (*emulator, libraries / architecture.loader, "--inhibit-cache", "--library-path", libraries, output)
    for library in elf.needed_libraries(output):
        if not (libraries / library).exists():
            raise ReleaseError(f"{source} needs {library}, which the image lacks; add its package in runtime.py")
    version = run(*command, "--version").strip()
    if version != f"zwerm {release.version}":
        raise ReleaseError(f"{source} is {version!r}, but this checkout is zwerm {release.version}; rebuild it")

    toolchain = " and ".join(f"{name} {version}" for name, version in compilers.items())
    progress(f"{architecture.name}: the binary was built with {toolchain}, and needs glibc {glibc}")
    return Binary(output, architecture, glibc, compilers, command)
