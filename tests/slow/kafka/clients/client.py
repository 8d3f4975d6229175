"""kafka-python and confluent-kafka. other_clients.rs says what the arguments mean."""

import importlib
import sys

LIBRARY, BROKERS, ACTION, ARGUMENT = sys.argv[1:]
HEADERS = [("from", b"shop")]


def kafka_python() -> None:
    kafka = importlib.import_module("kafka")
    brokers = BROKERS.split(",")
    if ACTION == "produce":
        codec = None if ARGUMENT == "none" else ARGUMENT
        producer = kafka.KafkaProducer(bootstrap_servers=brokers, compression_type=codec)
        lines = sys.stdin.buffer.read().split()
        for sent in [producer.send("orders", it, it, HEADERS) for it in lines]:
            sent.get()
        producer.close()
        return
    consumer = kafka.KafkaConsumer(
        "orders", bootstrap_servers=brokers, group_id="billing", auto_offset_reset="earliest"
    )
    for _ in range(int(ARGUMENT)):
        print(next(consumer).value.decode())
    consumer.close()


def confluent_kafka() -> None:
    kafka = importlib.import_module("confluent_kafka")
    settings = {"bootstrap.servers": BROKERS}
    if ACTION == "produce":
        errors = []
        producer = kafka.Producer({**settings, "compression.type": ARGUMENT})
        for it in sys.stdin.buffer.read().split():
            producer.produce(
                "orders", it, it, headers=HEADERS, on_delivery=lambda got, _: errors.append(got)
            )
        producer.flush()
        assert not any(errors), errors
        return
    consumer = kafka.Consumer({**settings, "group.id": "billing", "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    for record in consumer.consume(int(ARGUMENT)):
        assert not record.error(), record.error()
        print(record.value().decode())
    consumer.close()


{"kafka-python": kafka_python, "confluent-kafka": confluent_kafka}[LIBRARY]()
