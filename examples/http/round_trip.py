"""Appends 10,000 binary records through a gateway, and reads them back: round_trip.py [URL]"""

import base64
import json
import os
import sys
from urllib.request import urlopen

shard = (sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:7080") + "/v1/shards/0"
values = [os.urandom(number % 32) for number in range(10_000)]

lines = [json.dumps({"value_base64": base64.b64encode(value).decode()}) for value in values]
with urlopen(f"{shard}?format=json", "\n".join(lines).encode()) as answer:
    offset = json.load(answer)["first"]

found: list[bytes] = []
while len(found) < len(values):
    with urlopen(f"{shard}?from={offset}&count={len(values) - len(found)}&wait_s=10") as answer:
        offset = answer.headers["Millrace-Next"]
        for record in map(json.loads, answer):
            # Only a value that is not UTF-8 has `value_base64`.
            exact = record.get("value_base64")
            found.append(base64.b64decode(exact) if exact else record["value"].encode())

assert found == values
print(len(found), "records are equal")
