"""Follows docs/guides/home-assistant.md, and checks what it promises. Each scenario builds on the previous ones."""

import json
import re
import subprocess

from broker import Node
from guide import Guide, substitute
from home_assistant import HomeAssistant
from processes import Workspace
from waiting import wait_for
from zigbee2mqtt import Zigbee2Mqtt

ADDRESS = "192.168.1.10"
CLUSTER_NAME = "mqtt.home.arpa"
PASSWORDS = {"homeassistant": "first-password", "zigbee2mqtt": "second-password"}
PLUG = "switch.plug"
TEMPERATURE = "sensor.thermometer_temperature"
DEVICE_LIST = "zigbee2mqtt/bridge/devices"
ZIGBEE2MQTT_DEFAULT_PACKET_SIZE = 1 << 20
# Each plug adds about 2 kB to the device list.
SPARE_PLUGS = 600

GUIDE = Guide("home-assistant.md")
EXPORT, ROLES, USERS = GUIDE.blocks("2. Create the roles and users", "sh")
FORM = GUIDE.block("3. Connect Home Assistant", "text")
SETTINGS = substitute(GUIDE.block("4. Connect Zigbee2MQTT", "yaml"), "ZIGBEE2MQTT_PASSWORD", PASSWORDS["zigbee2mqtt"])
HOSTS = GUIDE.block("Using a cluster", "text")
CLUSTER_ADDRESSES = [line.split()[0] for line in HOSTS.splitlines()]


def form(password: str = PASSWORDS["homeassistant"]) -> str:
    return substitute(FORM, "HOME_ASSISTANT_PASSWORD", password)


