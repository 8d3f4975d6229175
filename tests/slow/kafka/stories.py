"""What `differential.py` asks both servers. Each story has its own topics and groups."""

import random
import struct
import time
from collections.abc import Callable
from itertools import product
from typing import Any

from wire import (
    GZIP,
    Connection,
    Message,
    Record,
    batch,
    create,
    error_codes,
    fetch_body,
    produce_body,
    succeeding,
    until,
)

NOT_LEADER, REBALANCING = 6, 27
# In the past, but not so far that Kafka's retention would remove the records.
START_MS = int(time.time() - 3600) * 1000


class Trial:
    """One story at one server."""

    def __init__(self, address: str, seed: int, name: str, version: int) -> None:
        self.address, self.version, self.name = address, version, f"s{seed}.{name}{version}"
        self.random = random.Random(self.name)
        self.to = Connection(address)
        self.answers: dict[str, Message] = {}

    def keep(self, step: str, answer: Message) -> Message:
        assert step not in self.answers, step
        self.answers[step] = answer
        if "Closed" in answer:
            self.to = Connection(self.address)
        return answer

    def ask(self, step: str, name: str, version: int, **body: Any) -> Message:
        return self.keep(step, self.to.ask(name, version, **body))

    def within(self, least: int, most: int) -> int:
        """The story's version, as far as a request has it."""
        return max(least, min(self.version, most))

    def records(self, count: int) -> list[Record]:
        draw = self.random

        def some() -> bytes | None:
            return draw.choice([None, b"", draw.randbytes(draw.choice([1, 20, 300]))])

        def one() -> Record:
            names = draw.choices([b"a", b"", "é".encode(), b"kafka-form"], k=draw.choice([0, 1, 3]))
            at = START_MS + draw.randrange(1000)
            return at, some(), some(), [(name, some()) for name in names]

        return [one() for _ in range(count)]


def versions(it: Trial) -> None:
    answer = it.to.ask("ApiVersions", it.version, ClientSoftwareName="a", ClientSoftwareVersion="1")
    it.keep("error", {"ErrorCode": answer["ErrorCode"]})
    it.ask("cluster", "DescribeCluster", 0)
    it.to.socket.sendall(struct.pack(">ihhih", 10, 999, 0, 7, -1))
    it.to.unanswered.append(("Metadata", 0))
    it.keep("unknown request", it.to.receive())
    it.to.socket.sendall(struct.pack(">ihhihi", 14, 3, 1, 7, -1, 1 << 30))
    it.to.unanswered.append(("Metadata", 1))
    it.keep("endless list", it.to.receive())
    it.ask("old produce", "Produce", min(it.version, 2), **produce_body(it.name, b""))


def metadata(it: Trial) -> None:
    create(it.to, it.name, 2)

    def ask(step: str, *topics: Message) -> Message:
        return it.ask(step, "Metadata", it.version, Topics=topics, AllowAutoTopicCreation=False)

    known = ask("known", {"Name": it.name})
    ask("twice", {"Name": it.name}, {"Name": it.name})
    ask("bad name", {"Name": "a b"})
    if it.version >= 4:
        ask("unknown", {"Name": it.name + "x"})
        ask("none")
    if it.version >= 12:
        ask("by id", {"Name": None, "TopicId": known["Topics"][0]["TopicId"]})
        ask("unknown id", {"Name": None, "TopicId": b"x" * 16})
    if it.version % 4 == 0:
        new = [{"Name": it.name + "new"}]
        it.keep("created", succeeding(lambda: it.to.ask("Metadata", it.version, Topics=new)))


