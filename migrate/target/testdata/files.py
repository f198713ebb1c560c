"""Changes open files and their names before the freeze, and checks that each descriptor keeps its file."""
import fcntl
import os
import sys
import time
from typing import Any

os.chdir(sys.argv[1])


def await_step(name: str) -> None:
    while not os.path.exists(name):
        time.sleep(0.005)


def create(name: str) -> int:
    os.makedirs(os.path.dirname(name) or ".", exist_ok=True)
    with open(name, "w") as out:
        out.write(name + " has this content")
    return os.open(name, os.O_RDWR)


def describe(fd: int) -> list[Any]:
    return [os.readlink(f"/proc/self/fd/{fd}"), os.fstat(fd).st_ino, os.pread(fd, 100, 0), os.lseek(fd, 0, os.SEEK_CUR), fcntl.fcntl(fd, fcntl.F_GETFL)]


names = "same", "seeks", "appends", "rotated", "left", "right", "old/inside", "current/inside", "reopened", "split", "joined"
files = {name: create(name) for name in names}
files["split twin"] = os.dup(files["split"])
files["joined twin"] = os.open("joined", os.O_RDWR)
print("start done")

await_step("change")
os.lseek(files["seeks"], 5, os.SEEK_SET)
fcntl.fcntl(files["appends"], fcntl.F_SETFL, os.O_APPEND)
os.rename("rotated", "rotated.1")
os.close(create("rotated"))
for old, new in ("left", "spare"), ("right", "left"), ("spare", "right"), ("old", "new"), ("current", "v1"):
    os.rename(old, new)
os.symlink("v1", "current")
os.close(create("old/inside"))
os.unlink("reopened")
os.dup2(create("reopened"), files["reopened"])
os.dup2(os.open("split", os.O_RDWR), files["split twin"])
os.dup2(files["joined"], files["joined twin"])
before = {name: describe(fd) for name, fd in files.items()}
print("change done")

await_step("check")
for name, fd in files.items():
    assert describe(fd) == before[name], (name, describe(fd), before[name])
for name, twin_offset in ("split", 0), ("joined", 3):
    os.lseek(files[name], 3, os.SEEK_SET)
    assert os.lseek(files[name + " twin"], 0, os.SEEK_CUR) == twin_offset, name
print("check done")
