"""What `differential.py` asks both servers about deleting records, and about their disks."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from stories import START_MS, Trial
from wire import (
    Connection,
    Message,
    batch,
    create,
    fetch_body,
    produce_body,
    succeeding,
    until,
)


def deletion_body(topic: str, offset: int, partition: int = 0) -> Message:
    partitions = [{"PartitionIndex": partition, "Offset": offset}]
    return {"Topics": [{"Name": topic, "Partitions": partitions}], "TimeoutMs": 30_000}


def deletions(it: Trial) -> None:
    create(it.to, it.name, 2)

    def produce(step: str, *times: int) -> None:
        data = batch([(START_MS + at, None, b"%d" % at, []) for at in times])
        it.ask(step, "Produce", 9, **produce_body(it.name, data))

    def delete(step: str, offset: int, topic: str = it.name, partition: int = 0) -> None:
        it.ask(step, "DeleteRecords", it.version, **deletion_body(topic, offset, partition))

    def fetch(step: str, offset: int) -> None:
        # A fetch that may wait can be served from the newest records in memory.
        for wait_ms in [0, 50]:
            body = {**fetch_body(it.name, offset), "MaxWaitMs": wait_ms}
            it.ask(f"{step} within {wait_ms}", "Fetch", 12, **body)["From"] = offset

    def search(step: str, *times: int) -> None:
        for at in times:
            topics = [{"Name": it.name, "Partitions": [{"Timestamp": at + START_MS * (at > 0)}]}]
            it.ask(f"{step} offset at {at}", "ListOffsets", 6, ReplicaId=-1, Topics=topics)

    delete("of nothing", -1)
    fetch("empty", 0)
    produce("first", 10, 90, 20, 30)
    produce("second", 40, 50)
    produce("third", 60, 70)
    delete("up to the start", 0)
    delete("past the end", 9)
    delete("negative", -2)
    delete("unknown partition", 1, partition=2)
    delete("unknown topic", 1, "lacking")
    delete("within a batch", 3)
    fetch("deleted", 2)
    fetch("kept", 3)
    search("within a batch", -2, -1, 10, 45, 80)
    delete("backwards", 1)
    delete("other partition", -1, partition=1)
    delete("all", -1)
    fetch("last deleted", 7)
    fetch("end", 8)
    search("all", -2, -1, 10)
    produce("after all", 100)
    fetch("new", 8)


def rival_deletions(it: Trial) -> None:
    """The start never goes back."""
    create(it.to, it.name)
    it.to.ask("Produce", 9, **produce_body(it.name, batch(it.records(20))))

    def delete(offset: int) -> None:
        to, body = Connection(it.address), deletion_body(it.name, offset)
        succeeding(lambda: to.ask("DeleteRecords", it.version, **body))
        to.close()

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(delete, range(16, 0, -1)))
    it.ask("start", "DeleteRecords", it.version, **deletion_body(it.name, 0))


def compacted_deletions(it: Trial) -> None:
    for index, policy in enumerate(["compact", "compact,delete"]):
        name, configs = f"{it.name}-{index}", [{"Name": "cleanup.policy", "Value": policy}]
        topic = {"Name": name, "NumPartitions": 1, "ReplicationFactor": 1, "Configs": configs}
        it.to.ask("CreateTopics", 7, Topics=[topic], timeoutMs=30_000)
        body = produce_body(name, batch([(START_MS, b"key", b"value", [])] * 2))
        succeeding(partial(it.to.ask, "Produce", 9, **body))
        it.ask(policy, "DeleteRecords", it.version, **deletion_body(name, 1))


def log_dirs(it: Trial) -> None:
    """Paths and sizes differ, so each is compared by what must be true of it."""
    create(it.to, it.name, 3)
    size = 300_000
    data = batch([(START_MS, None, it.random.randbytes(size), [])])
    it.to.ask("Produce", 9, **produce_body(it.name, data, 1))

    def describe(topics: list[Message] | None) -> Message:
        answer = it.to.ask("DescribeLogDirs", it.version, Topics=topics)
        for folder in answer["Results"]:
            folder["LogDir"] = folder["LogDir"].startswith("/")
            if it.version >= 4:
                folder["TotalBytes"] = folder["TotalBytes"] >= folder.pop("UsableBytes") > 0
            if topics is None:
                folder["Topics"] = [one for one in folder["Topics"] if one["Name"] == it.name]
            for topic in folder["Topics"]:
                for partition in topic["Partitions"]:
                    partition["PartitionSize"] //= size
        return answer

    def is_counted(answer: Message) -> bool:
        return any(one["PartitionSize"] for one in answer["Results"][0]["Topics"][0]["Partitions"])

    it.keep("all", until(is_counted, lambda: describe(None)))
    it.keep("some", describe([{"Topic": it.name, "Partitions": [1, 2, 2, 7]}]))
    it.keep("no partition", describe([{"Topic": it.name, "Partitions": []}]))
    it.keep("unknown", describe([{"Topic": "lacking", "Partitions": [0]}]))
    it.keep("no topic", describe([]))


STORAGE_STORIES: list[tuple[Callable[[Trial], None], list[int]]] = [
    (deletions, list(range(3))),
    (rival_deletions, [2]),
    (compacted_deletions, [2]),
    (log_dirs, list(range(1, 6))),
]
