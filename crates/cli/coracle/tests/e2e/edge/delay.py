"""Forwards frames between two interfaces with a delay, for kernels without netem.

usage: delay.py INTERFACE INTERFACE. Each line of standard input sets the delay in seconds.
"""
import collections
import select
import socket
import sys
import time

ETH_P_ALL, SOL_PACKET, PACKET_VNET_HDR = 3, 263, 15


def attach(interface):
    port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
    # This header preserves each frame's checksum and segmentation offload metadata.
    port.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    port.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
    port.bind((interface, ETH_P_ALL))
    return port


one, other = map(attach, sys.argv[1:3])
delay, queue = 0.0, collections.deque()
print("ready", flush=True)
while True:
    wait = max(0.0, queue[0][0] - time.monotonic()) if queue else None
    for source in select.select([one, other, sys.stdin], [], [], wait)[0]:
        if source is sys.stdin:
            line = sys.stdin.readline()
            if not line:
                sys.exit()
            delay = float(line)
            continue
        frame, (_, _, direction, *_) = source.recvfrom(1 << 17)
        if direction != socket.PACKET_OUTGOING:
            queue.append((time.monotonic() + delay, other if source is one else one, frame))
    while queue and queue[0][0] <= time.monotonic():
        _, port, frame = queue.popleft()
        port.send(frame)
