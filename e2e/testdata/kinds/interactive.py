"""Plays a user who starts an interactive program at a shell and keeps using it while it migrates.

Usage: interactive.py ASK keys|python|vim|ffmpeg|suspended|nested|detached|peer|idle

The program has DIRECTORY/middle among its arguments. Each question advances the session by one step:
two steps after migrations, and then the program's end.
"""
import fcntl, os, pty, struct, subprocess, sys, termios, threading

sys.dont_write_bytecode = True
sys.path.insert(0, os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

from kinds import run

middle = os.path.dirname(sys.argv[1]) + "/middle"


class Session:
    def __init__(self):
        shell, self.terminal = pty.fork()
        if shell == 0:  # unlike bash, dash does not repair the terminal's modes
            os.execvpe("dash", ["dash", "-i"], dict(os.environ, PS1="status $? ", TERM="xterm", HOME=os.getcwd()))
        self.seen, self.changed = b"", threading.Condition()
        threading.Thread(target=self.listen, daemon=True).start()
        self.resize(24, 80)
        self.say("", "status 0")
        self.modes = termios.tcgetattr(self.terminal)

    def listen(self):
        while text := os.read(self.terminal, 4096):
            with self.changed:
                self.seen += text
                self.changed.notify_all()

    def say(self, typed, answer):
        """Types, and returns what was shown before the answer."""
        os.write(self.terminal, typed.encode())
        with self.changed:
            assert self.changed.wait_for(lambda: answer.encode() in self.seen, 90), f"no {answer!r} after {typed!r}, but {self.seen[-500:]!r}"
            before, _, self.seen = self.seen.partition(answer.encode())
        return before.decode(errors="replace")

    def resize(self, rows, columns):
        fcntl.ioctl(self.terminal, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def ended(self, typed, status):
        self.say(typed, f"status {status}")
        now = termios.tcgetattr(self.terminal)
        assert now == self.modes, f"the terminal's modes are {now} instead of {self.modes}"
        self.say("echo $((6 * 7))\n", "42")

    def meanwhile(self, step):
        """Repeats step(n) until the next question."""
        stop, failed = threading.Event(), []

        def repeat():
            try:
                n = 0
                while not stop.wait(0.002):
                    step(n := n + 1)
            except Exception as e:
                failed.append(e)

        thread = threading.Thread(target=repeat, daemon=True)
        thread.start()
        yield
        stop.set()
        thread.join()
        if failed:
            raise failed[0]


KEYS = r'''
import getpass, os, signal, sys, termios, tty
own = os.open("/dev/tty", os.O_RDWR)
cooked = termios.tcgetattr(0)
signal.signal(signal.SIGWINCH, lambda *_: os.write(1, b"size %dx%d;" % os.get_terminal_size(own)))
tty.setcbreak(0)
os.write(own, b"listening;")
while True:
    try:
        key = os.read(0, 1)
        if key == b"q":
            break
        if key == b"l":
            termios.tcsetattr(0, termios.TCSANOW, cooked)
            line = input("line? ")
            secret = getpass.getpass("secret? ")
            tty.setcbreak(0)
            os.write(1, f"got {line} {len(secret)};".encode())
        else:
            os.write(1, b"<%s>" % key)
    except KeyboardInterrupt:
        os.write(1, b"interrupted;")
termios.tcsetattr(0, termios.TCSANOW, cooked)
sys.exit(5)
'''


def start_keys(s):
    with open("keys.py", "w") as f:
        f.write(KEYS)
    s.say(f"{sys.executable} keys.py {middle}\n", "listening;")
    return s


def keys():
    s = start_keys(Session())

    def digit(n):
        extra = s.say(str(n % 10), f"<{n % 10}>")
        assert extra == "", f"key {n} was echoed, lost or repeated: {extra!r}"

    for hop in (1, 2):
        yield from s.meanwhile(digit)
        s.resize(30 + hop, 100)
        s.say("", f"size 100x{30 + hop};")
        s.say("\x03", "interrupted;")
        s.say("l", "line? ")
        echo = s.say("abx\x7fc\r", "secret? ")
        assert echo == "abx\b \bc\r\n", echo
        echo = s.say("hidden\r", "got abc 6;")
        assert "hidden" not in echo, echo
    yield
    s.ended("q", 5)
    yield


def suspended():
    s = start_keys(Session())
    s.say("\x1a", "status 148")
    yield
    s.say("fg\n", "keys.py")
    s.say("1", "<1>")
    s.resize(31, 100)
    s.say("", "size 100x31;")
    s.ended("q", 5)
    yield


READER = """
import os, threading, time, tty
def announce():
    while not open(f"/proc/{os.getpid()}/syscall").read().startswith("0 0x0 "):
        time.sleep(0.01)
    os.write(1, b"listening;")
    threading.Event().wait()
tty.setcbreak(0)
threading.Thread(target=announce, daemon=True).start()
os.write(1, b"<%s>" % os.read(0, 1))
"""


def read_key(command):
    s = Session()
    with open("reader.py", "w") as f:
        f.write(READER)
    s.say(f"export READER='{sys.executable} reader.py {middle}'; {command}\n", "listening;")
    yield
    s.say("1", "<1>")
    yield


def nested():
    return read_key('bash --norc -ic "$READER; :"')


def detached():
    return read_key("dash -c 'setsid $READER; :'")


def peer():
    return read_key("$READER")


def idle():
    yield


def python():
    s = Session()
    s.say(f"{sys.executable} -qi -X {middle}\n", ">>> ")
    s.say("total = 0\r", ">>> ")
    total = 0

    def add(n):
        nonlocal total
        total += n
        s.say(f"total += {n}; print(f'sum {{total}};')\r", f"sum {total};")
        s.say("", ">>> ")

    for _ in range(2):
        yield from s.meanwhile(add)
        s.say("11 * 111\x01" "1\r", "12321")  # Ctrl-A moves to the start of the line
        s.say("import time; print('a' + 'sleep'); time.sleep(1000)\r", "asleep")
        s.say("\x03", "KeyboardInterrupt")
        s.say("", ">>> ")
        add(1)  # or Python would exit with the signal
    yield
    s.ended("\x04", 0)
    yield


def vim():
    s = Session()
    s.say(f"vim.tiny -u NONE -N {middle}\n", "middle")
    lines = []

    def append(_):
        lines.append(f"line{len(lines)}")
        s.say(f"o{lines[-1]}\x1b:set undolevels={1000 + len(lines)} undolevels?\r", f"  undolevels={1000 + len(lines)}")

    append(0)
    for hop in (1, 2):
        yield from s.meanwhile(append)
        s.resize(30 + hop, 100 + hop)
        s.say("", "\x1b[2J")  # it redraws
        s.say(":set columns?\r", f"columns={100 + hop}")
    yield
    s.ended(":wq\r", 0)
    with open(middle) as f:
        assert f.read().split() == lines
    yield


def ffmpeg():
    s = Session()
    encode = "ffmpeg -hide_banner {} -f lavfi -i testsrc=size=160x120:rate=25 -c:v ffv1 -threads 2 -slices 4 -f framemd5"
    s.say(f"{encode.format('-re')} {middle}\n", "frame=")
    for _ in range(2):
        yield
        s.say("?", "show this help")
        s.say("", "frame=")
    yield
    s.ended("q", 0)
    with open(middle) as f:
        frames = [line for line in f if not line.startswith("#")]
    again = subprocess.check_output(f"{encode.format('-nostdin -v error')} -frames {len(frames)} -", shell=True, text=True)
    assert frames and frames == [line for line in again.splitlines(True) if not line.startswith("#")], "the frames differ from an undisturbed run"
    yield


run(globals())
