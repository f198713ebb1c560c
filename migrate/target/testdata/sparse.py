"""Stores into the holes of sparse shared memory before the freeze, and checks all of it afterwards."""
import mmap
import os
import sys
import time

os.chdir(sys.argv[1])
MIB, SIZE, OFFSET = 1 << 20, 48 << 20, 5 << 20


def await_step(name):
    while not os.path.exists(name):
        time.sleep(0.005)


fd = os.memfd_create("sparse")
os.ftruncate(fd, OFFSET + SIZE)
memories = [mmap.mmap(-1, SIZE), mmap.mmap(fd, SIZE, offset=OFFSET)]
early = [0, 16 * MIB, 32 * MIB]
# At the edges of holes, inside one, in a page that was sent, and in more places than the source looks for.
late = [4096, 16 * MIB - 1, 9 * MIB, 16 * MIB + 1, SIZE - 1] + [18 * MIB + n * 8192 for n in range(100)] + [30 * MIB]
for memory in memories:
    for at in early:
        memory[at] = 1
print("start done", flush=True)

await_step("change")
for memory in memories:
    for at in late:
        memory[at] = 1
print("change done", flush=True)

await_step("check")
for memory in memories:
    lost = [at for at in early + late if memory[at] != 1]
    assert not lost, lost
    assert memory[:].count(0) == SIZE - len(early + late)
print("check done", flush=True)
