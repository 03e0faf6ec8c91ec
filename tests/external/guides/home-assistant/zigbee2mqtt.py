"""Runs Zigbee2MQTT with the simulated coordinator of radio.js, and with devices that are already paired."""

import json
import os
from pathlib import Path
from urllib.request import urlopen

from processes import Process, Workspace

HERE = Path(__file__).resolve().parent
NODE = HERE.parents[2] / ".tools/home-assistant/bin/node"
RADIO = "http://127.0.0.1:9000"

# These keys are not part of the guide, because a reader already has them.
OWN_SETTINGS = """
version: 5
serial: {port: /dev/null, adapter: zstack}
frontend: {enabled: true}
advanced: {log_output: [console]}
"""

# Each device is what its interview found: an identity and a list of clusters.
COORDINATOR = {"type": "Coordinator"}, [0]
PLUG = {"type": "Router", "manufName": "IKEA of Sweden", "modelId": "TRADFRI control outlet"}, [0, 3, 4, 5, 6]
THERMOMETER = {"type": "EndDevice", "manufName": "eWeLink", "modelId": "TH01"}, [0, 1, 3, 0x402, 0x405]


def ieee_address(number: int) -> str:
    return f"0x{number:016x}"


def database_record(number: int, identity: dict[str, str], clusters: list[int]) -> str:
    """Returns the line of database.db for a device whose network address is `number`."""
    endpoint = {"epId": 1, "profId": 0x104, "inClusterList": clusters, "outClusterList": [], "clusters": {}}
    addresses = {"id": number, "nwkAddr": number, "ieeeAddr": ieee_address(number)}
    return json.dumps({**identity, **addresses, "endpoints": {"1": endpoint}, "interviewState": "SUCCESSFUL"})


class Zigbee2Mqtt:
    """Zigbee2MQTT with the devices `plug` and `thermometer`."""

    def __init__(self, workspace: Workspace) -> None:
        self._workspace = workspace
        self.process: Process

    def start(self, settings: str, spare_plugs: int = 0) -> None:
        """Starts with the guide's YAML. Spare plugs are not announced, and only make the device list longer."""
        devices = [COORDINATOR, PLUG, THERMOMETER] + [PLUG] * spare_plugs
        records = [database_record(number, *device) for number, device in enumerate(devices, start=1)]
        options: list[dict[str, object]] = [{"friendly_name": "plug"}, {"friendly_name": "thermometer"}]
        hidden = {"disabled": True, "homeassistant": None}
        options += [{"friendly_name": f"spare-{index}", **hidden} for index in range(spare_plugs)]
        names = {ieee_address(number): entry for number, entry in enumerate(options, start=2)}
        self._workspace.write("zigbee2mqtt/configuration.yaml", f"{settings}{OWN_SETTINGS}devices: {json.dumps(names)}\n")
        database = self._workspace.write("zigbee2mqtt/database.db", "\n".join(records))
        self.process = self._workspace.start(
            "zigbee2mqtt",
            [NODE, "--import", HERE / "radio.js", HERE / "node_modules/zigbee2mqtt/cli.js"],
            # In a Git repository, Zigbee2MQTT would try to rebuild itself.
            {"ZIGBEE2MQTT_DATA": str(database.parent), "GIT_DIR": os.devnull},
        )
        self.process.wait_for_output("Zigbee2MQTT started!", timeout_seconds=600)

    def plug_is_on(self) -> bool:
        """Returns the state of the simulated relay, which only a Zigbee command changes."""
        with urlopen(f"{RADIO}/plug", timeout=60) as response:
            return json.load(response) is True

    def report_temperature(self, celsius: float) -> None:
        urlopen(f"{RADIO}/temperature", json.dumps(celsius).encode(), timeout=60).close()
