"""Joins two TUN devices by a line that delays every packet, so TCP sees a real round trip.

Usage: delay_line.py ROUND_TRIP_MS DEVICE DEVICE. It creates the devices, and runs until it is
killed. Unlike netem, it needs no kernel module besides tun.
"""

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

# From the kernel's linux/if_tun.h.
TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000


def create(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    return device


def main() -> None:
    delay_s = int(sys.argv[1]) / 2000
    one, two = create(sys.argv[2]), create(sys.argv[3])
    other_end = {one: two, two: one}
    line: deque[tuple[float, int, bytes]] = deque()
    while True:
        wait_s = max(0.0, line[0][0] - time.monotonic()) if line else None
        for device in select.select([one, two], [], [], wait_s)[0]:
            line.append((time.monotonic() + delay_s, other_end[device], os.read(device, 65536)))
        while line and line[0][0] <= time.monotonic():
            _, device, packet = line.popleft()
            try:
                os.write(device, packet)
            except OSError:
                continue  # The device is not up yet, so the packet is lost.


if __name__ == "__main__":
    main()
