"""Answers HTTP requests with its name, on all addresses of its host.

Usage: backend.py PORT NAME
"""
import socket, sys

server = socket.create_server(("", int(sys.argv[1])))
print("ready backend", flush=True)
while True:
    connection, _ = server.accept()
    with connection, connection.makefile("rb") as request:
        while request.readline().strip():
            pass
        connection.sendall(b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(sys.argv[2]), sys.argv[2].encode()))
