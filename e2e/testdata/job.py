"""Sits at a shell in a terminal, starts a job there, and goes on working with both while the job moves.

Usage: job.py ASK typist
"""
import os, pty, select, sys

sys.dont_write_bytecode = True

from kinds import run

# Doubles the numbers that are typed, in a child. Ctrl-C ends that, and so the job.
JOB = """sh -c 'trap : INT; while read n; do echo "twice $((2 * n))"; done | cat; exit 7' %s"""


def typist():
    shell, terminal = pty.fork()
    if shell == 0:
        os.execvp("bash", ["bash", "--norc", "--noediting", "+o", "history", "-i"])

    def say(typed, answer):
        os.write(terminal, typed.encode())
        seen = b""
        while answer.encode() not in seen:
            assert select.select([terminal], [], [], 30)[0], f"no {answer!r} after {typed!r}, but {seen!r}"
            seen += os.read(terminal, 1000)

    middle = os.path.dirname(sys.argv[1]) + "/middle"
    say("PS1='status $? '\n", "status 0")
    say(JOB % middle + "\n1\n", "twice 2")
    yield
    for n in range(2):
        say("%d\n" % (21 + n), "twice %d" % (42 + 2 * n))
        yield
    say("\x03", "status 7")
    say("sh -c 'echo $((3 + 4))th; until [ -e go ]; do sleep 0.05; done; read line; echo \"got $line\"; cat; exit 8' %s &\n" % middle, "7th")
    yield
    for n in range(20):  # nothing of this is for the job
        say("echo $((%d + 1000))\n" % n, str(n + 1000))
    open("go", "w").close()
    say("fg\nthis\n", "got this")
    say("\x04", "status 8")
    yield


run(globals())
