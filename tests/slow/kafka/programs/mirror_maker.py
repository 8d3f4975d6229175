"""MirrorMaker 2 moves topics and a group from Kafka to millrace and back, by the manual's recipe."""

from contextlib import AbstractContextManager
from pathlib import Path

from harness import (
    BROKERS,
    Client,
    Reader,
    confluent,
    confluent_admin,
    java,
    java_login,
    librdkafka_login,
    manual_block,
    order,
    running,
    say,
    through_faults,
    wait,
)

GROUP = "billing"
# The test's Kafka has one broker, and MirrorMaker would ask it for up to three copies.
COPIED = ["", "checkpoints.topic.", "offset-syncs.topic.", "heartbeats.topic."]
STORED = ["config.storage.", "offset.storage.", "status.storage."]

order(manual_block("token new mirror").strip())
TOKEN, KAFKA = Path("mirror.token").read_text().strip(), order("start kafka")
kafka, millrace = Client({"bootstrap.servers": KAFKA}), Client(librdkafka_login(TOKEN))
orders: list[int] = []
prices: dict[str, bytes | None] = {}


def mirror_maker(target: str) -> AbstractContextManager[None]:
    recipe = manual_block("kafka->millrace.enabled")
    recipe = recipe.replace("KAFKA", KAFKA).replace("NODES", BROKERS)
    recipe += java_login(TOKEN, "millrace.")
    if target == "kafka":
        recipe = recipe.replace("kafka->millrace", "millrace->kafka")
        recipe += "".join(f"{it}replication.factor = 1\n" for it in COPIED)
        recipe += "".join(f"kafka.{it}replication.factor = 1\n" for it in STORED)
    else:
        recipe += "offset-syncs.topic.replication.factor = 1\n"
    Path("mm2.properties").write_text(recipe)
    main_class = "org.apache.kafka.connect.mirror.MirrorMaker"
    return running(f"mirror-to-{target}", java(main_class, "mm2.properties"))


def write(source: Client) -> None:
    new = range(len(orders), len(orders) + 50)
    source.send("orders", [(str(it), b"order") for it in new])
    changes = [(f"item{it % 7}", None if it % 5 == 0 else b"%d" % it) for it in new]
    source.send("prices", changes)
    orders.extend(new)
    prices.update(changes)


class Copy:
    def __init__(self, target: Client) -> None:
        self.target = target
        self.orders, self.prices = Reader(target, "orders"), Reader(target, "prices")

    def check(self) -> None:
        def is_whole() -> bool:
            copied = {int(key) for key, _ in self.orders.read()}
            return copied == set(orders) and dict(self.prices.read()) == prices

        wait(f"{len(orders)} orders and their prices are copied", is_whole)

    def check_policy(self) -> None:
        topic = confluent_admin.ConfigResource("topic", "prices")
        settings = self.target.admin.describe_configs([topic])[topic].result()
        assert settings["cleanup.policy"].value == "compact"
        say(f"{len(self.orders.records) - len(orders)} orders were copied twice")


def consume(cluster: Client, wanted: set[int]) -> int:
    """The group reads until it has had these orders, and commits. Returns how many it has read."""
    consumer = cluster.consumer(GROUP)
    read: list[int] = []
    consumer.subscribe(["orders"])

    def has_all() -> bool:
        read.extend(int(it.key()) for it in consumer.consume(1000, 0.5) if not it.error())
        return wanted <= set(read)

    wait(f"the group has read {len(wanted)} new orders", has_all)
    consumer.commit(asynchronous=False)
    consumer.close()
    return len(read)


def wait_for_position(target: Client, read: int) -> None:
    def is_copied() -> bool:
        asked = confluent.ConsumerGroupTopicPartitions(GROUP)
        found = target.admin.list_consumer_group_offsets([asked])[GROUP].result().topic_partitions
        # MirrorMaker rounds a position down, the more the further it lies behind the end.
        return len(found) == 2 and sum(it.offset for it in found) > read // 2

    wait("the group's position is copied", is_copied)


def go_on(target: Client, read: int) -> None:
    unread = set(orders[read:])
    repeated = consume(target, unread) - len(unread)
    assert repeated < read, "the group began anew"
    say(f"the group has read {repeated} of {read} orders again")


def hand_over(source: Client, copy: Copy, read: int) -> int:
    """The group reads on at the source, up to the last write. Returns its position."""
    copy.check_policy()
    consume(source, set(orders[read:]))
    read = len(orders)
    write(source)
    copy.check()
    wait_for_position(copy.target, read)
    return read


def move_in() -> None:
    kafka.create("orders", 2)
    kafka.create("prices", 1, {"cleanup.policy": "compact", "segment.bytes": 1 << 20})
    write(kafka)
    # MirrorMaker looks for groups at its start, and then every ten minutes.
    consume(kafka, set(orders))
    copy, read = Copy(millrace), len(orders)
    with mirror_maker("millrace"):
        through_faults(lambda: write(kafka), copy.check)
        read = hand_over(kafka, copy, read)
    go_on(millrace, read)


def move_out() -> None:
    # The manual asks for a target without these topics.
    for deleted in kafka.admin.delete_topics(["orders", "prices"]).values():
        deleted.result()
    copy, read = Copy(kafka), len(orders)
    write(millrace)
    with mirror_maker("kafka"):
        copy.check()
        read = hand_over(millrace, copy, read)
    go_on(kafka, read)


move_in()
move_out()