def topics(it: Trial) -> None:
    def make(step: str, times: int = 1, only: bool = False, **more: Any) -> None:
        one = {"Name": it.name, "NumPartitions": 2, "ReplicationFactor": 1, **more}
        body = {"Topics": [one] * times, "timeoutMs": 30_000, "validateOnly": only}
        it.ask(step, "CreateTopics", it.within(2, 7), **body)

    def remove(step: str) -> None:
        body = {"Topics": [{"Name": it.name}], "TopicNames": [it.name], "TimeoutMs": 30_000}
        it.ask(step, "DeleteTopics", it.within(1, 6), **body)

    make("no partitions", NumPartitions=0)
    make("too many copies", ReplicationFactor=2)
    make("no copies", ReplicationFactor=0)
    make("bad name", Name="a/b")
    make("long name", Name="a" * 250)
    make("unknown setting", Configs=[{"Name": "tea", "Value": "1"}])
    make("bad value", Configs=[{"Name": "retention.ms", "Value": "soon"}])
    make("compacted", only=True, Configs=[{"Name": "cleanup.policy", "Value": "compact"}])
    make("twice", times=2)
    make("trial", only=True)
    remove("delete unknown")
    make("new", Configs=[{"Name": "retention.ms", "Value": "86400000"}])
    make("again")
    make("again, badly", Configs=[{"Name": "retention.ms", "Value": "soon"}])
    make("trial again", only=True)
    settings(it)
    remove("delete")
    remove("delete again")


def settings(it: Trial) -> None:
    topic = {"ResourceType": 2, "ResourceName": it.name}

    def describe(step: str, key: str, value: str) -> None:
        body = {"Resources": [{**topic, "ConfigurationKeys": [key]}]}
        answer = until(
            lambda got: [one["Value"] for one in got["Results"][0]["Configs"]] == [value],
            lambda: it.to.ask("DescribeConfigs", it.within(1, 4), **body),
        )
        it.keep(step, answer)

    def change(step: str, resource: Message = topic, **setting: Any) -> None:
        body = {"Resources": [{**resource, "Configs": [setting]}]}
        it.ask(step, "IncrementalAlterConfigs", it.version % 2, **body)

    describe("as created", "retention.ms", "86400000")
    describe("policy", "cleanup.policy", "delete")
    change("set", Name="retention.bytes", Value="1000000000")
    describe("as set", "retention.bytes", "1000000000")
    change("reset", Name="retention.ms", ConfigOperation=1, Value=None)
    describe("as reset", "retention.ms", "604800000")
    change("set badly", Name="retention.ms", Value="soon")
    other = {**topic, "ResourceName": "lacking"}
    change("set of unknown", other, Name="retention.ms", Value="1000")
    it.ask("describe unknown", "DescribeConfigs", it.within(1, 4), Resources=[other])
    whole = {**topic, "Configs": [{"Name": "retention.ms", "Value": "7000"}]}
    it.ask("replace", "AlterConfigs", it.version % 3, Resources=[whole])
    describe("as replaced", "retention.ms", "7000")


# The defaults of Kafka 4.4 that differ from ours. The story takes the others from the server.
USUAL = {"max.message.bytes": "1048588", "message.timestamp.after.max.ms": "3600000"}


def all_settings(it: Trial) -> None:
    def describe(name: str) -> Message:
        wanted = [{"ResourceType": 2, "ResourceName": name, "ConfigurationKeys": None}]
        return succeeding(lambda: it.to.ask("DescribeConfigs", it.version, Resources=wanted))

    create(it.to, it.name)
    usual = it.keep("usual", describe(it.name))["Results"][0]["Configs"]
    configs = [{"Name": one["Name"], "Value": USUAL.get(one["Name"], one["Value"])} for one in usual]
    one = {"Name": it.name + "all", "NumPartitions": 1, "ReplicationFactor": 1, "Configs": configs}
    it.ask("spelled out", "CreateTopics", 7, Topics=[one], timeoutMs=30_000)
    it.keep("described", describe(it.name + "all"))


