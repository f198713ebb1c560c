// Write leases. The hosts of a lab share a kernel, so a lease returns only when the source's copy has exited.
#include "kind.h"

static void write_lease(int flags, int signal) {
	store("f", "content"), block(signal ?: SIGIO);
	for (int fd = MUST(open("f", flags));; fcntl(fd, F_SETLEASE, F_UNLCK)) {
		MUST(fcntl(fd, F_SETSIG, signal)), MUST(fcntl(fd, F_SETLEASE, F_WRLCK));
		moved();
		while (fcntl(fd, F_GETLEASE) != F_WRLCK)
			usleep(1000);
		sigset_t pending;
		sigpending(&pending), SAME(sigismember(&pending, signal ?: SIGIO), false);
		FAILS(open("f", O_RDONLY | O_NONBLOCK), EAGAIN);
		siginfo_t info = next(signal ?: SIGIO);
		if (signal)
			SAME(info.si_fd, fd);
	}
}

KIND(write_lease, "a write lease") { write_lease(O_RDWR, 0); }
KIND(write_lease_signal, "a write lease of a reader, whose signal names the descriptor") { write_lease(O_RDONLY, SIGRTMIN); }
