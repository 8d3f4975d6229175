"""Counts the words of `lines` with Quix Streams. Its argument is librdkafka's settings, in JSON."""

import importlib
import json
import sys
from typing import Any

quix = importlib.import_module("quixstreams")
connection = importlib.import_module("quixstreams.kafka.configuration").ConnectionConfig


def count(_: object, state: Any) -> int:
    total: int = state.get("count", 0) + 1
    state.set("count", total)
    return total


application = quix.Application(
    broker_address=connection.from_librdkafka_dict(json.loads(sys.argv[1])),
    consumer_group="wordcount-app",
    auto_offset_reset="earliest",
)
lines = application.dataframe(application.topic("lines"))
lines.group_by("word").apply(count, stateful=True).to_topic(application.topic("counts"))
application.run()