def enforced_settings(it: Trial) -> None:
    def send(step: str, key: str, value: str, record: Record) -> None:
        name = f"{it.name}.{len(it.answers)}" + "x" * 200
        configs = [{"Name": key, "Value": value}]
        one = {"Name": name, "NumPartitions": 1, "ReplicationFactor": 1, "Configs": configs}
        assert not error_codes(it.to.ask("CreateTopics", 7, Topics=[one], timeoutMs=30_000))
        succeeding(lambda: it.to.ask("Fetch", 12, **fetch_body(name, 0)))
        answer = it.to.ask("Produce", it.version, **produce_body(name, batch([record])))
        one = answer["Responses"][0]["PartitionResponses"][0]
        is_dated = one["LogAppendTimeMs"] > START_MS
        it.keep(step, {"ErrorCode": one["ErrorCode"], "IsDated": is_dated})

    send("key", "cleanup.policy", "compact", (START_MS, b"", None, []))
    send("no key", "cleanup.policy", "compact,delete", (START_MS, None, b"tea", []))
    send("large", "max.message.bytes", "1000", (START_MS, None, bytes(1000), []))
    send("dated", "message.timestamp.type", "LogAppendTime", (1, None, b"tea", []))
    send("early", "message.timestamp.before.max.ms", "1000", (START_MS, None, b"", []))
    send("late", "message.timestamp.after.max.ms", "1000", (2 * START_MS, None, b"", []))


