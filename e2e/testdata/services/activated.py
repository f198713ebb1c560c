"""A socket-activated service with a watchdog and stored descriptors.

It answers on each socket with its PID and with the values of its two stored memory files.
It keeps one of them open, and counts its answers there.
"""

import os
import select
import socket


def notify(message: str, *fds: int) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.connect(os.environ["NOTIFY_SOCKET"])
        socket.send_fds(sock, [message.encode()], fds)


def stored(name: str, content: bytes) -> int:
    if name in passed:
        return passed[name]
    fd = os.memfd_create(name)
    os.write(fd, content)
    notify(f"FDSTORE=1\nFDNAME={name}", fd)
    return fd


def answer() -> bytes:
    count = int(os.pread(counter, 20, 0)) + 1
    os.pwrite(counter, b"%d" % count, 0)
    return b"%d %s %d\n" % (os.getpid(), token, count)


names = os.environ["LISTEN_FDNAMES"].split(":")
passed = {name: 3 + i for i, name in enumerate(names)}
sockets = [socket.socket(fileno=3 + i) for i, name in enumerate(names) if name.endswith(".socket")]
counter = stored("counter", b"0")
closed = stored("closed", b"%d" % os.getpid())
token = os.pread(closed, 20, 0)
os.close(closed)
notify("READY=1\nSTATUS=serving")
while True:
    notify("WATCHDOG=1")
    for sock in select.select(sockets, [], [], 0.2)[0]:
        if sock.type == socket.SOCK_DGRAM:
            sock.sendto(answer(), sock.recvfrom(100)[1])
        else:
            with sock.accept()[0] as connection:
                connection.sendall(answer())
