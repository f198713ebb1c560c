"""Stores an order for each request, writes its receipt, and answers with the number of orders."""

import socket
import struct

database = socket.create_connection(("db", 5432)).makefile("rwb")


def ask(kind, body):
    """Sends one message of PostgreSQL's protocol, and returns the last value of the answer."""
    database.write(kind + struct.pack("!I", len(body) + 4) + body)
    database.flush()
    value = None
    while True:
        kind, size = struct.unpack("!cI", database.read(5))
        body = database.read(size - 4)
        assert kind != b"E", body
        if kind == b"D":
            value = body[6:]
        if kind == b"Z":
            return value


ask(b"", b"\0\3\0\0user\0postgres\0\0")
ask(b"Q", b"create table if not exists orders (n int)\0")
server = socket.create_server(("", 8000))
while True:
    with server.accept()[0] as client:
        client.recv(4096)
        count = ask(b"Q", b"insert into orders values (1); select count(*) from orders\0")
        with open(b"/receipts/" + count, "wb") as receipt:
            receipt.write(b"receipt " + count)
        print("order", count.decode())
        client.sendall(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(count), count))
