"""The cases of topics.rs.

topics.py CASE ADDRESS
"""

import random
import sys
import time
from functools import partial
from typing import Any

from wire import (
    Connection,
    Record,
    batch,
    error_codes,
    fetch_body,
    produce_body,
    records_in,
    succeeding,
    until,
)

UNKNOWN, TOO_LARGE, BAD_NAME, BAD_TIME, EXISTS, BAD_SETTING = 3, 10, 17, 32, 36, 40
BAD_COUNT, NO_ROOM, BAD_RECORD = 37, 44, 87
TO = Connection(sys.argv[2])


def make(name: str, partitions: int = 1, trial: bool = False, **settings: str) -> Any:
    configs = [{"Name": key.replace("_", "."), "Value": it} for key, it in settings.items()]
    topic = {"Name": name, "NumPartitions": partitions, "ReplicationFactor": 1, "Configs": configs}
    answer = TO.ask("CreateTopics", 7, Topics=[topic], timeoutMs=30_000, validateOnly=trial)
    return answer["Topics"][0]["ErrorCode"]


def send(name: str, *records: Record) -> Any:
    body = produce_body(name, batch(list(records)))
    answer = until(lambda got: error_codes(got) != {6}, lambda: TO.ask("Produce", 9, **body))
    return answer["Responses"][0]["PartitionResponses"][0]


def use(name: str) -> Any:
    answer = until(
        lambda got: error_codes(got) != {5},
        lambda: TO.ask("Metadata", 12, Topics=[{"Name": name}], AllowAutoTopicCreation=True),
    )
    return answer["Topics"][0]["ErrorCode"]


def delete(name: str) -> None:
    assert not error_codes(TO.ask("DeleteTopics", 5, TopicNames=[name], TimeoutMs=30_000))


def spellings() -> None:
    assert make("orders_-v1") == use("orders_-v2") == BAD_NAME
    assert make("a" * 250) == make("__consumer_offsets") == use("__consumer_offsets") == BAD_NAME


def growth() -> None:
    def grow(name: str, count: int, trial: bool = False) -> Any:
        topics = [{"Name": name, "Count": count, "Assignments": None}]
        answer = TO.ask("CreatePartitions", 3, Topics=topics, TimeoutMs=30_000, ValidateOnly=trial)
        return answer["Results"][0]["ErrorCode"]

    def shape() -> Any:
        topic = TO.ask("Metadata", 12, Topics=[{"Name": "orders"}])["Topics"][0]
        return topic["TopicId"], len(topic["Partitions"])

    assert make("orders", 1, cleanup_policy="delete") == 0
    first, _ = shape()
    topics = [{"Name": "orders", "Partitions": [{"PartitionIndex": 0, "CommittedOffset": 0}]}]
    succeeding(partial(TO.ask, "OffsetCommit", 8, GroupId="billing", Topics=topics))
    assert (grow("orders", 1), grow("orders", 999), grow("none", 2)) == (BAD_COUNT, NO_ROOM, UNKNOWN)
    assert (grow("orders", 3, trial=True), shape()) == (0, (first, 1))
    assert (grow("orders", 3), shape()) == (0, (first, 3))
    resource = {"ResourceType": 2, "ResourceName": "orders", "Configs": []}
    assert not error_codes(TO.ask("AlterConfigs", 2, Resources=[resource]))
    assert shape() == (first, 3)
    body = produce_body("orders", batch([(0, None, b"tea", [])]), partition=2)
    succeeding(partial(TO.ask, "Produce", 9, **body))


def enforced() -> None:
    assert make("table", cleanup_policy="compact", retention_ms="1", max_message_bytes="200") == 0
    assert send("table", (1, b"", None, []))["ErrorCode"] == 0
    assert send("table", (1, None, b"tea", []))["ErrorCode"] == BAD_RECORD
    assert send("table", (1, b"k", bytes(200), []))["ErrorCode"] == TOO_LARGE
    assert make("table", cleanup_policy="tidy") == EXISTS
    assert make("windows", cleanup_policy="compact,delete") == 0

    now = int(time.time() * 1000)
    hour = "3600000"
    assert make("near", message_timestamp_after_max_ms=hour, message_timestamp_before_max_ms=hour) == 0
    codes = [send("near", (now + it * 7_200_000, None, b"", []))["ErrorCode"] for it in (-1, 0, 1)]
    assert codes == [BAD_TIME, 0, BAD_TIME], codes

    assert make("dated", message_timestamp_type="LogAppendTime") == 0
    at = send("dated", (1, None, b"a", []), (2, None, b"b", []))["LogAppendTimeMs"]
    assert at >= now
    for offset in (0, 1):
        answer = succeeding(partial(TO.ask, "Fetch", 12, **fetch_body("dated", offset)))
        data = answer["Responses"][0]["Partitions"][0]["Records"]
        expected: list[Any] = [(0, (at, None, b"a", [])), (1, (at, None, b"b", []))][offset:]
        assert (records_in(data), data[22]) == (expected, 8), data


def still_compacted() -> None:
    wanted = [{"ResourceType": 2, "ResourceName": "table", "ConfigurationKeys": ["cleanup.policy"]}]
    answer = succeeding(lambda: TO.ask("DescribeConfigs", 4, Resources=wanted))
    assert answer["Results"][0]["Configs"][0]["Value"] == "compact", answer


def floor() -> None:
    wanted, value = 6 << 20, random.Random(1).randbytes(12_300)
    assert make("t", retention_bytes=str(wanted)) == 0
    # Each block is a quarter padding.
    body = produce_body("t", batch([(1, None, value, [])]))
    starts = set()
    for _ in range(1400):
        answer = succeeding(lambda: TO.ask("Produce", 9, **body))
        one = answer["Responses"][0]["PartitionResponses"][0]
        start, end = one["LogStartOffset"], one["BaseOffset"] + 1
        assert start == 0 or (end - start) * len(value) >= wanted, (start, end)
        starts.add(start)
    assert len(starts) > 1, "nothing was trimmed"


def first_use() -> None:
    assert make("big", 999, trial=True) == NO_ROOM
    assert make("big", 4, trial=True) == use("big") == 0
    delete("big")
    assert use("big") == 0, "it is made as it was"
    delete("big")
    assert make("big", 2) == 0
    delete("big")
    assert use("big") == UNKNOWN
    assert make("copy", 3, remote_storage_enable="true") == BAD_SETTING
    assert use("copy") == UNKNOWN
    assert make("huge", 999) == NO_ROOM
    assert use("huge") == UNKNOWN
    assert make("copy", 3) == use("copy") == 0


globals()[sys.argv[1]]()
