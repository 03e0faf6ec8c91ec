"""An OTLP/gRPC collector, built on OpenTelemetry's own protocol package, that keeps its spans and fails on request."""

import concurrent.futures
import dataclasses
import pathlib
import threading
from collections.abc import Iterable
from typing import Any, Literal

import grpc  # type: ignore[import-not-found, import-untyped, unused-ignore]
from opentelemetry.proto.collector.trace.v1 import (  # type: ignore[import-not-found, unused-ignore]
    trace_service_pb2,
    trace_service_pb2_grpc,
)


def attributes(pairs: Iterable[Any]) -> dict[str, object]:
    """Converts OTLP attributes to a dictionary."""
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in pairs}


@dataclasses.dataclass
class Received:
    """A span and the attributes of the node that exported it."""

    resource: dict[str, object]
    span: Any

    def events(self) -> list[str]:
        return [event.name for event in self.span.events]


class Collector:
    """Listens on two loopback ports, of which the second uses TLS."""

    def __init__(self, ports: list[int], certificate: pathlib.Path, key: pathlib.Path) -> None:
        self.mode: Literal["accept", "reject", "reject_one", "hang"] = "accept"
        self.received: list[Received] = []
        self.hanging: list[set[bytes]] = []  # The trace IDs of each request that got no response.
        self._ports = ports
        self._credentials = grpc.ssl_server_credentials([(key.read_bytes(), certificate.read_bytes())])
        self._server: Any = None

    def start(self) -> None:
        self._server = grpc.server(concurrent.futures.ThreadPoolExecutor(8))
        trace_service_pb2_grpc.add_TraceServiceServicer_to_server(self, self._server)
        self._server.add_insecure_port(f"127.0.0.1:{self._ports[0]}")
        self._server.add_secure_port(f"127.0.0.1:{self._ports[1]}", self._credentials)
        self._server.start()

    def stop(self) -> None:
        self._server.stop(0).wait()

    def Export(self, request: Any, context: Any) -> Any:
        """Implements the only method of the trace service."""
        spans = [
            Received(attributes(resource.resource.attributes), span)
            for resource in request.resource_spans
            for scope in resource.scope_spans
            for span in scope.spans
        ]
        response = trace_service_pb2.ExportTraceServiceResponse()
        if self.mode == "reject":
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "first line\nsecond line")
        elif self.mode == "reject_one":
            response.partial_success.rejected_spans = 1
        elif self.mode == "hang":
            self.hanging.append({received.span.trace_id for received in spans})
            cancelled = threading.Event()
            if context.add_callback(cancelled.set):
                cancelled.wait()
        else:
            self.received += spans
        return response
