"""Threads change their settings before the freeze, and compare them afterwards. argv[2] names the change."""
import ctypes
import errno
import mmap
import os
import queue
import re
import signal
import struct
import sys
import threading
import time
from typing import Any, Callable

libc = ctypes.CDLL(None, use_errno=True)
Action = Callable[[], Any]


def call(number: int, *args: Any) -> int:
    """A raw system call, which changes only the calling thread."""
    result = libc.syscall(number, *(ctypes.c_long(a) if isinstance(a, int) else a for a in args))
    assert result >= 0, (number, os.strerror(ctypes.get_errno()))
    return int(result)


def await_step(name: str) -> None:
    while not os.path.exists(os.path.join(sys.argv[1], name)):
        time.sleep(0.005)


def output(size: int, fill: Callable[[Any], Any]) -> bytes:
    buffer = ctypes.create_string_buffer(size)
    fill(buffer)
    return buffer.raw


def describe() -> list[Any]:
    with open("/proc/thread-self/status") as status:
        fields = re.findall(r"(?m)^(?:Name|[UG]id|Groups|SigPnd|SigBlk|Cap...|NoNewPrivs|Seccomp\w*|Cpus_allowed):.*", status.read())
    stack = struct.unpack("Qi4xQ", output(24, lambda b: call(131, 0, b)))
    robust = output(8, lambda b: call(274, 0, b, ctypes.create_string_buffer(8)))
    clear_tid = output(8, lambda b: call(157, 40, b))
    assert libc.sched_getcpu() in os.sched_getaffinity(0)  # read from the rseq area
    return [fields, stack, robust, clear_tid, call(135, 0xFFFFFFFF), os.nice(0), call(157, 30), threading.get_native_id()]


class Worker(threading.Thread):
    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.actions: queue.Queue[Action] = queue.Queue()
        self.results: queue.Queue[Any] = queue.Queue()
        self.start()
        self.do(lambda: call(157, 15, b"worker"))

    def run(self) -> None:
        while (action := self.actions.get()) is not sys.exit:
            self.results.put(action())

    def do(self, action: Action) -> Any:
        self.actions.put(action)
        return self.results.get()


stack, robust_head, tid_word = (ctypes.create_string_buffer(size) for size in (1 << 16, 24, 8))
allow_all = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0x7FFF0000))


def install_filter(flags: int) -> None:
    call(157, 38, 1, 0, 0, 0)
    call(317, 1, flags, struct.pack("HP", 1, ctypes.addressof(allow_all)))


def pend() -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
    signal.pthread_kill(threading.get_ident(), signal.SIGUSR2)


CHANGES: list[Action] = [
    lambda: None,
    lambda: call(157, 15, b"renamed"),
    lambda: call(131, struct.pack("Pi4xQ", ctypes.addressof(stack), 0, len(stack)), 0),
    lambda: call(273, robust_head, 24),
    lambda: call(218, tid_word),
    lambda: call(135, 0x40000),
    lambda: os.nice(3),
    lambda: call(157, 29, 12345),
    lambda: os.sched_setaffinity(0, [max(os.sched_getaffinity(0))]),
    lambda: signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1]),
    lambda: call(157, 38, 1, 0, 0, 0),
    lambda: call(157, 24, 21),
    lambda: call(119, 7, 8, 9),
    pend,
]
workers = [Worker() for _ in range(len(CHANGES) + 1)]
if sys.argv[2] == "mutex":  # a robust one, in a file that both hosts see
    with open(os.path.join(sys.argv[1], "mutex"), "w+b") as file:
        file.truncate(mmap.PAGESIZE)
        mutex = ctypes.byref(ctypes.c_char.from_buffer(mmap.mmap(file.fileno(), 0)))
    attributes = ctypes.create_string_buffer(8)
    assert libc.pthread_mutexattr_setpshared(attributes, 1) == libc.pthread_mutexattr_setrobust(attributes, 1) == 0
    assert libc.pthread_mutex_init(mutex, attributes) == workers[0].do(lambda: libc.pthread_mutex_lock(mutex)) == 0
print("start done")

await_step("change")
if sys.argv[2] == "each":
    for worker, change in zip(workers, CHANGES):
        worker.do(change)
    workers[-1].actions.put(sys.exit)
    workers.pop().join()
    workers.append(Worker())
elif sys.argv[2] == "credentials":
    os.setgroups([5, 6])
    os.setresgid(7, 7, 7)
elif sys.argv[2] == "seccomp":
    install_filter(1)
    workers[0].do(lambda: install_filter(0))
before = [describe()] + [worker.do(describe) for worker in workers]
print("change done")

await_step("check")
for was, now in zip(before, [describe()] + [worker.do(describe) for worker in workers]):
    assert was == now, (was, now)
if sys.argv[2] == "mutex":
    assert libc.pthread_mutex_trylock(mutex) == errno.EBUSY, "the mutex was released"
    assert workers[0].do(lambda: libc.pthread_mutex_unlock(mutex)) == 0
print("check done")
