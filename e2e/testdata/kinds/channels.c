// Pipes, terminals, pairs of sockets, and descriptors that tell of events.
#include "kind.h"
#include <pty.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/socket.h>

static int ends[2];

static int asked(int fd, long request) {
	int value;
	MUST(ioctl(fd, request, &value));
	return value;
}

// carries has two writes to one end wait, which the other one reads so.
static void carries(const char *first, const char *second) {
	for (;;) {
		put(ends[1], "one"), put(ends[1], "two");
		moved();
		TEXT(take(ends[0]), first);
		if (second)
			TEXT(take(ends[0]), second);
		SAME(ready(ends[0]) & POLLIN, 0);
	}
}

KIND(pipe, "a pipe with content") { MUST(pipe(ends)), carries("onetwo", NULL); }
KIND(removed_fifo, "a named pipe that was removed") {
	MUST(mkfifo("p", 0600));
	ends[0] = ends[1] = MUST(open("p", O_RDWR)), unlink("p"), carries("onetwo", NULL);
}

KIND(packet_pipe, "a pipe of packets") { MUST(pipe2(ends, O_DIRECT)), carries("one", "two"); }
KIND(stream_pair, "a pair of stream sockets") { socketpair(AF_UNIX, SOCK_STREAM, 0, ends), carries("onetwo", NULL); }
KIND(datagram_pair, "a pair of datagram sockets") { socketpair(AF_UNIX, SOCK_DGRAM, 0, ends), carries("one", "two"); }
KIND(packet_pair, "a pair of SOCK_SEQPACKET") { socketpair(AF_UNIX, SOCK_SEQPACKET, 0, ends), carries("one", "two"); }

KIND(full_pipe, "a large pipe that is full") {
	static char all[1 << 18];
	for (MUST(pipe(ends)), MUST(fcntl(ends[0], F_SETPIPE_SZ, sizeof all));;) {
		SAME(write(ends[1], all, sizeof all), sizeof all);
		moved();
		SAME(ready(ends[1]), 0), SAME(fcntl(ends[0], F_GETPIPE_SZ), sizeof all), SAME(read(ends[0], all, sizeof all), sizeof all);
	}
}

KIND(no_writer, "a pipe whose writer is gone") {
	MUST(pipe(ends)), put(ends[1], "last"), close(ends[1]);
	while (moved())
		SAME(ready(ends[0]), POLLIN | POLLHUP), SAME(asked(ends[0], FIONREAD), 4);
}

KIND(no_reader, "a pipe whose reader is gone") {
	MUST(pipe(ends)), close(ends[0]), signal(SIGPIPE, SIG_IGN);
	while (moved())
		FAILS(write(ends[1], "x", 1), EPIPE);
}

KIND(shut_pair, "a pair of sockets that is shut one way") {
	socketpair(AF_UNIX, SOCK_STREAM, 0, ends), shutdown(ends[0], SHUT_WR);
	while (moved())
		TEXT(take(ends[1]), ""), put(ends[1], "back"), TEXT(take(ends[0]), "back");
}

KIND(peer, "who is at the other end of a socket") {
	MUST(seteuid(7)), socketpair(AF_UNIX, SOCK_STREAM, 0, ends), MUST(seteuid(0));
	for (struct ucred who; moved();)
		getsockopt(ends[0], SOL_SOCKET, SO_PEERCRED, &who, &(socklen_t){sizeof who}), SAME(who.pid, getpid()), SAME(who.uid, 7);
}

KIND(in_flight, "a descriptor on its way") {
	struct { struct cmsghdr header; int fd; } rights = {{CMSG_LEN(sizeof(int)), SOL_SOCKET, SCM_RIGHTS}, eventfd(7, 0)};
	struct msghdr m = {.msg_iov = &(struct iovec){&(char){0}, 1}, .msg_iovlen = 1, .msg_control = &rights, .msg_controllen = sizeof rights};
	for (socketpair(AF_UNIX, SOCK_DGRAM, 0, ends);;) {
		MUST(sendmsg(ends[1], &m, 0)), close(rights.fd);
		moved();
		MUST(recvmsg(ends[0], &m, MSG_DONTWAIT)), SAME(told(rights.fd, "eventfd-count"), 7);
	}
}

static int master, slave;
static struct termios modes;

static void open_terminal(void) {
	MUST(openpty(&master, &slave, NULL, NULL, &(struct winsize){31, 97, 0, 0}));
	tcgetattr(slave, &modes), modes.c_lflag &= ~ECHO, modes.c_cc[VERASE] = '#', cfsetspeed(&modes, B1200), tcsetattr(slave, TCSANOW, &modes);
}

KIND(modes, "the settings of a terminal") {
	open_terminal();
	for (struct termios got; moved();)
		tcgetattr(slave, &got), SAME(got.c_lflag, modes.c_lflag), SAME(got.c_cc[VERASE], '#'), SAME(cfgetospeed(&got), B1200);
}

KIND(window, "the size of a terminal") {
	for (open_terminal(); moved();) {
		struct winsize size;
		ioctl(slave, TIOCGWINSZ, &size), SAME(size.ws_row, 31), SAME(size.ws_col, 97);
	}
}

KIND(typed, "input of a terminal, whose last line can still be edited") {
	for (open_terminal();;) {
		put(master, "one\ntwx");
		moved();
		put(master, "#o\n"), TEXT(take(slave), "one\n"), TEXT(take(slave), "two\n");
	}
}

