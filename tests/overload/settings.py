"""The parameters of one load's run."""

from dataclasses import dataclass
from pathlib import Path

MIB = 1 << 20


@dataclass(frozen=True)
class Settings:
    binary: Path
    nodes: int
    factor: int
    charge_sockets: bool
    seed: int
    memory_bytes: int
    millicores: int
    mbit: int
    """The rate at which each node can send to the others. Zero is unlimited."""
    seconds: float
    clients: int
    keep: bool
