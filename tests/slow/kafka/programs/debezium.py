"""Debezium in distributed Connect delivers every change of a table with a long name."""

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

from harness import (
    BROKERS,
    PROGRAMS,
    Client,
    Reader,
    clean,
    java,
    java_login,
    librdkafka_login,
    new_token,
    order,
    running,
    say,
    through_faults,
    wait,
)

TABLE = "customer_order_line_items_with_shipping_and_billing_details"
TOPIC = f"shop-production.public.{TABLE}"
POSTGRES = max(Path("/usr/lib/postgresql").glob("*/bin"))
PORT = order("reserve port").partition(":")[2]
REST = order("reserve port")
ROWS = 20


def sql(text: str) -> None:
    psql = [f"{POSTGRES}/psql", "-Xq", "-h", "127.0.0.1", "-p", PORT, "-U", "shop", "postgres"]
    subprocess.run([*psql, "-c", text], check=True, stdout=subprocess.DEVNULL)


@contextmanager
def database() -> Iterator[None]:
    # PostgreSQL refuses to run as root, and another user may not reach the test's folder.
    with tempfile.TemporaryDirectory() as folder:
        user = []
        if os.geteuid() == 0:
            shutil.chown(folder, "nobody")
            user = ["--reuid=nobody", "--regid=nogroup", "--clear-groups"]
        init = ["setpriv", *user, f"{POSTGRES}/initdb", "-NA", "trust", "-U", "shop", folder]
        subprocess.run(init, check=True, stdout=subprocess.DEVNULL, cwd=folder)
        serve = ["env", "-C", folder, f"{POSTGRES}/postgres", "-D", folder, "-h", "127.0.0.1"]
        with running("postgres", [*serve, "-p", PORT, "-k", "", "--wal_level=logical"], user):
            ready = [f"{POSTGRES}/pg_isready", "-qh", "127.0.0.1", "-p", PORT]
            wait("PostgreSQL is ready", lambda: subprocess.call(ready) == 0)
            yield


def worker(token: str) -> list[str]:
    Path("connect.properties").write_text(f"""
bootstrap.servers={BROKERS}
group.id=connect-cluster
key.converter=org.apache.kafka.connect.json.JsonConverter
value.converter=org.apache.kafka.connect.json.JsonConverter
config.storage.topic=connect-configs
offset.storage.topic=connect-offsets
status.storage.topic=connect-status
listeners=http://{REST}
plugin.path={PROGRAMS}/plugins
plugin.discovery=service_load
{java_login(token)}{java_login(token, "producer.")}""")
    return java("org.apache.kafka.connect.cli.ConnectDistributed", "connect.properties")


def add_connector() -> bool:
    config = {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "plugin.name": "pgoutput",
        "topic.prefix": "shop-production",
        "database.hostname": "127.0.0.1",
        "database.port": PORT,
        "database.user": "shop",
        "database.dbname": "postgres",
    }
    url, headers = f"http://{REST}/connectors/shop/config", {"Content-Type": "application/json"}
    request = Request(url, json.dumps(config).encode(), headers, method="PUT")
    try:
        build_opener(ProxyHandler({})).open(request, timeout=60).close()
    except OSError:
        return False
    return True


class Table:
    """Changes the table, and knows the events that must follow: operation, id and amount."""

    def __init__(self, reader: Reader) -> None:
        self.reader, self.rows = reader, 1
        self.expected: list[tuple[str, int, int | None]] = [("r", 0, 0)]
        sql(f"create table {TABLE} (id int primary key, amount int)")
        sql(f"insert into {TABLE} values (0, 0)")

    def change(self) -> None:
        first, self.rows = self.rows, self.rows + ROWS
        sql(f"""insert into {TABLE} select generate_series({first}, {self.rows - 1}), 0;
            update {TABLE} set amount = 7 where id = {first};
            delete from {TABLE} where id = {first + 1}""")
        self.expected += [("c", it, 0) for it in range(first, self.rows)]
        self.expected += [("u", first, 7), ("d", first + 1, None), ("tombstone", first + 1, None)]

    def events(self) -> list[tuple[str, int, int | None]]:
        found = []
        for key, value in self.reader.read():
            event = json.loads(value or '{"payload": {"op": "tombstone"}}')["payload"]
            amount = event["after"]["amount"] if event.get("after") else None
            found.append((event["op"], json.loads(key)["payload"]["id"], amount))
        return found

    def check(self) -> None:
        wait(f"{len(self.expected)} changes came", lambda: self.expected[-1] in self.events())
        # Connect delivers at least once.
        assert list(dict.fromkeys(self.events())) == self.expected


def main() -> None:
    assert len(TOPIC) > 64
    token = new_token("connect", "--append --read --cursors")
    with database():
        table = Table(Reader(Client(librdkafka_login(token)), TOPIC))
        with running("connect", worker(token)):
            wait("the connector is added", add_connector)
            table.check()
            through_faults(table.change, table.check)
        # The next worker finds the connector and its position in the compacted topics. Without the
        # position it would take another snapshot, whose events are not expected.
        for event in ["settle", "restore", "switch"]:
            for topic in ["connect-configs", "connect-offsets", "connect-status"]:
                clean(Client(librdkafka_login(token)), topic, 2)
            order(event)
            if event == "restore":
                # A backup holds no tokens.
                token = new_token("restored", "--append --read --cursors")
                table.reader = Reader(Client(librdkafka_login(token)), TOPIC)
            table.change()
            with running("connect", worker(token)):
                table.check()
        say(f"{len(table.events()) - len(table.expected)} changes came twice")


main()
