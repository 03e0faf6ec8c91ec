"""Runs Home Assistant Core, and uses it through the HTTP API that its web interface calls."""

import json
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import Request, urlopen

from processes import Process, Workspace
from waiting import wait_for

PREFIX = Path(__file__).resolve().parents[3] / ".tools/home-assistant"
URL = "http://127.0.0.1:8123"
FLOWS = "/api/config/config_entries/flow"
START_TIMEOUT_SECONDS = 900


def form_values(text: str) -> dict[str, Any]:
    """Converts lines of `Label: value` to the fields of the broker form. Home Assistant must show these labels."""
    [translations] = PREFIX.glob("lib/python3.??/site-packages/homeassistant/components/mqtt/translations/en.json")
    form = json.loads(translations.read_text(encoding="utf-8"))["config"]["step"]["broker"]
    # The web interface sends these values when the reader leaves the section as it is.
    other = {"set_client_cert": False, "set_ca_cert": "off", "transport": "tcp"}
    values: dict[str, Any] = {"other_settings": other}
    sections = [(form["data"], values), (form["sections"]["other_settings"]["data"], other)]
    for line in text.splitlines():
        label, value = (part.strip() for part in line.split(":", 1))
        fields = [(key, into) for labels, into in sections for key in labels if labels[key].split(" (")[0] == label]
        assert fields, f"the MQTT form of Home Assistant has no field {label!r}"
        key, into = fields[0]
        into[key] = value
    return values


class HomeAssistant:
    """A new installation without `default_config`, so that it does not scan for devices."""

    def __init__(self, workspace: Workspace) -> None:
        self._workspace = workspace
        self._directory = workspace.write("home-assistant/configuration.yaml", "homeassistant:\n").parent
        self._refresh_token = ""
        self._access_token = ""
        self.process: Process

    def start(self) -> None:
        """Starts Home Assistant, completes the onboarding of a new installation, and waits until it is running."""
        command = [PREFIX / "bin/python", "-m", "homeassistant", "--skip-pip", "--config", self._directory]
        self.process = self._workspace.start("home-assistant", [str(part) for part in command])
        if not self._refresh_token:
            self._wait_for_api("/api/onboarding")
            self._create_owner()
        else:
            self._wait_for_api("/api/")
        wait_for("Home Assistant to run", lambda: self._call("/api/config")["state"] == "RUNNING", START_TIMEOUT_SECONDS)

    def _wait_for_api(self, path: str) -> None:
        def answers() -> Any:
            assert self.process.popen.poll() is None, "Home Assistant exited"
            return self._call(path)

        wait_for("the API of Home Assistant", answers, START_TIMEOUT_SECONDS)

    def _create_owner(self) -> None:
        owner = {"name": "Anna", "username": "anna", "password": "owner-password", "language": "en", "client_id": URL}
        code = self._call("/api/onboarding/users", owner)["auth_code"]
        self._refresh_token = self._log_in(grant_type="authorization_code", code=code)["refresh_token"]

    def _log_in(self, **grant: str) -> Any:
        with urlopen(f"{URL}/auth/token", urlencode({"client_id": URL, **grant}).encode(), timeout=180) as response:
            tokens = json.load(response)
        self._access_token = tokens["access_token"]
        return tokens

    def _call(self, path: str, body: object = None) -> Any:
        if self._refresh_token:
            # An access token expires after 30 minutes, which a slow run can exceed.
            self._log_in(grant_type="refresh_token", refresh_token=self._refresh_token)
        headers = {"Authorization": f"Bearer {self._access_token}"} if self._access_token else {}
        data = None if body is None else json.dumps(body).encode()
        try:
            with urlopen(Request(URL + path, data, headers), timeout=300) as response:
                return json.load(response)
        except HTTPError as error:
            error.add_note(f"{path}: {error.read().decode()}")
            raise

    def submit_broker_form(self, text: str) -> Any:
        """Adds the MQTT integration, or reconfigures it if it exists, and returns the result of the form."""
        entries = self._call("/api/config/config_entries/entry?domain=mqtt")
        existing = {"entry_id": entries[0]["entry_id"]} if entries else {}
        flow = self._call(FLOWS, {"handler": "mqtt", **existing})
        return self._call(f"{FLOWS}/{flow['flow_id']}", form_values(text))

    def call_service(self, service: str, **data: str) -> None:
        """Performs an action such as `switch.turn_on`."""
        self._call(f"/api/services/{service.replace('.', '/')}", data)

    def state(self, entity: str) -> str | None:
        """Returns the state of an entity, or None if it is missing or is only remembered from an earlier run."""
        for found in self._call("/api/states"):
            if found["entity_id"] == entity and not found["attributes"].get("restored"):
                return str(found["state"])
        return None

    def wait_for_state(self, entity: str, *states: str) -> None:
        wait_for(f"{entity} to be {' or '.join(states)}", lambda: self.state(entity) in states, 300)
