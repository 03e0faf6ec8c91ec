"""Compiles zwerm for this machine's architecture with profile-guided optimization (PGO). Start at `build`."""

import os
import re
import shutil
from pathlib import Path

import training
from commands import ReleaseError, progress, run
from project import ROOT, cargo_target_directory

PROFILE = "pgo"


def compiler_property(name: str) -> str:
    found = re.search(rf"^{name}: (.+)$", run("rustc", "--version", "--verbose", cwd=ROOT), re.MULTILINE)
    if not found:
        raise ReleaseError(f"`rustc --version --verbose` prints no {name}; use Rust from rustup")
    return found[1]


def merge_tool() -> Path:
    """Returns the `llvm-profdata` of Rust's own LLVM. The format of the counts changes between versions."""
    tool = Path(run("rustc", "--print", "target-libdir", cwd=ROOT).strip()).parent / "bin/llvm-profdata"
    if not tool.exists():
        raise ReleaseError(f"{tool} is missing; run: rustup component add llvm-tools")
    return tool


def required_programs() -> dict[str, str]:
    """Returns programs, each with the Debian package that provides it. Fails early if `merge_tool` would."""
    merge_tool()
    return {"openssl": "openssl"}


def compile_with(*flags: str) -> Path:
    # With --target, the flags do not apply to build scripts and procedural macros.
    target = compiler_property("host")
    encoded = "\x1f".join([*os.environ.get("RUSTFLAGS", "").split(), *flags])
    run("cargo", "build", "--locked", "--package", "zwerm", "--profile", PROFILE, "--target", target,
        cwd=ROOT, env={"CARGO_ENCODED_RUSTFLAGS": encoded}, show=True)
    return cargo_target_directory() / target / PROFILE / "zwerm"


def build() -> Path:
    """Compiles zwerm with counters, trains it, compiles it again with the counts, and returns the binary."""
    progress("compiling with instrumentation (build 1 of 2)")
    compiled = compile_with("-Cprofile-generate")
    directory = compiled.with_name("training")
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    progress(f"the training uses {directory}, and leaves the nodes' logs there if it fails")
    # The instrumented binary is moved, so that nobody mistakes it for the result after a failure.
    recorded = training.train(compiled.rename(directory / "zwerm"), directory)
    counts = compiled.with_suffix(".profdata")
    # By default, LLVM optimizes the features that the training leaves out for size, such as WebSocket and the
    # connectors. --sparse gives them no counts instead of zeros, and the last flag leaves code without counts alone.
    run(merge_tool(), "merge", "--sparse", "--output", counts, *recorded)
    shutil.rmtree(directory)
    progress("compiling with the counts of the training (build 2 of 2)")
    return compile_with(f"-Cprofile-use={counts}", "-Cllvm-args=-pgso-cold-code-only")
