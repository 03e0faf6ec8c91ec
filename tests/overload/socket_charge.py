"""Presents the socket buffers that cgroup v1 counts separately as cgroup v2 does, which charges them to the limit."""

from pathlib import Path


class SocketCharge:
    """The node gets a mount namespace of its own, in which a directory of the test takes the place of its cgroup."""

    def __init__(self, group: Path, directory: Path, limit: int) -> None:
        self._group, self._directory = group, directory
        # The kernel counts only once there is a limit.
        (group / "memory.kmem.tcp.limit_in_bytes").write_text(str(100 * limit))
        directory.mkdir()
        (directory / "memory.max").write_text(str(limit))
        (directory / "memory.stat").touch()

    def wrap(self, command: list[str]) -> list[str]:
        script = 'mount --bind "$0" /sys/fs/cgroup && exec "$@"'
        return ["unshare", "--mount", "--propagation", "private", "sh", "-c", script, str(self._directory), *command]

    def update(self) -> int:
        """Passes the current bytes on to the node, and returns them."""
        charged = int((self._group / "memory.kmem.tcp.usage_in_bytes").read_text())
        with (self._directory / "memory.stat").open("r+") as statistics:
            statistics.write(f"sock {charged:020}\n")
        return charged