class Home:
    """The programs of the guide, with one method for each scenario."""

    def __init__(self, workspace: Workspace) -> None:
        self.workspace = workspace
        self.node = Node(workspace, "zwerm", GUIDE.block("1. Start the node", "sh"), EXPORT.split("=")[1].strip())
        self.cluster: list[Node] = []
        self.home_assistant = HomeAssistant(workspace)
        self.zigbee2mqtt = Zigbee2Mqtt(workspace)
        self.temperature = 20.5

    def shell(self, script: str, stdin: str = "") -> str:
        return self.workspace.shell(EXPORT + script, stdin)

    def create_roles_and_users(self) -> None:
        self.shell(ROLES)
        for command in USERS.splitlines():
            self.shell(command, stdin=PASSWORDS[command.split()[4]] + "\n")

    def allows(self, user: str, action: str, topic: str) -> bool:
        status = self.shell(f"zwerm ctl acl test {user} {action} '{topic}' >/dev/null && echo 0 || echo $?").strip()
        assert status in ("0", "1"), f"zwerm ctl acl test exited with status {status}"
        return status == "0"

    def retained(self, topic: str) -> str:
        return self.shell(f"zwerm ctl retained get '{topic}'")

    def announcements(self) -> dict[str, str]:
        return {topic: self.retained(topic) for topic in self.node.retained_sizes("homeassistant/#")}

    def wait_for_subscription(self, client: str, topic: str) -> None:
        def subscribed() -> bool:
            return self.node.api(f"clients/{client}/why", topic=topic).get("cause") in (None, "node_down")

        wait_for(f"{client} to subscribe to {topic}", subscribed, 300)

    def assert_messages_flow(self) -> None:
        """Passes a report from the thermometer to Home Assistant, and a command from there to the plug."""
        self.wait_for_subscription("homeassistant", "zigbee2mqtt/thermometer")
        self.wait_for_subscription("homeassistant", "zigbee2mqtt/plug")
        self.wait_for_subscription("zigbee2mqtt", "zigbee2mqtt/plug/set")
        self.temperature += 1
        self.zigbee2mqtt.report_temperature(self.temperature)
        self.home_assistant.wait_for_state(TEMPERATURE, str(self.temperature))

        target = "off" if self.zigbee2mqtt.plug_is_on() else "on"
        self.home_assistant.wait_for_state(PLUG, "on", "off", "unknown")
        self.home_assistant.call_service(f"switch.turn_{target}", entity_id=PLUG)
        wait_for(f"the plug to switch {target}", lambda: self.zigbee2mqtt.plug_is_on() == (target == "on"))
        self.home_assistant.wait_for_state(PLUG, target)

        for name in PASSWORDS:
            connection = self.node.api(f"clients/{name}")["connection"]
            assert (connection["version"], connection["user"]) == ("MQTT 5.0", name), connection

    def the_node_starts_and_takes_the_rules(self) -> None:
        self.workspace.write("zwerm.toml", GUIDE.block("1. Start the node", "toml"))
        self.node.start()
        self.node.wait_until_ready()
        self.create_roles_and_users()

    def home_assistant_connects_only_with_its_password(self) -> None:
        self.home_assistant.start()
        result = self.home_assistant.submit_broker_form(form("wrong"))
        assert result.get("errors"), result
        events = self.shell("zwerm ctl client events homeassistant")
        assert "rejected" in events and "BadUserNameOrPassword" in events, events
        result = self.home_assistant.submit_broker_form(form())
        assert result["type"] == "create_entry", result

    def discovery_creates_the_entities(self) -> None:
        assert self.home_assistant.state(PLUG) is None
        self.zigbee2mqtt.start(SETTINGS)
        self.home_assistant.wait_for_state(PLUG, "unknown")
        self.home_assistant.wait_for_state(TEMPERATURE, "unknown")

    def reports_and_commands_arrive_over_mqtt_5(self) -> None:
        self.assert_messages_flow()

    def the_commands_for_verification_and_troubleshooting_work(self) -> None:
        output = self.shell(GUIDE.block("5. Verify", "sh"))
        assert output.count("MQTT 5.0") == 2, output
        assert '{"state":"online"}' in output and re.search(r"homeassistant/switch/\S+/config", output), output
        for command in GUIDE.block("Troubleshooting", "sh").splitlines():
            explanation = json.loads(self.shell(f"{command} --json"))
            assert not explanation.get("cause"), explanation

    def the_rules_allow_every_announced_command_and_little_else(self) -> None:
        announced = re.findall(r'command_topic":"([^"]+)"', "".join(self.announcements().values()))
        assert "zigbee2mqtt/bridge/request/permit_join" in announced, announced
        for topic in {*announced, "zigbee2mqtt/hall/plug/set", "zigbee2mqtt/plug/left/set/state"}:
            assert self.allows("homeassistant", "publish", topic), topic
        for operation in [
            ("homeassistant", "publish", "zigbee2mqtt/plug"),
            ("homeassistant", "publish", "zigbee2mqtt/bridge/request/extension/save"),
            ("homeassistant", "subscribe", "#"),
            ("zigbee2mqtt", "publish", "homeassistant/status"),
            ("zigbee2mqtt", "subscribe", "#"),
        ]:
            assert not self.allows(*operation), operation

    def both_programs_reconnect_after_zwerm_is_killed(self) -> None:
        self.node.assert_nothing_was_denied()
        self.node.process.kill()
        self.home_assistant.wait_for_state(PLUG, "unavailable")
        self.node.start()
        self.node.wait_until_ready()
        self.assert_messages_flow()

    def the_will_makes_devices_unavailable(self) -> None:
        self.zigbee2mqtt.process.kill()
        self.home_assistant.wait_for_state(PLUG, "unavailable")
        wait_for("the retained will", lambda: self.retained("zigbee2mqtt/bridge/state") == '{"state":"offline"}')
        assert "homeassistant" in self.node.connected_clients()

    def announcements_survive_a_kill_of_zwerm(self) -> None:
        # Zigbee2MQTT is not running, so it cannot publish them again.
        before = self.announcements()
        self.home_assistant.process.stop()
        self.node.assert_nothing_was_denied()
        self.node.process.kill()
        self.node.start()
        self.node.wait_until_ready()
        assert before and self.announcements() == before
        self.home_assistant.start()
        self.home_assistant.wait_for_state(PLUG, "unavailable")
        self.zigbee2mqtt.start(SETTINGS)
        self.assert_messages_flow()

    def the_birth_message_brings_the_states_back(self) -> None:
        self.home_assistant.process.stop()
        login = ["-h", ADDRESS, "-u", "zigbee2mqtt", "-P", PASSWORDS["zigbee2mqtt"], "-i", "observer"]
        observer = self.workspace.start("observer", ["zwerm", "sub", *login, "-t", "homeassistant/status"])
        self.wait_for_subscription("observer", "homeassistant/status")
        # Home Assistant misses this report, which is not retained.
        self.temperature += 1
        self.zigbee2mqtt.report_temperature(self.temperature)
        self.zigbee2mqtt.process.wait_for_output(f'"temperature":{self.temperature}')
        self.home_assistant.start()
        observer.wait_for_output("online")
        self.home_assistant.wait_for_state(TEMPERATURE, str(self.temperature))
        observer.stop()

    def a_long_device_list_is_not_dropped(self) -> None:
        def list_is_long() -> bool:
            size = self.node.retained_sizes(DEVICE_LIST)[DEVICE_LIST]
            return size > ZIGBEE2MQTT_DEFAULT_PACKET_SIZE

        self.zigbee2mqtt.process.stop()
        self.zigbee2mqtt.start(SETTINGS, spare_plugs=SPARE_PLUGS)
        wait_for("a device list of more than 1 MiB", list_is_long)
        self.assert_messages_flow()
        assert self.node.counter('zwerm_messages_dropped_total{reason="too_large"}') == 0

        self.zigbee2mqtt.process.stop()
        with_default_size = substitute(SETTINGS, "maximum_packet_size:", "# maximum_packet_size:")
        self.zigbee2mqtt.start(with_default_size, spare_plugs=SPARE_PLUGS)
        why = "clients/zigbee2mqtt/why"
        wait_for("the drop", lambda: self.node.api(why, topic=DEVICE_LIST).get("cause") == "message_too_large")
        self.zigbee2mqtt.process.stop()
        self.node.assert_nothing_was_denied()

    def both_programs_move_to_a_cluster(self) -> None:
        self.node.process.kill()
        # The test has a mount namespace of its own, so other processes keep the real file.
        hosts = self.workspace.write("hosts", f"127.0.0.1 localhost\n{HOSTS}")
        subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)
        peers = " ".join(f"--peer 127.0.0.1:{7100 + index}" for index in range(len(CLUSTER_ADDRESSES)))
        for index, address in enumerate(CLUSTER_ADDRESSES):
            name, http = f"node-{index + 1}", f"127.0.0.1:{8090 + index}"
            command = (
                f"zwerm serve --config zwerm.toml --name {name} --data-dir {name} --listen {address}:1883 --http {http} "
                f"--cluster-listen 127.0.0.1:{7100 + index} {peers} --bootstrap-expect {len(CLUSTER_ADDRESSES)}"
            )
            self.cluster.append(Node(self.workspace, name, command, f"http://{http}"))
            self.cluster[-1].start()
        for node in self.cluster:
            node.wait_until_ready()
        self.node = self.cluster[0]
        self.create_roles_and_users()
        result = self.home_assistant.submit_broker_form(substitute(form(), ADDRESS, CLUSTER_NAME))
        assert result.get("reason") == "reconfigure_successful", result
        self.zigbee2mqtt.start(substitute(SETTINGS, ADDRESS, CLUSTER_NAME))
        wait_for("the announcements", lambda: self.node.retained_sizes("homeassistant/switch/#"))
        self.assert_messages_flow()

    def both_programs_survive_the_loss_of_their_node(self) -> None:
        clients = self.node.connected_clients()
        [victim] = [node for node in self.cluster if node.name == clients["zigbee2mqtt"]["node"]["name"]]
        assert clients["homeassistant"]["node"]["name"] == victim.name, "both should have taken the first address"
        victim.assert_nothing_was_denied()
        victim.process.kill()
        self.cluster.remove(victim)
        self.node = self.cluster[0]

        def moved() -> bool:
            now = self.node.connected_clients()
            return all(name in now and now[name]["node"]["name"] != victim.name for name in PASSWORDS)

        wait_for("both programs to reconnect", moved)
        self.assert_messages_flow()
        for node in self.cluster:
            node.assert_nothing_was_denied()


SCENARIOS = [
    Home.the_node_starts_and_takes_the_rules,
    Home.home_assistant_connects_only_with_its_password,
    Home.discovery_creates_the_entities,
    Home.reports_and_commands_arrive_over_mqtt_5,
    Home.the_commands_for_verification_and_troubleshooting_work,
    Home.the_rules_allow_every_announced_command_and_little_else,
    Home.both_programs_reconnect_after_zwerm_is_killed,
    Home.the_will_makes_devices_unavailable,
    Home.announcements_survive_a_kill_of_zwerm,
    Home.the_birth_message_brings_the_states_back,
    Home.a_long_device_list_is_not_dropped,
    Home.both_programs_move_to_a_cluster,
    Home.both_programs_survive_the_loss_of_their_node,
]
