"""Adjusts the requests that Schemathesis generates, so that they reach existing objects and finish quickly."""

import json
import zlib
from typing import Any

import schemathesis  # type: ignore[import-not-found, unused-ignore]

# Valid values by the name of a parameter or field, mostly of what tests/e2e/admin/schemathesis.rs has created. Random
# text would almost always get a 400 or a 404, and leave the successful responses unchecked.
VALID = {
    "id": ["online", "offline"],
    "client": ["online"],
    "client_id": ["a/b é"],
    "topic": ["plant/1/state", "plant/2/binary"],
    "filter": ["#", "plant/+/state"],
    "under": ["plant", "plant/1"],
    "name": ["ci", "plant", "pump"],
    "role": ["read"],
}
# Deletions get objects of their own, so that the others still exist for the read requests.
DISPOSABLE = {"id": ["disposable"], "topic": ["disposable"], "name": ["ci"]}
# Optional fields that are rarely valid by chance.
OMITTED = {"after", "address", "node", "payload_base64", "response_topic", "correlation_data_base64"}
# The longest valid duration of each route that takes one.
MAX_SECONDS = {"/api/v1/trace": 3600, "/api/v1/top": 60}


def repaired(value: Any, valid: dict[str, list[str]], choice: int) -> Any:
    """Returns parameters or a JSON body with valid names, and without the fields in OMITTED."""
    if isinstance(value, list):
        return [repaired(item, valid, choice) for item in value]
    if not isinstance(value, dict):
        return value
    return {
        name: valid[name][choice % len(valid[name])] if name in valid else repaired(inner, valid, choice)
        for name, inner in value.items()
        if name not in OMITTED
    }


def is_long(seconds: object, maximum: int) -> bool:
    """Returns whether the node might accept the value and then take more than a second."""
    if isinstance(seconds, list):
        return not seconds or any(is_long(item, maximum) for item in seconds)
    text = str(seconds).removeprefix("+")
    return seconds is None or isinstance(seconds, dict) or text.isdecimal() and 1 < int(text) <= maximum


def before_call(_context: Any, case: Any, _options: Any) -> None:
    if case.method.upper() == "PUT":
        raise RuntimeError("a generated connector could contact any host; exclude PUT in schemathesis.toml")
    # Two thirds of the requests are repaired. The choice depends only on the request, so a failure can be reproduced.
    body = case.body if isinstance(case.body, dict | list) else None
    choice, remainder = divmod(zlib.crc32(ascii((case.path_parameters, case.query, body)).encode()), 3)
    if remainder:
        is_deletion = case.method.upper() == "DELETE" and not case.path.endswith("/connection")
        valid = DISPOSABLE if is_deletion else VALID
        names_node = "{node}" in case.path
        case.path_parameters = {"node": "node-1"} if names_node else repaired(case.path_parameters, valid, choice)
        # The query parameter `id` is an alternative to the one in the path.
        query = {name: value for name, value in (case.query or {}).items() if name != "id"}
        case.query = repaired(query, valid, choice)
        case.body = repaired(case.body, valid, choice)
    if case.query and "confirm" in case.query:
        # A confirmed bulk operation would delete the objects that the other requests need.
        case.query = {**case.query, "confirm": "false"}
    if case.path in MAX_SECONDS:
        query = case.query or {}
        if is_long(query.get("seconds"), MAX_SECONDS[case.path]):
            case.query = {**query, "seconds": 1}


def first_item(_context: Any, response: Any) -> Any:
    """Parses a trace. Its schema describes one line, so only one can be validated."""
    return json.loads(response.content.splitlines()[0])


schemathesis.hook(before_call)
schemathesis.deserializer("application/x-ndjson")(first_item)
