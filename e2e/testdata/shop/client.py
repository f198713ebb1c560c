"""client.py ADDRESS STOP places orders over one connection until the file STOP exists, and checks every answer."""

import http.client
import itertools
import os
import sys
import time

server = http.client.HTTPConnection(sys.argv[1], 8080, timeout=60)
server.connect()
server.auto_open = False


def get(path):
    server.request("GET", path)
    return server.getresponse().read().decode()


print("ready", flush=True)
for n in itertools.count(int(get("/order")) + 1):
    answers = get("/order"), get(f"/receipts/{n}"), get(f"/receipts/{n // 2}")
    assert answers == (str(n), f"receipt {n}", f"receipt {n // 2}"), (n, answers)
    print(n, flush=True)
    if os.path.exists(sys.argv[2]):
        break
    time.sleep(0.01)
print("done")
