"""Checks the spans that two nodes export for a publisher that uses the OpenTelemetry SDK with paho-mqtt.

The first node reaches the collector without TLS, and the second with TLS. The checks run in order and share clients.
"""

import argparse
import pathlib
import sys
import time
import urllib.request
from collections.abc import Callable
from typing import Any

from opentelemetry import propagate, trace  # type: ignore[import-not-found, unused-ignore]
from opentelemetry.sdk.trace import TracerProvider, sampling  # type: ignore[import-not-found, unused-ignore]
from otlp_collector import Collector, Received, attributes
from paho_client import Client, publish_properties
from report import Report, parse_endpoints

DEADLINE = 60.0
PAYLOAD = b"confidential" * 100
TRACE_STATE = "plant=4,vendor=a:b"
FAILED, RESUMED = "failed to export spans", "the export of spans has resumed"
STATUS_ERROR = 2
MALFORMED = [
    "",
    "sampled",
    f"00-{'0' * 32}-{'2' * 16}-01",
    f"00-{'1' * 32}-{'0' * 16}-01",
    f"ff-{'1' * 32}-{'2' * 16}-01",
    f"00-{'1' * 31}-{'2' * 16}-01",
    f"00-{'g' * 32}-{'2' * 16}-01",
    f"00-{'é' * 16}-{'2' * 16}-01",
]


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)


def expect(actual: object, expected: object) -> None:
    assert actual == expected, f"expected {expected!r}, but got {actual!r}"


