"""Raw requests about groups.

groups.py CASE BROKERS ARGUMENT...
"""

import re
import resource
import sys
import time
from functools import partial
from pathlib import Path

from wire import (
    PATIENCE_S,
    Connection,
    Message,
    create,
    error_codes,
    layout,
    succeeding,
)

CASE, BROKERS, *ARGUMENTS = sys.argv[1:]
ADDRESS = BROKERS.split(",")[0]
MIB = 1 << 20
NOT_COORDINATOR, GROUP_DENIED, POLICY_VIOLATION, UNSTABLE = 16, 30, 44, 88


def commit_body(offset: int, group: str = "billing", topic: str = "orders") -> Message:
    each = [{"PartitionIndex": 0, "CommittedOffset": offset}]
    return {"GroupId": group, "Topics": [{"Name": topic, "Partitions": each}]}


def set_offset(
    to: Connection, offset: int, group: str = "billing", topic: str = "orders"
) -> None:
    succeeding(partial(to.ask, "OffsetCommit", 8, **commit_body(offset, group, topic)))


def offset_at(to: Connection) -> int:
    topics = [{"Name": "orders", "PartitionIndexes": [0]}]
    found = succeeding(
        partial(to.ask, "OffsetFetch", 7, GroupId="billing", Topics=topics)
    )
    return int(found["Topics"][0]["Partitions"][0]["CommittedOffset"])


