"""Like ../counter, with a thread for each connection. Usage: counter.py IP PORT"""

import collections
import socketserver
import sys

counts: collections.Counter[bytes] = collections.Counter()


class Handler(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        for line in self.rfile:
            command, word = line.split()
            if command == b"INCR":
                counts[word] += 1
                self.wfile.write(b":%d\r\n" % counts[word])
            else:
                self.wfile.write(b"$%d\r\n%s\r\n" % (len(word), word))


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    request_queue_size = 512


Server((sys.argv[1], int(sys.argv[2])), Handler).serve_forever()
