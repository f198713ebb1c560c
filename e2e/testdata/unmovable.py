"""Has everything that cannot move, as far as this kernel can make it, and prints what each is to be called.

Usage: unmovable.py ASK
"""
import ctypes, fcntl, os, signal, socket, struct, time

libc = ctypes.CDLL(None, use_errno=True)
kept = []


def must(result):
    if result == -1:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def call(*args):
    return must(libc.syscall(*args))


def option(s, *args):
    s.setsockopt(*args)
    return s


def program():
    """Of eBPF: r0 = -1; exit."""
    code, licence = ctypes.create_string_buffer(struct.pack("BBhi" * 2, 0xB7, 0, 0, -1, 0x95, 0, 0, 0)), ctypes.create_string_buffer(b"GPL")
    return call(321, 5, struct.pack("IIQQ", 1, 2, ctypes.addressof(code), ctypes.addressof(licence)).ljust(48, b"\0"), 48)


def lease():
    fcntl.fcntl(f := os.open("leased", os.O_RDWR | os.O_CREAT), fcntl.F_SETLEASE, fcntl.F_WRLCK)
    libc.mmap(None, 4096, 1, 2, f, None)  # a lease alone migrates
    return f


def filtered_tap():
    fcntl.ioctl(f := os.open("/dev/net/tun", os.O_RDWR), 0x400454CA, struct.pack("16sH22x", b"", 2))  # TUNSETIFF, IFF_TAP
    code = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))
    fcntl.ioctl(f, 0x401054D5, struct.pack("H6xQ", 1, ctypes.addressof(code)))
    return f


def mounted(kind, name, first):
    os.mkdir(kind)
    mount = lambda: must(libc.mount(b"none", kind.encode(), kind.encode(), 0, None))
    first and mount()
    f = os.open(f"{kind}/{name}", os.O_RDWR | os.O_CREAT)
    first or mount()
    return f


def several_paths():
    s, c = (socket.socket(proto=262) for _ in "sc")
    s.bind(("127.0.0.1", 0)), s.listen(), c.connect(s.getsockname())
    return c, s.accept()


def child(do):
    r, w = os.pipe()
    if os.fork() == 0:
        os.closerange(3, w), do(), os.close(w), time.sleep(1000)
    os.close(w), os.read(r, 1), os.close(r)


def landlock():
    must(libc.prctl(38, 1, 0, 0, 0)), call(446, rules := call(444, struct.pack("Q", 1), 8, 0), 0), os.close(rules)


def supervised():
    f = ctypes.create_string_buffer(struct.pack("HBBI" * 4, 0x20, 0, 0, 0, 0x15, 0, 1, 139, 6, 0, 0, 0x7FC00000, 6, 0, 0, 0x7FFF0000))
    call(317, 1, 8, struct.pack("H6xQ", 4, ctypes.addressof(f)))


def device(path):
    return lambda: os.open(path, os.O_RDONLY)


for name, make in {
    "net namespace": lambda: child(lambda: (must(libc.unshare(0x40000000)), os.system("ip link set lo up"))),
    "uts namespace": lambda: child(lambda: must(libc.unshare(0x04000000))),
    "SECCOMP_RET_USER_NOTIF": lambda: child(supervised),
    "Landlock domain": lambda: (os.close(call(444, struct.pack("Q", 1), 8, 0)), child(landlock)),
    "Landlock ruleset": lambda: call(444, struct.pack("Q", 1), 8, 0),
    "user hello": lambda: (call(250, 1, None), call(248, b"user", b"hello", b"payload", 7, -3)),
    "I/O ports": lambda: must(libc.ioperm(0x80, 1, 1)),
    "io_uring": lambda: call(427, call(425, 4, ctypes.create_string_buffer(120)), 9, None, 0),  # with a personality
    "userfaultfd": lambda: call(323, 1),
    "a performance counter": lambda: call(298, struct.pack("IIQ", 1, 128, 0).ljust(128, b"\0"), 0, -1, -1, 0),
    "an eBPF program": program,
    "SO_ATTACH_BPF": lambda: option(socket.socket(type=socket.SOCK_DGRAM), socket.SOL_SOCKET, 50, program()),
    "memfd_secret": lambda: call(447, 0),
    "a hugetlbfs file": lambda: mounted("hugetlbfs", "file", True),
    "hidden by a mount": lambda: mounted("tmpfs", "file", False),
    "a detached mount": lambda: call(428, -100, b"/", 1),
    "a file system that is being mounted": lambda: call(430, b"tmpfs", 0),
    "(fanotify) makes file access decisions": lambda: must(libc.fanotify_init(4, 0)),
    "F_NOTIFY": lambda: (os.mkdir("watched"), fcntl.fcntl(os.open("watched", os.O_RDONLY), fcntl.F_NOTIFY, fcntl.DN_CREATE)),
    "write lease": lease,
    "pidfd of process 1": lambda: os.pidfd_open(1),
    "/proc/1/stat": device("/proc/1/stat"),
    "(KVM)": device("/dev/kvm"),
    "(FUSE)": device("/dev/fuse"),
    "TUNATTACHFILTER": filtered_tap,
    "the kernel log": device("/dev/kmsg"),
    "a block device": device("/dev/loop0"),
    "a vsock socket": lambda: socket.socket(40),
    "an XDP socket": lambda: socket.socket(44, socket.SOCK_RAW),
    "a crypto API socket": lambda: socket.socket(38, socket.SOCK_SEQPACKET),
    "SCTP": lambda: socket.socket(proto=132),
    "a UDP-Lite socket": lambda: socket.socket(type=socket.SOCK_DGRAM, proto=136),
    "MPTCP": several_paths,
    "UDP_ENCAP": lambda: option(socket.socket(type=socket.SOCK_DGRAM), 17, 100, 2),
    "PACKET_FANOUT_DATA": lambda: option(socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0xB588), 263, 18, 6 << 16 | 77),
    "a netlink socket of protocol 16": lambda: socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 16),
}.items():
    try:
        kept.append(make())
        print("has", name)
    except OSError as e:
        print("lacks", name, e)
print("ready", flush=True)
signal.pause()
