"""Containers that check every message on each kind of Unix socket between them. Any failure ends the program."""

import itertools
import os
import socket
import struct
import sys
import threading
import time

STREAM, PACKETS, DATAGRAMS = socket.SOCK_STREAM, socket.SOCK_SEQPACKET, socket.SOCK_DGRAM
LASTING = {"/tmp/stream": STREAM, "/tmp/packets": PACKETS, "\0abstract": STREAM}


def fail(failure):
    threading.__excepthook__(failure)
    os._exit(1)


def start(function, *args):
    threading.Thread(target=function, args=args).start()


def identity(s):
    return s.getsockname(), s.getpeername(), struct.unpack("3i", s.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))


def converse(s):
    """Both ends always have unread messages."""
    first = identity(s)
    for n in itertools.count():
        s.sendall(b"%8d" % n)
        if n >= 20:
            assert int(s.recv(8, socket.MSG_WAITALL)) == n - 20
        assert identity(s) == first, (identity(s), first)
        time.sleep(0.01)
        yield


def bound(name, kind):
    s = socket.socket(socket.AF_UNIX, kind)
    s.bind(name)
    if kind != DATAGRAMS:
        s.listen()
    return s


def accept(listener):
    while True:
        start(any, converse(listener.accept()[0]))


def answer_slowly(listener):
    """The accept queue is never empty while the clients run."""
    while True:
        with listener.accept()[0] as s:
            time.sleep(0.01)
            s.sendall(b"answer")


def server():
    os.umask(0)
    for name, kind in LASTING.items():
        start(accept, bound(name, kind))
    start(answer_slowly, bound("/tmp/brief", STREAM))
    log, counts = bound("/tmp/log", DATAGRAMS), {}
    while True:
        sender, n = log.recv(100).split()
        assert int(n) == next(counts.setdefault(sender, itertools.count()))


def connected(name, kind):
    s = socket.socket(socket.AF_UNIX, kind)
    s.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, kind == PACKETS)  # gives it an automatic name
    s.connect(name)
    return s


def ask():
    while True:
        with connected("/tmp/brief", STREAM) as s:
            assert s.makefile().read() == "answer"
        yield


def client():
    while not os.path.exists("/tmp/log"):
        time.sleep(0.1)
    log = connected("/tmp/log", DATAGRAMS)
    talks = [converse(connected(name, kind)) for name, kind in LASTING.items() if name[0] == "/" or "abstract" in sys.argv]
    start(any, ask())
    for n, _ in enumerate(zip(ask(), *talks)):
        log.send(f"{sys.argv[-1]} {n}".encode())
        print("round", n)


threading.excepthook = fail
start(server if sys.argv[1] == "server" else client)
threading.Event().wait()
