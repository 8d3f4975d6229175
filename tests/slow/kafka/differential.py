"""Sends the same requests to Apache Kafka and to millrace, and compares the decoded answers.

    differential.py KAFKA MILLRACE SEED

Both are single brokers. Ids, addresses, texts and the borders of batches may differ. Every other
difference must be listed in differences.txt, and every line there must be needed.
"""

import re
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from storage_stories import STORAGE_STORIES
from stories import STORIES, Trial
from wire import Message, records_in

IGNORED = {"ErrorMessage", "ThrottleTimeMs", "ClusterId", "SessionId", "Documentation"}
# Only whether they have a value is compared.
IDS = {"TopicId", "ProducerId", "MemberId", "Leader", "Host", "Port", "LeaderEpoch"}
UNORDERED = {"Members", "Partitions", "Configs"}


def plain(name: str, value: Any, first_offset: int) -> Any:
    if name in IDS:
        return "none" if value in (None, "", -1, bytes(16)) else "some"
    if name == "Records" and value is not None:
        return [it for it in records_in(value) if it[0] >= first_offset]
    if isinstance(value, dict):
        kept = [(key, it) for key, it in value.items() if key not in IGNORED]
        return {key: plain(key, it, first_offset) for key, it in kept}
    if isinstance(value, list):
        items = [plain("", it, first_offset) for it in value]
        return sorted(items, key=repr) if name in UNORDERED else items
    return value


def differences(path: str, theirs: Any, ours: Any) -> Iterator[str]:
    if isinstance(theirs, dict) and isinstance(ours, dict) and theirs.keys() == ours.keys():
        for key in theirs:
            yield from differences(f"{path} {key}", theirs[key], ours[key])
    elif isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        for pair in zip(theirs, ours, strict=True):
            yield from differences(path, *pair)
    elif theirs != ours:
        yield f"{path}: {theirs!r:.150} -> {ours!r:.150}"


def tell(story: Callable[[Trial], None], version: int, address: str, seed: int) -> Message:
    trial = Trial(address, seed, story.__name__, version)
    try:
        story(trial)
    except (AssertionError, KeyError, OSError) as error:
        return {"ends": f"after {list(trial.answers)[-1:]} at {address} with {error!r}"}
    return {f"{step}:": plain("", it, it.get("From", 0)) for step, it in trial.answers.items()}


def main() -> int:
    servers, seed = sys.argv[1:3], int(sys.argv[3])
    lines = Path(__file__).with_name("differences.txt").read_text().splitlines()
    allowed = {line: 0 for line in lines if line and not line.startswith("#")}
    with ThreadPoolExecutor(8) as pool:
        told = {
            f"{story.__name__} {version}": [
                pool.submit(tell, story, version, address, seed) for address in servers
            ]
            for story, versions in STORIES + STORAGE_STORIES
            for version in versions
        }
    answers, failures = 0, []
    for name, (theirs, ours) in told.items():
        failures += [f"{name}: {it}" for it in (theirs.result(), ours.result()) if "ends" in it]
        answers += len(theirs.result())
        for difference in differences(name, theirs.result(), ours.result()):
            rule = next((it for it in allowed if re.match(it, difference)), None)
            if rule:
                allowed[rule] += 1
            else:
                failures.append(difference)
    failures += [f"no longer differs: {rule}" for rule, uses in allowed.items() if not uses]
    print(*failures, f"{answers} answers, {sum(allowed.values())} allowed differences", sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
