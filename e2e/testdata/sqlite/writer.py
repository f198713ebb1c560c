"""Like writer.c, with two processes. Usage: writer.py MODE"""

import os
import sqlite3
import sys
import time
from contextlib import closing
from itertools import count


def connect() -> sqlite3.Connection:
    return sqlite3.connect("db", timeout=600, isolation_level=None)


with closing(connect()) as first:
    first.executescript(f"pragma journal_mode={sys.argv[1]}; create table t(writer)")
name = [os.fork()]
lasting = connect()
for n in count(1):
    with closing(connect()) as brief:
        (lasting if n % 2 else brief).execute("insert into t values(?)", name)
        [(rows,)] = brief.execute("select count(*) from t where writer=?", name)
        assert rows == n, f"{n} commits, but {rows} rows"
    with open("commits", "a") as commits:
        commits.write("\n")
    time.sleep(0.005)
