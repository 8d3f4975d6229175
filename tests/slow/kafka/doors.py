"""Kafka's side of `doors.rs`: draws records at the limits of Kafka's format.

    doors.py put ADDRESS SEED COUNT LARGEST     produces them to both partitions of `default`
    doors.py find ADDRESS SEED COUNT LARGEST TOPIC...
                                                checks that each topic ends with them, and that
                                                all topics return the same records
"""

import random
import sys
from functools import partial

from wire import (
    GZIP,
    Connection,
    Record,
    batch,
    error_codes,
    fetch_body,
    produce_body,
    records_in,
    succeeding,
)

ACTION, ADDRESS, SEED, COUNT, LARGEST, *TOPICS = sys.argv[1:]
FIELD_MOST = 65_535
NO_TIME = -1
# The last millisecond of the year 9999, and the first one after it.
TIMES_MS = [NO_TIME, 0, 1_800_000_000_000, 253_402_300_799_999, 253_402_300_800_000]


def draw(dice: random.Random) -> Record:
    def field() -> bytes | None:
        plain = [None, b"", b"camera-1", b"a.b", b' "x",y=1\r\n', b"87%", dice.randbytes(9)]
        return dice.choice([*plain, *plain, b"k" * FIELD_MOST])

    names = ["", "a", "A", "two words", "kafka-form", "content-type", "@a", "größe"]
    headers = [(dice.choice(names).encode(), field()) for _ in range(dice.choice([0, 0, 1, 3]))]
    value = dice.choice([field(), field(), dice.randbytes(20_000), b"tea\n" * 50_000])
    return dice.choice(TIMES_MS), field(), value, headers


def batches(partition: int) -> list[list[Record]]:
    dice = random.Random(f"{SEED} {partition}")
    drawn = [[draw(dice) for _ in range(dice.choice([1, 3]))] for _ in range(int(COUNT))]
    huge: Record = (1, b"huge", b"x" * dice.randint(int(LARGEST) * 7 // 8, int(LARGEST)), [])
    drawn.insert(dice.randrange(len(drawn)), [huge])
    return drawn


def put(to: Connection, partition: int) -> None:
    succeeding(lambda: to.ask("Fetch", 12, **fetch_body("default", 0, Partition=partition)))
    for records in batches(partition):
        body = produce_body("default", batch(records, attributes=GZIP), partition)
        answer = to.ask("Produce", 9, **body)
        assert not error_codes(answer), answer


def fetch_all(to: Connection, topic: str, partition: int) -> list[tuple[int, Record]]:
    found: list[tuple[int, Record]] = []
    while True:
        body = fetch_body(topic, found[-1][0] + 1 if found else 0, Partition=partition)
        answer = succeeding(partial(to.ask, "Fetch", 12, **body))["Responses"][0]["Partitions"][0]
        more = records_in(answer["Records"])
        assert more, f"{topic} returns nothing after {len(found)} records"
        found += more
        if found[-1][0] + 1 == answer["HighWatermark"]:
            return found


def find(to: Connection, partition: int) -> None:
    sent = [record for records in batches(partition) for record in records]
    first, *copies = [fetch_all(to, topic, partition) for topic in TOPICS]
    is_as_sent = [record for _, record in first[-len(sent) :]] == sent
    assert is_as_sent, f"partition {partition} has changed the records"
    for topic, copy in zip(TOPICS[1:], copies, strict=True):
        is_same = copy == first
        assert is_same, f"partition {partition} of {topic} differs"


if __name__ == "__main__":
    for number in range(2):
        {"put": put, "find": find}[ACTION](Connection(ADDRESS), number)