def memory(pid: str, name: str) -> int:
    found = re.search(rf"{name}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    assert found
    return int(found[1]) * 1024


def commit(first: str, last: str) -> None:
    """Commits each of these offsets by itself."""
    to = Connection(ADDRESS)
    for offset in range(int(first), int(last) + 1):
        set_offset(to, offset)


def elsewhere(offset: str) -> None:
    found = succeeding(partial(Connection(ADDRESS).ask, "FindCoordinator", 3, Key="billing"))
    address = f"{found['Host']}:{found['Port']}"
    set_offset(Connection(address), int(offset))
    other = Connection(next(it for it in BROKERS.split(",") if it != address))
    topics = [{"Name": "orders", "PartitionIndexes": [0]}]
    for version, codes in [(6, {NOT_COORDINATOR}), (7, {NOT_COORDINATOR, UNSTABLE})]:
        answer = other.ask("OffsetFetch", version, GroupId="billing", Topics=topics)
        assert (answer["ErrorCode"], error_codes(answer)) == (NOT_COORDINATOR, codes), answer


def recreated() -> None:
    to = Connection(ADDRESS)
    found = succeeding(partial(to.ask, "FindCoordinator", 3, Key="billing"))
    address = f"{found['Host']}:{found['Port']}"
    coordinator = Connection(address)
    other = Connection(next(it for it in BROKERS.split(",") if it != address))
    topics = [{"Name": "orders", "NumPartitions": 1, "ReplicationFactor": -1}]
    for turn in range(6):
        assert not error_codes(
            other.ask("CreateTopics", 7, Topics=topics, timeoutMs=30_000)
        )
        # Either request may be the first to learn of the new topic.
        if turn % 2:
            assert offset_at(coordinator) == -1, turn
        set_offset(coordinator, turn)
        # By now every node knows the new topic.
        time.sleep(0.3)
        assert offset_at(coordinator) == turn, turn
        assert not error_codes(
            other.ask("DeleteTopics", 5, TopicNames=["orders"], TimeoutMs=30_000)
        )


def deleted(token: str) -> None:
    """The token may use the groups `billing` and `own`, and read the topic `mine`."""
    anyone, limited = Connection(ADDRESS), Connection(ADDRESS)
    create(anyone, "orders")
    create(anyone, "mine")
    set_offset(anyone, 7)
    for group in ["billing", "own"]:
        set_offset(anyone, 1, group, "mine")
    limited.ask("SaslHandshake", 1, Mechanism="PLAIN")
    assert not error_codes(
        limited.ask("SaslAuthenticate", 2, AuthBytes=f"\0\0{token}".encode())
    )
    results = limited.ask("DeleteGroups", 2, GroupsNames=["billing", "own"])["Results"]
    assert [it["ErrorCode"] for it in results] == [GROUP_DENIED, 0], results
    topics = [{"Name": "orders", "Partitions": [{"PartitionIndex": 0}]}]
    assert error_codes(limited.ask("OffsetDelete", 0, GroupId="billing", Topics=topics))
    assert offset_at(anyone) == 7


def listed() -> None:
    """Asks as soon as the port opens."""
    # Reading the layout from the jar takes longer than the node's start.
    layout("ListGroupsRequest")
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            to = Connection(ADDRESS)
            break
        except ConnectionRefusedError:
            assert time.monotonic() < deadline
            time.sleep(0.002)
    groups = succeeding(partial(to.ask, "ListGroups", 4))["Groups"]
    assert [it["GroupId"] for it in groups] == ["billing"], groups


def many(pid: str, name_bytes: str) -> None:
    """Fills the table of a node with kafka.memory_bytes = 64 MiB, and lists it 40 times at once."""
    first = Connection(ADDRESS)
    create(first, "orders")
    set_offset(first, 0)
    before, count = memory(pid, "VmRSS"), 0
    clients = [Connection(ADDRESS) for _ in range(200)]
    errors: set[int] = set()
    while not errors:
        assert count < 100_000
        for to in clients:
            count += 1
            to.send(
                "OffsetCommit",
                8,
                **commit_body(1, str(count).rjust(int(name_bytes), "g")),
            )
        errors = error_codes([to.receive() for to in clients])
    assert errors == {POLICY_VIOLATION}
    filled = memory(pid, "VmRSS")
    for to in clients[:40]:
        to.send("ListGroups", 4)
    # Nobody reads meanwhile. So the port may close some of these connections.
    time.sleep(1)
    for to in clients[:40]:
        to.close()
    assert len(first.ask("ListGroups", 4)["Groups"]) > count - len(clients)
    table, lists = (filled - before) / MIB, (memory(pid, "VmHWM") - filled) / MIB
    print(f"{count} groups took {table:.0f} MiB, and the lists {lists:.0f} MiB")
    # The groups have 16 MiB, and the core caches their log. Answers have 32 MiB.
    assert table <= 16 + 16 and lists <= 32 + 8


def crowd(count: str) -> None:
    """Each member has the 18 KB with which Java subscribes to 200 topics."""
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    members = [Connection(ADDRESS) for _ in range(int(count))]
    create(members[0], "orders")
    offset_at(members[0])
    protocols = [
        {"Name": it, "Metadata": bytes(9_000)} for it in ["range", "cooperative-sticky"]
    ]
    join = {"GroupId": "billing", "ProtocolType": "consumer", "Protocols": protocols}
    for to in members:
        to.send(
            "JoinGroup", 3, SessionTimeoutMs=60_000, RebalanceTimeoutMs=60_000, **join
        )
    joined = [to.receive() for to in members]
    assert all(it.get("ErrorCode") == 0 for it in joined), (
        error_codes(joined) or "some are closed"
    )
    assert sum(len(it["Members"]) for it in joined) == len(members)
    everyone = [{"MemberId": it["MemberId"], "Assignment": b"yours"} for it in joined]
    for to, it in zip(members, joined, strict=True):
        claim = {name: it[name] for name in ["MemberId", "GenerationId"]}
        given = everyone if it["Members"] else []
        to.send("SyncGroup", 3, GroupId="billing", Assignments=given, **claim)
    assert all(to.receive()["Assignment"] == b"yours" for to in members)


def described(count: str) -> None:
    ask = partial(Connection(ADDRESS).ask, "DescribeGroups", 5, Groups=["billing"])
    (group,) = succeeding(ask)["Groups"]
    assert (group["GroupState"], len(group["Members"])) == ("Stable", int(count))


if __name__ == "__main__":
    globals()[CASE](*ARGUMENTS)
