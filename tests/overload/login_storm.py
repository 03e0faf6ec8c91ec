"""A storm of logins that each cost a password hash."""

from collections import Counter
from dataclasses import replace

from admission_storm import AdmissionStorm
from checks import require
from mqtt_client import Client
from node import Node
from packets import Connect
from storm_client import StormClient
from users_file import write_users_file

USERS = 50_000
RETURNING_USER = "returning"
PASSWORD = b"password"


class LoginStorm(AdmissionStorm):
    """Offers ten times the peak rate of password logins to pods of 250m, which must keep 70% of that rate."""

    name = "login-storm"

    def configure(self) -> None:
        file = self.cluster.root / "users"
        write_users_file(file, [RETURNING_USER, *map(_user, range(USERS))], PASSWORD)
        for node in self.cluster.nodes:
            node.add_users_file(file)
        self._used: Counter[Node] = Counter()

    def device(self, node: Node, number: int) -> Client:
        """Gives the device a user that this node has not seen, so the password is not in the node's cache."""
        index = self._used[node]
        self._used[node] += 1
        require(index < USERS, f"the test needs more than its {USERS} users per node; lower --cpu or --seconds")
        return StormClient(node, replace(self.device_login(number), user=_user(index), password=PASSWORD))

    def returning_login(self, number: int) -> Connect:
        return replace(super().returning_login(number), user=RETURNING_USER, password=PASSWORD)


def _user(number: int) -> str:
    return f"device-{number}"
