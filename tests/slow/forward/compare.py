#!/usr/bin/env python3
"""Compares the records of entries in two stores: time, labels and value.

Both are read with reduct-py, the client of ReductStore's makers; scripts/setup installs it. Prints
how many records each store has and the first differences.

Exit code: 0 the stores have the same records, 1 they differ, 2 bad arguments, 3 a store could not
be read.
"""

import argparse
import asyncio
import hashlib
import pathlib
import sys
import warnings

import aiohttp
from reduct import Bucket, Client, Record, ReductError

DIFFERENCES_SHOWN = 10
SECONDS_MAX = 600


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    for side in ("--source", "--target"):
        parser.add_argument(side, nargs=3, metavar=("URL", "BUCKET", "TOKEN_FILE"), required=True)
    parser.add_argument("--prefix", default="", help="camera-1 is PREFIX/camera-1 at the target")
    parser.add_argument(
        "--resent",
        action="store_true",
        help="records of camera-1/resent at the target count as records of camera-1",
    )
    parser.add_argument(
        "--label",
        metavar="NAME=VALUE",
        help="the target should have only the records with this label",
    )
    parser.add_argument(
        "--no-others", action="store_true", help="the target should have no other entries"
    )
    parser.add_argument("entries", nargs="+", metavar="ENTRY")
    return parser.parse_args()


async def labels_of(bucket: Bucket, entry: str, record: Record) -> dict[str, str]:
    """The labels of a record, exactly.

    Version 1 of the batch protocol quotes values with a comma, and reduct-py 1.21.0 cuts them
    short. Such a record is asked about alone, which gives the names in lower case. Version 2 cannot
    tell an empty label from none, so empty ones do not count. A value that begins with a quote
    cannot be read with version 2 at all: the comparison fails with "Invalid batched header".
    """
    labels = record.labels
    if any('"' in value for value in labels.values()):
        names = {name.lower(): name for name in labels}
        async with bucket.read(entry, record.timestamp, head=True) as alone:
            labels = {names.get(name, name): value for name, value in alone.labels.items()}
    return {name: value for name, value in sorted(labels.items()) if value}


async def read_entry(bucket: Bucket, entry: str, label: str | None) -> dict[int, str]:
    """What each record of an entry is, by its time. `label`: only records with that NAME=VALUE."""
    records = {}
    try:
        async for record in bucket.query(entry):
            value = await record.read_all()
            if len(value) != record.size:
                raise ReductError(500, f"{entry} at {record.timestamp} ends early")
            digest = hashlib.sha256(value).hexdigest()
            labels = await labels_of(bucket, entry, record)
            if label and label not in map("=".join, labels.items()):
                continue
            records[record.timestamp] = f"{len(value)} bytes, sha256 {digest[:16]}, {labels}"
    except ReductError as error:
        if error.status_code != 404:
            raise
        # An entry that does not exist has no records.
    return records


async def read(
    store: list[str], names: dict[str, str], label: str | None = None, others: bool = False
) -> dict[tuple[str, int], str]:
    """The records of a store by entry and time. `names` maps its entries to those compared.

    With `others` it reads all further entries too.
    """
    url, bucket_name, token_file = store
    token = pathlib.Path(token_file).read_text(encoding="utf-8").strip()
    # A connection for each request. On one that stays open, each answer of ReductStore waits 40 ms
    # for the client's delayed acknowledgement.
    client = Client(url, api_token=token, timeout=SECONDS_MAX)
    bucket = await client.get_bucket(bucket_name)
    if others:
        names = {entry.name: entry.name for entry in await bucket.get_entry_list()} | names
    records = {}
    for name, entry in names.items():
        for time, what in (await read_entry(bucket, name, label)).items():
            records[entry, time] = what
    return records


async def main() -> int:
    options = arguments()
    prefix = f"{options.prefix}/" if options.prefix else ""
    at_target = {prefix + entry: entry for entry in options.entries}
    if options.resent:
        at_target |= {f"{name}/resent": entry for name, entry in at_target.items()}
    try:
        source, target = await asyncio.gather(
            read(options.source, {entry: entry for entry in options.entries}, options.label),
            read(options.target, at_target, others=options.no_others),
        )
    except (TimeoutError, ReductError, aiohttp.ClientError, OSError, ValueError) as error:
        print(f"compare.py: cannot read: {error!r}", file=sys.stderr)
        return 3
    different = [key for key in sorted(source | target) if source.get(key) != target.get(key)]
    print(f"source {len(source)} records, target {len(target)}, different {len(different)}")
    for entry, time in different[:DIFFERENCES_SHOWN]:
        print(f"{entry} at {time}")
        print(f"  source: {source.get((entry, time), 'no record')}")
        print(f"  target: {target.get((entry, time), 'no record')}")
    return 1 if different else 0


if __name__ == "__main__":
    # A millrace answers an older version of the API on purpose.
    warnings.simplefilter("ignore", UserWarning)
    sys.exit(asyncio.run(main()))
