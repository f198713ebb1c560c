"""Echoes bytes on TCP connections, and never speaks first.

mirror.py listen PORT
mirror.py connect LOCAL_ADDRESS REMOTE_ADDRESS PORT COUNT
"""
import selectors
import socket
import sys

ready = selectors.DefaultSelector()
listener = None
if sys.argv[1] == "listen":
    listener = socket.create_server(("", int(sys.argv[2])), family=socket.AF_INET6, dualstack_ipv6=True)
    ready.register(listener, selectors.EVENT_READ)
else:
    local, remote, port, count = sys.argv[2:]
    for _ in range(int(count)):
        ready.register(socket.create_connection((remote, int(port)), source_address=(local, 0)), selectors.EVENT_READ)
print("ready", flush=True)
while True:
    for key, _ in ready.select():
        conn = key.fileobj
        if conn is listener:
            ready.register(listener.accept()[0], selectors.EVENT_READ)
            continue
        try:
            if data := conn.recv(1 << 16):
                conn.sendall(data)
                continue
        except OSError as error:
            print(type(error).__name__, flush=True)
        ready.unregister(conn)
        conn.close()
