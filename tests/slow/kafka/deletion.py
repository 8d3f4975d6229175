"""Sends one request about partition 0 to its leader, and prints the error code and an offset.

    deletion.py BROKERS TOPIC delete OFFSET    the offset is the new start
    deletion.py BROKERS TOPIC fetch OFFSET     it is the start that the answer names
    deletion.py BROKERS TOPIC list TIME        it is the one of that time; -2 is the earliest
"""

import sys
from itertools import cycle

from storage_stories import deletion_body
from stories import NOT_LEADER
from wire import Connection, Message, fetch_body, until

BROKERS, TOPIC, ACTION, NUMBER = sys.argv[1:]
ADDRESSES = cycle(BROKERS.split(","))


def ask() -> Message:
    to, number = Connection(next(ADDRESSES)), int(NUMBER)
    if ACTION == "delete":
        topics = to.ask("DeleteRecords", 2, **deletion_body(TOPIC, number))["Topics"]
        field = "LowWatermark"
    elif ACTION == "fetch":
        topics = to.ask("Fetch", 12, **fetch_body(TOPIC, number))["Responses"]
        field = "LogStartOffset"
    else:
        wanted = [{"Name": TOPIC, "Partitions": [{"Timestamp": number}]}]
        topics, field = to.ask("ListOffsets", 6, ReplicaId=-1, Topics=wanted)["Topics"], "Offset"
    to.close()
    partition = topics[0]["Partitions"][0]
    return {"code": partition["ErrorCode"], "offset": partition[field]}


print(*until(lambda it: it["code"] != NOT_LEADER, ask).values())