def records(it: Trial) -> None:
    create(it.to, it.name)
    version, end = it.within(3, 9), 0
    for index in range(8):
        some = it.records(it.random.randrange(1, 20))
        data, end = batch(some, attributes=GZIP * (index % 2)), end + len(some)
        it.to.send("Produce", version, **produce_body(it.name, data, acks=(-1, 1)[index // 4]))
    for index in range(8):
        it.keep(f"produce {index}", it.to.receive())
    timeless = batch([(-1, None, b"no time", [])])
    it.to.send("Produce", version, **produce_body(it.name, timeless, acks=0))
    it.to.unanswered.clear()
    end += 1
    body = fetch_body(it.name, end - 1)
    it.ask("after acks=0", "Fetch", it.within(4, 12), **body, MaxWaitMs=10_000)
    it.ask("unknown partition", "Produce", version, **produce_body(it.name, timeless, 1))
    it.ask("unknown topic", "Produce", version, **produce_body("lacking", timeless))
    fetches(it, end)
    positions(it)


def fetches(it: Trial, end: int) -> None:
    def fetch(step: str, offset: int, topic: str = it.name, **more: Any) -> None:
        answer = it.ask(step, "Fetch", it.within(4, 12), **fetch_body(topic, offset, **more))
        answer["From"] = offset

    fetch("all", 0)
    fetch("middle", it.random.randrange(end))
    fetch("end", end)
    fetch("past the end", end + 1)
    fetch("negative", -1)
    fetch("one byte", 0, PartitionMaxBytes=1)
    fetch("fetch unknown partition", 0, Partition=1)
    fetch("fetch unknown topic", 0, "lacking")
    fetch("later epoch", 0, CurrentLeaderEpoch=1 << 30)
    version = it.within(4, 12)
    it.ask("committed", "Fetch", version, **fetch_body(it.name, 0), IsolationLevel=1)
    it.ask("session", "Fetch", version, **fetch_body(it.name, end), SessionId=5, SessionEpoch=1)
    it.ask("no topics", "Fetch", version, ReplicaId=-1)
    it.ask("no room", "Fetch", version, **fetch_body(it.name, 0), MaxBytes=0)
    more = {"MinBytes": 1 << 20, "MaxWaitMs": 100}
    it.ask("too little", "Fetch", version, **{**fetch_body(it.name, 0), **more})
    it.to.send("Fetch", version, **fetch_body(it.name, end), MaxWaitMs=20_000)
    time.sleep(0.2)
    Connection(it.address).ask("Produce", 9, **produce_body(it.name, batch(it.records(2))))
    it.keep("woken", it.to.receive())


def limits(it: Trial) -> None:
    """Only the first batch of an answer may exceed the limit of its partition, or of the whole."""
    create(it.to, it.name, 3)
    for partition in [0, 1, 2] * 3:
        data = batch([(START_MS, None, bytes(1000), [])])
        it.to.ask("Produce", 9, **produce_body(it.name, data, partition))
    for whole, each in product([1, 1500, 3500, 4500, 9000], [1, 2500, 9000]):
        partitions = [{"Partition": index, "PartitionMaxBytes": each} for index in range(3)]
        topics = [{"Topic": it.name, "Partitions": partitions}]
        it.ask(f"{whole} and {each}", "Fetch", it.version, MaxBytes=whole, Topics=topics)


def positions(it: Trial) -> None:
    def offset(step: str, at: int, topic: str = it.name, times: int = 1) -> None:
        topics = [{"Name": topic, "Partitions": [{"Timestamp": at}] * times}]
        it.ask(step, "ListOffsets", it.version % 6 + 1, ReplicaId=-1, Topics=topics)

    for at in [-1, -2, -3, 0, *it.random.sample(range(900, 1000), 4), 1001]:
        offset(f"offset at {at}", at + START_MS * (at > 0))
    offset("offset of unknown", -1, "lacking")
    offset("offset twice", -1, times=2)
    found = it.to.ask("Metadata", 12, Topics=[{"Name": it.name}])
    own = found["Topics"][0]["Partitions"][0]["LeaderEpoch"]
    for step, epoch in [("own", own), ("later", own + 1), ("no", -1)]:
        topics = [{"Topic": it.name, "Partitions": [{"LeaderEpoch": epoch}]}]
        it.ask(f"end of {step} epoch", "OffsetForLeaderEpoch", it.version % 3 + 2, Topics=topics)


def bad_batches(it: Trial) -> None:
    create(it.to, it.name)
    some = it.records(3)
    good = batch(some)
    bad = {
        "empty": b"",
        "short": good[:-1],
        "flipped": good[:-1] + bytes([good[-1] ^ 1]),
        "two": good + good,
        "old magic": batch(some, magic=1),
        "later magic": batch(some, magic=3),
        "too few": batch(some, count=4),
        "too many": batch(some, count=2),
        "none": batch(some, count=0, body=b""),
        "gaps": batch(some, last=7),
        "base offset": batch(some, base=5),
        "control": batch(some, attributes=32),
        "append time": batch(some, attributes=8),
        "no gzip": batch(some, attributes=GZIP, body=b"tea"),
        "no codec": batch(some, attributes=7),
        "no sequence": batch(some, (5, 0, -1)),
        "too large": batch([(START_MS, None, it.random.randbytes(1_100_000), [])]),
    }
    for step, data in bad.items():
        it.ask(step, "Produce", it.version, **produce_body(it.name, data))
    it.ask("acks", "Produce", it.version, **produce_body(it.name, good, acks=2))
    it.ask("wrong largest time", "Produce", 9, **produce_body(it.name, batch(some, largest=1)))
    it.ask("stored", "Fetch", 12, **fetch_body(it.name, 0))


def produce_in_order(to: Connection, body: Message) -> Message:
    """Tries again after the one error that every client retries."""
    return until(lambda got: error_codes(got) != {NOT_LEADER}, lambda: to.ask("Produce", 9, **body))


def sequences(it: Trial) -> None:
    create(it.to, it.name)
    given = succeeding(lambda: it.to.ask("InitProducerId", it.version, TransactionalId=None))
    own, some = it.keep("id", given)["ProducerId"], it.records(2)

    def send(step: str, epoch: int, sequence: int, producer: int = own) -> None:
        body = produce_body(it.name, batch(some, (producer, epoch, sequence)))
        it.keep(step, produce_in_order(it.to, body))

    send("first", 0, 0)
    send("second", 0, 2)
    send("first again", 0, 0)
    send("gap", 0, 5)
    send("third", 0, 4)
    send("next epoch with a gap", 1, 3)
    send("next epoch", 1, 0)
    send("old epoch", 0, 6)
    send("forgotten", 0, (1 << 31) - 3, own + (1 << 40))
    send("across the wrap", 0, (1 << 31) - 1, own + (1 << 40))
    send("after the wrap", 0, 1, own + (1 << 40))
    send("across the wrap again", 0, (1 << 31) - 1, own + (1 << 40))
    it.ask("stored", "Fetch", 12, **fetch_body(it.name, 0))


class Member:
    """A member of the story's group, on a connection of its own."""

    def __init__(self, trial: Trial, label: str, instance: str | None = None) -> None:
        self.trial, self.label, self.instance = trial, label, instance
        self.to, self.id, self.generation = Connection(trial.address), "", -1
        self.members: list[str] = []

    def claim(self) -> Message:
        return {"GroupId": self.trial.name, "MemberId": self.id, "GroupInstanceId": self.instance}

    def begin_join(self, **more: Any) -> None:
        topic = self.trial.name.encode()
        subscription = struct.pack(">hih", 0, 1, len(topic)) + topic + struct.pack(">i", -1)
        body = {
            **self.claim(),
            "SessionTimeoutMs": 60_000,
            "RebalanceTimeoutMs": 60_000,
            "ProtocolType": "consumer",
            "Protocols": [{"Name": "range", "Metadata": subscription}],
        }
        self.to.send("JoinGroup", self.trial.version, **{**body, **more})

    def end_join(self, step: str) -> None:
        answer = self.trial.keep(f"{self.label} {step}", self.to.receive())
        if answer["ErrorCode"] in (0, 79):
            self.id, self.generation = answer["MemberId"], answer["GenerationId"]
            self.members = [it["MemberId"] for it in answer["Members"]]

    def join(self, step: str, **more: Any) -> None:
        self.begin_join(**more)
        self.end_join(step)

    def get_id(self) -> None:
        if self.trial.version >= 4:
            self.join("gets an id")

    def begin_sync(self, **more: Any) -> None:
        shares = [{"MemberId": it, "Assignment": b"%d" % (it == self.id)} for it in self.members]
        body = {**self.claim(), "GenerationId": self.generation, "Assignments": shares}
        body |= {"ProtocolType": "consumer", "ProtocolName": "range"}
        self.to.send("SyncGroup", self.trial.within(0, 5), **{**body, **more})

    def sync(self, step: str, **more: Any) -> None:
        self.begin_sync(**more)
        self.trial.keep(f"{self.label} {step}", self.to.receive())

    def beat(self, **more: Any) -> Message:
        body = {**self.claim(), "GenerationId": self.generation, **more}
        return self.to.ask("Heartbeat", self.trial.within(0, 4), **body)

    def commit(self, step: str, offset: int, text: str = "", index: int = 0, **more: Any) -> None:
        one = {"PartitionIndex": index, "CommittedOffset": offset, "CommittedMetadata": text}
        body = {**self.claim(), "GenerationIdOrMemberEpoch": self.generation, **more}
        body["Topics"] = [{"Name": self.trial.name, "Partitions": [one]}]
        version = max(2, self.trial.version + 1)
        self.trial.ask(f"{self.label} {step}", "OffsetCommit", version, **body)

    def leave(self, step: str) -> None:
        claim = {"MemberId": self.id, "GroupInstanceId": self.instance}
        body = {"GroupId": self.trial.name, "MemberId": self.id, "Members": [claim]}
        self.trial.ask(f"{self.label} {step}", "LeaveGroup", self.trial.within(0, 4), **body)


def look(it: Trial, step: str) -> None:
    it.ask(f"described {step}", "DescribeGroups", it.within(0, 5), Groups=[it.name])
    listed = it.ask(f"listed {step}", "ListGroups", it.within(0, 4))
    listed["Groups"] = [one for one in listed["Groups"] if one["GroupId"] == it.name]
    topics = [{"Name": it.name, "PartitionIndexes": [0, 1]}]
    it.ask(f"offsets {step}", "OffsetFetch", it.within(1, 7), GroupId=it.name, Topics=topics)
    it.ask(f"all offsets {step}", "OffsetFetch", it.within(2, 7), GroupId=it.name, Topics=None)


def find_coordinator(it: Trial) -> None:
    create(it.to, it.name)
    found = succeeding(lambda: it.to.ask("FindCoordinator", it.within(0, 3), Key=it.name))
    it.keep("coordinator", found)
    succeeding(lambda: it.to.ask("OffsetFetch", 7, GroupId=it.name, Topics=None))


def group(it: Trial) -> None:
    find_coordinator(it)
    one, two = Member(it, "one"), Member(it, "two")
    look(it, "before")
    it.ask("delete unknown", "DeleteGroups", it.version % 3, GroupsNames=[it.name])
    one.commit("commits to no group", 1, GenerationIdOrMemberEpoch=1)
    one.join("has a short session", SessionTimeoutMs=5)
    one.join("names no group", GroupId="")
    one.join("invents an id", MemberId="made-up")
    one.get_id()
    one.join("joins")
    one.commit("commits too early", 1)
    one.sync("syncs in another generation", GenerationId=9)
    one.sync("syncs")
    one.sync("syncs without a protocol", ProtocolName=None)
    one.sync("syncs with another protocol", ProtocolName="other")
    it.keep("beat", one.beat())
    it.keep("beat of another generation", one.beat(GenerationId=9))
    it.keep("beat of a stranger", one.beat(MemberId="made-up"))
    one.commit("commits", 5, "tea")
    one.commit("commits a long text", 6, "x" * 5000)
    one.commit("commits to no partition", 6, index=1)
    two.commit("commits from outside", 7)
    look(it, "with one")
    it.ask("delete in use", "DeleteGroups", it.version % 3, GroupsNames=[it.name])
    offsets = [{"Name": it.name, "Partitions": [{"PartitionIndex": 0}]}]
    it.ask("delete offsets in use", "OffsetDelete", 0, GroupId=it.name, Topics=offsets)
    rebalance(it, one, two)
    look(it, "when empty")
    Member(it, "tool").commit("rewinds", 2)
    look(it, "rewound")
    Member(it, "tool").commit("commits no offset", -1)
    look(it, "with no offset")
    it.ask("nameless", "OffsetFetch", 7, Topics=[{"Name": it.name, "PartitionIndexes": [0]}])
    unknown = [{"Name": "lacking", "PartitionIndexes": [0]}]
    it.ask("offsets of unknown", "OffsetFetch", it.within(1, 7), GroupId=it.name, Topics=unknown)
    it.ask("delete offsets", "OffsetDelete", 0, GroupId=it.name, Topics=offsets)
    look(it, "without offsets")
    it.ask("delete", "DeleteGroups", it.version % 3, GroupsNames=[it.name])
    look(it, "deleted")


def rebalance(it: Trial, one: Member, two: Member) -> None:
    two.join("is of another kind", ProtocolType="connect")
    two.join("knows another assignor", Protocols=[{"Name": "other"}])
    two.get_id()
    two.begin_join()
    until(lambda got: got["ErrorCode"] == REBALANCING, one.beat)
    one.commit("commits during the rebalance", 8)
    one.sync("syncs during the rebalance")
    look(it, "in a rebalance")
    one.join("joins again")
    two.end_join("joins")
    two.begin_sync()
    one.sync("assigns")
    it.keep("two syncs", two.to.receive())
    two.join("repeats its join")
    two.commit("commits in the old generation", 9, GenerationIdOrMemberEpoch=1)
    two.leave("leaves")
    two.leave("leaves again")
    two.commit("commits after leaving", 9)
    it.keep("beat after the other has left", one.beat())
    one.leave("leaves")


def static_members(it: Trial) -> None:
    find_coordinator(it)
    old, new = Member(it, "old", "a"), Member(it, "new", "a")
    old.join("joins")
    old.sync("syncs")
    new.join("takes its place")
    new.members.clear()
    new.sync("syncs")
    it.keep("beat of the old", old.beat())
    it.keep("beat of the new", new.beat())
    old.commit("commits", 1)
    old.join("returns")
    old.leave("leaves")
    look(it, "replaced")
    new.id = ""
    new.leave("is removed by a tool")
    look(it, "removed")


# Each story with its versions. Together they use every version of every request that we offer,
# but those of SASL.
STORIES: list[tuple[Callable[[Trial], None], list[int]]] = [
    (versions, list(range(4))),
    (metadata, list(range(13))),
    (topics, list(range(1, 8))),
    (all_settings, [1, 4]),
    (enforced_settings, [3, 9]),
    (records, list(range(3, 13))),
    (limits, [4, 12]),
    (bad_batches, [3, 9]),
    (sequences, list(range(5))),
    (group, list(range(8))),
    (static_members, [6, 7]),
]
