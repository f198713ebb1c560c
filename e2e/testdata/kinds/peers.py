"""Two unrelated processes of one host that talk over loopback TCP and a Unix socket.

Usage: peers.py ASK server | client | orphan

The client keeps both connections busy and checks every answer. The orphan expects to find them closed.
"""
import os, socket, sys, threading, time

sys.dont_write_bytecode = True
sys.path.insert(0, os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

from kinds import run

PLACES = [(socket.AF_INET, ("127.0.0.1", 7411)), (socket.AF_UNIX, "\0pagurus-peers")]


def server():
    def serve(listener):
        while True:
            with listener.accept()[0] as conn:
                try:
                    while data := conn.recv(4096):
                        conn.sendall(data)
                except ConnectionError:
                    pass

    for family, at in PLACES:
        threading.Thread(target=serve, args=[socket.create_server(at, family=family)], daemon=True).start()
    while True:
        yield


def connect():
    for family, at in PLACES:
        conn = socket.socket(family)
        conn.connect(at)
        conn.sendall(b"x")
        assert conn.recv(1) == b"x"
        yield conn


def client():
    conns, count = list(connect()), 0

    def talk():
        nonlocal count
        while True:
            for conn in conns:
                conn.sendall(b"%8d" % count)
                assert conn.recv(8, socket.MSG_WAITALL) == b"%8d" % count
            count += 1
            time.sleep(0.001)

    talker = threading.Thread(target=talk, daemon=True)
    talker.start()
    while True:
        yield
        before = count
        while count < before + 20:
            assert talker.is_alive(), "a connection has failed"
            time.sleep(0.01)


def orphan():
    conns = list(connect())
    yield
    for conn in conns:
        try:
            assert conn.recv(1) == b""
        except ConnectionResetError:
            pass
    yield


run(globals())