KIND(printed, "output of a terminal") {
	for (open_terminal();;) {
		put(slave, "one\n");
		moved();
		TEXT(take(master), "one\r\n");
	}
}

KIND(controlling, "a controlling terminal, at which Ctrl-C is typed") {
	open_terminal(), MUST(ioctl(slave, TIOCSCTTY, 0)), block(SIGINT);
	while (moved())
		SAME(tcgetpgrp(slave), getpid()), put(master, "\3"), next(SIGINT);
}

KIND(exclusive, "a terminal that nobody else may open") {
	for (open_terminal(), ioctl(slave, TIOCEXCL); moved();)
		SAME(asked(slave, TIOCGEXCL), 1);
}

KIND(packet_mode, "a terminal in packet mode") {
	for (open_terminal(), ioctl(master, TIOCPKT, &(int){1}); moved();)
		put(slave, "x"), SAME(memcmp(take(master), "\0x", 3), 0);
}

KIND(eventfd, "the counter of an eventfd, at its highest") {
	for (int fd = MUST(eventfd(0, 0));;) {
		eventfd_write(fd, -2);
		moved();
		SAME(ready(fd), POLLIN), SAME(*(uint64_t *)take(fd), -2);
	}
}

KIND(semaphore, "an eventfd that is a semaphore") {
	for (int fd = MUST(eventfd(100, EFD_SEMAPHORE)); moved();)
		SAME(*(uint64_t *)take(fd), 1);
}

// watching is a new epoll set, which tells a number when there is something to read.
static int watching(int fd, int flags, long number) {
	int set = MUST(epoll_create1(0));
	MUST(epoll_ctl(set, EPOLL_CTL_ADD, fd, &(struct epoll_event){EPOLLIN | flags, {.u64 = number}}));
	return set;
}

static long tells(int set) {
	struct epoll_event e = {0};
	MUST(epoll_wait(set, &e, 1, 0));
	return e.data.u64;
}

static void hears(int set, int fd, long number) {
	while (moved())
		SAME(tells(set), 0), eventfd_write(fd, 1), SAME(tells(set), number), take(fd);
}

KIND(epoll, "an epoll set") {
	int fd = eventfd(0, 0);
	hears(watching(fd, EPOLLEXCLUSIVE, 0x1122334455667788), fd, 0x1122334455667788);
}

KIND(nested_epoll, "epoll sets in each other") {
	int fd = eventfd(0, 0);
	hears(watching(watching(watching(fd, 0, 1), 0, 2), 0, 3), fd, 3);
}

KIND(epoll_of_closed, "an epoll set with a number that is another file's by now") {
	int fd = eventfd(0, 0), set = watching(fd, 0, 1), kept = dup(fd);
	dup2(eventfd(1, 0), fd), hears(set, kept, 1);
}

KIND(edge, "an edge that epoll has not told yet") {
	for (int fd = eventfd(0, 0), set = watching(fd, EPOLLET, 1);;) {
		eventfd_write(fd, 1);
		moved();
		SAME(tells(set), 1), SAME(tells(set), 0);
	}
}

KIND(one_shot, "a registration of epoll that has fired") {
	for (int fd = eventfd(1, 0), set = watching(fd, EPOLLONESHOT, 1);;) {
		SAME(tells(set), 1);
		moved();
		SAME(tells(set), 0), MUST(epoll_ctl(set, EPOLL_CTL_MOD, fd, &(struct epoll_event){EPOLLIN | EPOLLONESHOT, {.u64 = 1}}));
	}
}

KIND(pidfd, "a pidfd of a child") {
	for (siginfo_t info;;) {
		int pid = child(NULL), fd = MUST(syscall(SYS_pidfd_open, pid, 0));
		moved();
		MUST(syscall(SYS_pidfd_send_signal, fd, SIGTERM, NULL, 0)), MUST(waitid(P_PIDFD, fd, &info, WEXITED));
		SAME(info.si_pid, pid), close(fd);
	}
}

KIND(dead_pidfd, "a pidfd of a process that is gone") {
	int pid = child(NULL), fd = MUST(syscall(SYS_pidfd_open, pid, 0));
	kill(pid, SIGKILL), wait(NULL);
	while (moved())
		SAME(ready(fd) & POLLIN, POLLIN), FAILS(syscall(SYS_pidfd_send_signal, fd, 0, NULL, 0), ESRCH);
}

KIND(thread_pidfd, "a pidfd of a thread") {
	int other = thread(NULL), fd = NEED(syscall(SYS_pidfd_open, other, O_EXCL));
	while (moved())
		SAME(told(fd, "Pid"), other), SAME(ready(fd), 0);
}

KIND(pipe_owner, "a user's pipe, opened again as /dev/stdout is") {
	MUST(setuid(1000)), MUST(prctl(PR_SET_DUMPABLE, 1)), MUST(pipe(ends));
	while (moved())
		close(MUST(open(format("/proc/self/fd/%d", ends[1]), O_WRONLY)));
}

KIND(epoll_at_number, "an epoll set that has the number of what it watches by now") {
	int set = epoll_create1(0), fd = eventfd(1, 0);
	MUST(epoll_ctl(set, EPOLL_CTL_ADD, fd, &(struct epoll_event){.events = EPOLLIN}));
	for (MUST(dup(fd)), dup2(set, fd), close(set); moved();)
		SAME(ready(fd), POLLIN);
}
