"""Learns the coordinator, waits for a line of input, and only then begins at its group's offset.

moved.py BROKERS
"""

import importlib
import sys

kafka = importlib.import_module("confluent_kafka")
consumer = kafka.Consumer({"bootstrap.servers": sys.argv[1], "group.id": "billing"})
consumer.committed([kafka.TopicPartition("orders", 0)], timeout=30)
print("ready", flush=True)
input()
consumer.assign([kafka.TopicPartition("orders", 0)])
record = consumer.poll(20)
assert record, "the consumer has given up its partition"
assert not record.error(), record.error()
print(record.offset())
