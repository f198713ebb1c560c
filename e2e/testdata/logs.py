"""A host's log with another service beside it, or a program that talks to them.

Usage: logs.py serve ROOT FILE   writes who has said what, by which socket, to the file
       logs.py talk ROOT         says where it is to the log at each SIGUSR1, and prints what it hears of the service
"""
import os, signal, socket, struct, sys, threading

root = sys.argv[2]
paths = {"journal": root + "/run/systemd/journal/stdout", "syslog": root + "/dev/log", "service": root + "/service"}
sockets = {name: socket.socket(socket.AF_UNIX) for name in paths}

def hear(name, conn):
    pid, uid, _ = struct.unpack("iii", conn.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    if name == "service":
        conn.send(b"hello")
    for line in conn.makefile():
        with open("%s-%s" % (sys.argv[3], name), "a") as f:
            f.write("%d %d %s" % (pid, uid, line))

def serve(name):
    while True:
        threading.Thread(target=hear, args=(name, sockets[name].accept()[0])).start()

if sys.argv[1] == "serve":
    os.umask(0)
    for name, path in paths.items():
        os.makedirs(os.path.dirname(path), exist_ok=True)
        sockets[name].bind(path), sockets[name].listen()
        threading.Thread(target=serve, args=(name,)).start()
    print("ready logs", flush=True)
else:
    os.setuid(4711)
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
    for name, path in paths.items():
        sockets[name].connect(path)
    sockets["journal"].shutdown(socket.SHUT_RD)
    sockets["service"].recv(1, socket.MSG_PEEK)
    print("ready talk", flush=True)
    while signal.sigwait({signal.SIGUSR1}):
        try:
            for name in "journal", "syslog":
                sockets[name].send(b"on %s\n" % socket.gethostname().encode())
            print("heard", sockets["service"].recv(9), sockets["service"].recv(9), flush=True)
        except OSError as e:
            print(e.strerror, flush=True)
