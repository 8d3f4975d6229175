"""An order service. Run `orders.py place COUNT`, and `orders.py bill` once for each worker."""

import os
import signal
import sys
import time
import uuid

import millrace

NODES = os.environ.get("MILLRACE_NODES", "127.0.0.1:7100")


def place(count: int) -> None:
    with millrace.Producer(NODES, stream="orders") as orders:
        for number in range(count):
            orders.send(f"order-{uuid.uuid4()}", key=f"customer-{number % 100}")


def bill() -> None:
    """The workers share the orders. After a crash, another one repeats the uncommitted orders."""
    with (
        millrace.Reader(NODES, stream="orders", group="billing", follow=True) as orders,
        millrace.Producer(NODES, stream="invoices") as invoices,
    ):
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: orders.stop())
        while records := orders.receive():  # it waits an outage out
            try:
                invoices.send_many([b"invoice for " + it.value for it in records]).result()
            except (millrace.Unavailable, millrace.UnknownOutcome, millrace.LogFull) as error:
                print("trying again:", error, file=sys.stderr)
                orders.rewind()
                time.sleep(1)
                continue
            orders.done()
            print("billed", b" ".join(records.values()).decode(errors="replace"), flush=True)


if sys.argv[1:] == ["bill"]:
    bill()
elif len(sys.argv) == 3 and sys.argv[1] == "place":
    place(int(sys.argv[2]))
else:
    sys.exit(__doc__)
