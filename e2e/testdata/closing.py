"""Closes descriptors without taking them out of their epoll set, as nginx does, as fast as it can.

It says "stale" when one is reported all the same, as it is while somebody else has its file open.
"""
import collections, select, socket

watch = select.epoll()
sockets = collections.deque()
print("ready", flush=True)
while True:
    sockets.append(socket.socket())
    watch.register(sockets[-1], select.EPOLLOUT)
    if len(sockets) > 20:
        with sockets.popleft() as oldest:
            closed = oldest.fileno()
        if any(fd == closed for fd, _ in watch.poll(0)):
            print("stale", flush=True)