class Suite:
    def __init__(self, arguments: argparse.Namespace, report: Report) -> None:
        self.arguments = arguments
        self.report = report
        self.collector = Collector(arguments.ports, arguments.certificate, arguments.key)
        self.collector.start()
        self.publisher = Client(arguments.endpoints[0], "pump", True)
        self.subscriber = Client(arguments.endpoints[1], "display", True)
        self.subscriber.subscribe("plant/#", 1)

    def publish(self, topic: str, sampler: Any = sampling.ALWAYS_ON) -> Any:
        """Publishes within a span of the SDK, and returns the context of that span."""
        tracer = TracerProvider(sampler=sampler).get_tracer("pump")
        with tracer.start_as_current_span("send", kind=trace.SpanKind.PRODUCER) as span:
            carrier: dict[str, str] = {}
            propagate.inject(carrier)
            self.send(topic, [*carrier.items(), ("tracestate", TRACE_STATE)])
            return span.get_span_context()

    def send(self, topic: str, user: list[tuple[str, str]]) -> None:
        """Publishes a message, and checks that the subscriber receives its properties unchanged."""
        self.publisher.publish(topic, PAYLOAD, props=publish_properties(UserProperty=user))
        if topic.startswith("plant/"):
            message = self.subscriber.next()
            expect((message.topic, message.properties.UserProperty), (topic, user))

    def spans(self, context: Any, node: int, event: str) -> list[Received]:
        """Waits until a node has exported an event of a trace, and returns the node's spans of that trace."""

        def find() -> list[Received]:
            of_trace = [one for one in self.collector.received if one.span.trace_id == context.trace_id.to_bytes(16)]
            return [one for one in of_trace if one.resource["service.instance.id"] == f"node-{node}"]

        until(f"the event {event} from node {node}", lambda: any(event in one.events() for one in find()))
        return find()

    def metric(self, name: str) -> int:
        """Returns a counter of the first node."""
        with urllib.request.urlopen(f"http://{self.arguments.http}/metrics", timeout=DEADLINE) as response:
            lines = response.read().decode().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(f"zwerm_otlp_{name} "))

    def dropped(self, reason: str) -> int:
        return self.metric(f'spans_dropped_total{{reason="{reason}"}}')

    def logged(self, text: str) -> int:
        """Counts a text in the log of the first node."""
        return int(self.arguments.log.read_text().count(text))

    def each_node_exports_a_child_of_the_publishers_span(self) -> None:
        context = self.publish("plant/4")
        first, second = self.spans(context, 1, "forwarded"), self.spans(context, 2, "acknowledged")
        expect((first[0].span.name, second[0].span.name), ("route", "deliver"))
        expect([event for one in first for event in one.events()], ["published", "forwarded"])
        expect([event for one in second for event in one.events()], ["arrived", "queued", "sent", "acknowledged"])
        expect(attributes(second[-1].span.events[-1].attributes)["messaging.client.id"], "display")
        expect(len({one.span.span_id for one in first + second}), len(first + second))
        for one in first + second:
            span = one.span
            expect((span.parent_span_id, span.trace_state), (context.span_id.to_bytes(8), TRACE_STATE))
            expect((one.resource["service.name"], span.status.code, len(span.span_id)), ("zwerm", 0, 8))
            expect(span.start_time_unix_nano, span.events[0].time_unix_nano)
            expect(span.end_time_unix_nano, span.events[-1].time_unix_nano)
            expected = {
                "messaging.system": "mqtt",
                "messaging.operation.type": "process",
                "messaging.operation.name": span.name,
                "messaging.destination.name": "plant/4",
                "messaging.client.id": "pump",
                "messaging.message.body.size": len(PAYLOAD),
                "messaging.mqtt.qos": 1,
                "messaging.mqtt.retain": False,
            }
            expect(attributes(span.attributes), expected)
            assert b"confidential" not in span.SerializeToString(), "the span contains the payload"

    def a_persistent_session_continues_the_trace_when_it_reconnects(self) -> None:
        endpoint = self.arguments.endpoints[1]
        with Client(endpoint, "archive", False, clean=False) as archive:
            archive.subscribe("stored", 1)
        context = self.publish("stored")
        self.spans(context, 1, "stored")
        with Client(endpoint, "archive", False, clean=False) as archive:
            expect(archive.next().payload, PAYLOAD)
            expect(self.spans(context, 2, "acknowledged")[-1].span.parent_span_id, context.span_id.to_bytes(8))

    def a_rejected_or_dropped_message_has_an_error_status(self) -> None:
        contexts = {"rejected": self.publish("$SYS/forbidden"), "dropped": self.publish("unmatched")}
        for event, context in contexts.items():
            span = self.spans(context, 1, event)[-1].span
            expect((span.status.code, attributes(span.attributes)["error.type"]), (STATUS_ERROR, event))

    def unsampled_and_malformed_contexts_are_forwarded_but_not_exported(self) -> None:
        self.publish("plant/untraced", sampling.ALWAYS_OFF)
        for value in MALFORMED:
            self.send("plant/untraced", [("traceparent", value)])
        # The spans of the earlier messages would close no later than those of this one.
        marker = self.publish("plant/marker")
        self.spans(marker, 1, "forwarded")
        self.spans(marker, 2, "acknowledged")
        topics = {attributes(one.span.attributes)["messaging.destination.name"] for one in self.collector.received}
        expect(topics, {"plant/4", "stored", "$SYS/forbidden", "unmatched", "plant/marker"})
        exported = sum(one.resource["service.instance.id"] == "node-1" for one in self.collector.received)
        until("the count of exported spans", lambda: self.metric("spans_exported_total") == exported)

    def an_outage_is_logged_once_and_the_export_resumes(self) -> None:
        self.collector.stop()
        self.publish("plant/lost")
        until("the last retry", lambda: self.dropped("unavailable"))
        self.collector.start()
        context = self.publish("plant/resumed")
        self.spans(context, 1, "forwarded")
        self.spans(context, 2, "acknowledged")
        until("the end of the outage in the log", lambda: self.logged(RESUMED))
        expect((self.logged(FAILED), self.logged(RESUMED)), (1, 1))

    def spans_that_the_collector_rejects_are_counted(self) -> None:
        self.collector.mode = "reject"
        self.publish("rejected/whole")
        until("the rejection of a request", lambda: self.dropped("rejected") == 1)
        expect((self.logged(FAILED), self.logged("\nsecond line")), (2, 0))
        self.collector.mode = "reject_one"
        self.publish("rejected/partly")
        until("a partial success", lambda: self.dropped("rejected") == 2)

    def a_collector_that_hangs_delays_no_message_and_is_retried(self) -> None:
        self.collector.mode = "hang"
        context = self.publish("hanging")
        until("a request", lambda: self.collector.hanging)
        self.collector.mode = "accept"
        for _ in range(20):
            self.publish("plant/meanwhile")
        self.spans(context, 1, "published")
        expect(self.logged("no response within"), 1)

    def a_collector_that_hangs_does_not_hold_up_a_shutdown(self) -> None:
        self.spans(self.publish("marker"), 1, "published")
        self.collector.mode = "hang"
        trace_id = self.publish("last").trace_id.to_bytes(16)

        def attempts() -> int:
            return sum(trace_id in request for request in self.collector.hanging)

        until("a request", attempts)
        self.publisher.close()
        self.subscriber.close()
        self.report.event("stop the nodes")
        sys.stdin.readline()
        assert attempts() < 3, "the node waited for all its retries"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--endpoints", type=parse_endpoints)
    parser.add_argument("--ports", type=int, nargs=2, help="the collector's ports without and with TLS")
    parser.add_argument("--certificate", type=pathlib.Path)
    parser.add_argument("--key", type=pathlib.Path)
    parser.add_argument("--http", help="the HTTP address of the first node")
    parser.add_argument("--log", type=pathlib.Path, help="the log of the first node")
    report = Report()
    suite = Suite(parser.parse_args(), report)
    for check in [
        suite.each_node_exports_a_child_of_the_publishers_span,
        suite.a_persistent_session_continues_the_trace_when_it_reconnects,
        suite.a_rejected_or_dropped_message_has_an_error_status,
        suite.unsampled_and_malformed_contexts_are_forwarded_but_not_exported,
        suite.an_outage_is_logged_once_and_the_export_resumes,
        suite.spans_that_the_collector_rejects_are_counted,
        suite.a_collector_that_hangs_delays_no_message_and_is_retried,
        suite.a_collector_that_hangs_does_not_hold_up_a_shutdown,
    ]:
        report.check(check.__name__, check)
    suite.collector.stop()
    report.exit()


if __name__ == "__main__":
    main()
