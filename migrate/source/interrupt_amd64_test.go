package source

import "testing"

// blockedCalls starts threads in socket calls with timeouts, which the kernel
// ends with EINTR after a mere stop. On exit it checks that they still wait.
const blockedCalls = `
import threading, time
hour = struct.pack("ll", 3600, 0)
server, first, second = (socket.socket(socket.AF_UNIX) for _ in range(3))
server.bind(""); server.listen(0); first.connect(server.getsockname())
second.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, hour)
first.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, hour)
name, byte = b"\1\0" + server.getsockname(), ctypes.c_char()
calls = [(42, second.fileno(), name, len(name)), # connect
    (327, first.fileno(), struct.pack("PN", ctypes.addressof(byte), 1), 1, ctypes.c_long(-1), None, None)] # preadv2
threads = [threading.Thread(target=libc.syscall, args=call) for call in calls]
def await_blocked(): # raises an exception if a thread has ended
    for thread, call in zip(threads, calls):
        while not open(f"/proc/self/task/{thread.native_id}/syscall").read().startswith(f"{call[0]} "):
            time.sleep(0.001)
for thread in threads:
    thread.daemon = True; thread.start()
await_blocked()
`

func TestInspectionRestartsSocketCalls(t *testing.T) {
	holder := startHolder(t, blockedCalls+atEnd("await_blocked()"), nil)
	if _, err := newHost(t).Inspect(t.Context(), inspection(holder.Process.Pid)); err != nil {
		t.Fatal(err)
	}
	checkUnharmed(t, holder)
}
