"""Keeps TCP connections stalled, with full buffers in both directions.

Usage: stalled.py both|listen|connect ADDRESS PORT DIRECTORY ASK

Once the file DIRECTORY/read exists, it reads every stream to its end and prints "intact".
"""
import os
import random
import select
import socket
import sys
import time

role, address, directory = sys.argv[1], (sys.argv[2], int(sys.argv[3])), sys.argv[4]
STREAM = memoryview(random.Random(1).randbytes(12 << 20))
WRITE_SIZES = [100, 1000, 4096, 10000, 65536, 1 << 20]

ends = []
if role != "connect":
    listener = socket.create_server(address)
if role == "listen":
    print("ready", flush=True)
for size in WRITE_SIZES:
    if role != "listen":
        ends.append((socket.create_connection(address), size))
    if role != "connect":
        ends.append((listener.accept()[0], size))
for s, _ in ends[2:]:  # the kernel tunes the buffers of the others
    s.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 200_000)
    s.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 100_000)
sent = {s: 0 for s, _ in ends}
received = dict(sent)


def fill(s, size):
    try:
        while sent[s] < len(STREAM):
            sent[s] += s.send(STREAM[sent[s]:][:size], socket.MSG_DONTWAIT)
    except BlockingIOError:
        pass


for s, size in ends:
    fill(s, size)
if role != "listen":
    print("ready", flush=True)
while not os.path.exists(directory + "/read"):
    for s, size in ends:
        fill(s, size)
        assert sent[s] < len(STREAM), "the connection has not stalled"
    time.sleep(0.02)

while min(*sent.values(), *received.values()) < len(STREAM):
    readable, writable, _ = select.select(list(sent), [s for s in sent if sent[s] < len(STREAM)], [])
    for s in writable:
        fill(s, 1 << 20)
    for s in readable:
        data = s.recv(1 << 20)
        assert data and data == STREAM[received[s]:][:len(data)].tobytes(), f"wrong data at {received[s]}"
        received[s] += len(data)
print("intact", flush=True)
time.sleep(3600)
