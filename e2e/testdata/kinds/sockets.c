// Sockets as a plain program has them, without the options that libraries set.
#include "kind.h"
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/un.h>

static struct sockaddr_in at;
static in_addr_t local = INADDR_LOOPBACK;

static int bound(int type, int protocol) {
	int fd = NEED(socket(AF_INET, type, protocol));
	at = (struct sockaddr_in){.sin_family = AF_INET, .sin_addr.s_addr = htonl(local)};
	MUST(bind(fd, &at, sizeof at)), getsockname(fd, &at, &(socklen_t){sizeof at});
	return fd;
}

static int listening(int protocol) {
	int fd = bound(SOCK_STREAM, protocol);
	MUST(listen(fd, 5));
	return fd;
}

static int dial(int type) {
	int fd = MUST(socket(AF_INET, type, 0));
	if (connect(fd, &at, sizeof at))
		SAME(errno, EINPROGRESS);
	return fd;
}

static int option(int fd, int name) {
	int value;
	MUST(getsockopt(fd, SOL_SOCKET, name, &value, &(socklen_t){sizeof value}));
	return value;
}

static void await(int fd, short event) { SAME(poll(&(struct pollfd){fd, event}, 1, 30000), 1); }

static void reset(int fd) { setsockopt(fd, SOL_SOCKET, SO_LINGER, &(struct linger){1, 0}, sizeof(struct linger)), close(fd); }

static void serve(int listener) {
	for (;;) {
		int client = dial(SOCK_STREAM), server = MUST(accept(listener, NULL, NULL));
		put(client, "first");
		moved();
		TEXT(take(server), "first"), SAME(option(listener, SO_REUSEADDR), 0), SAME(option(server, SO_REUSEADDR), 0);
		FAILS(bind(socket(AF_INET, SOCK_STREAM, 0), &at, sizeof at), EADDRINUSE);
	}
}

KIND(listener, "a listener without SO_REUSEADDR, with its connections") { serve(listening(0)); }
KIND(mptcp_listener, "the same of MPTCP") { serve(listening(IPPROTO_MPTCP)); }

KIND(caller, "a connection that waits in its own process's listener") {
	for (int listener = listening(0);;) {
		int client = dial(SOCK_STREAM);
		put(client, "early");
		moved();
		int server = MUST(accept(listener, NULL, NULL));
		TEXT(take(server), "early"), put(server, "late"), TEXT(take(client), "late");
	}
}

// The SYN finds the queue full. Its repetition gets through while the caller is stopped.
KIND(connecting, "a connect(2) that was interrupted, and has its connection by now") {
	int listener = bound(SOCK_STREAM, 0), how;
	MUST(listen(listener, 0)), dial(SOCK_STREAM);
	pid_t pid = MUST(fork());
	if (!pid) { // of another program: the test takes a stopped one of this for a copy that was left
		prctl(PR_SET_PDEATHSIG, SIGKILL);
		MUST(execlp("bash", "bash", "-c", format("printf through >/dev/tcp/127.0.0.1/%d", ntohs(at.sin_port)), NULL));
	}
	while (!strstr(content("/proc/net/tcp"), format(":%04X 02 ", ntohs(at.sin_port)))) // SYN-SENT
		sched_yield();
	kill(pid, SIGSTOP), waitpid(pid, NULL, WUNTRACED), MUST(accept(listener, NULL, NULL));
	int server = MUST(accept(listener, NULL, NULL));
	moved();
	kill(pid, SIGCONT), waitpid(pid, &how, 0), SAME(how, 0), TEXT(take(server), "through"), close(server);
	while (moved()) {}
}

KIND(reset, "a connection that was reset, with unread data") {
	for (int listener = listening(0);;) {
		int client = dial(SOCK_STREAM), server = MUST(accept(listener, NULL, NULL));
		put(client, "last"), reset(client), await(server, POLLERR);
		moved();
		TEXT(take(server), "last"), SAME(option(server, SO_ERROR), ECONNRESET);
	}
}

KIND(broken, "a connection that was written to after its peer's end (EPIPE)") {
	for (int listener = listening(0);;) {
		int client = dial(SOCK_STREAM), server = MUST(accept(listener, NULL, NULL));
		put(client, "last"), close(client), await(server, POLLRDHUP), put(server, "too late"), await(server, POLLERR);
		moved();
		TEXT(take(server), "last"), TEXT(take(server), ""), SAME(option(server, SO_ERROR), EPIPE);
	}
}

static in_addr_t address_of(int fd) {
	struct sockaddr_in name;
	MUST(getsockname(fd, &name, &(socklen_t){sizeof name}));
	return ntohl(name.sin_addr.s_addr);
}

KIND(refused, "a connect that was refused, before and after the program has asked") {
	for (bound(SOCK_STREAM, 0);;) {
		int fd = dial(SOCK_STREAM | SOCK_NONBLOCK), asked = dial(SOCK_STREAM | SOCK_NONBLOCK);
		await(fd, POLLERR), await(asked, POLLERR), option(asked, SO_ERROR);
		moved();
		SAME(option(fd, SO_ERROR), ECONNREFUSED), SAME(ready(fd) & (POLLERR | POLLHUP), POLLHUP);
		FAILS(connect(asked, &at, sizeof at), ECONNABORTED), SAME(address_of(asked), INADDR_ANY);
	}
}

// It takes new ports on each host. At the usual address, TIME-WAIT sockets of other programs may hold them on the next one.
KIND(refused_bound, "the same from an address that the program has named") {
	for (local++;;) {
		int fd = bound(SOCK_STREAM | SOCK_NONBLOCK, 0);
		bound(SOCK_STREAM, 0), FAILS(connect(fd, &at, sizeof at), EINPROGRESS), await(fd, POLLERR);
		moved();
		FAILS(connect(fd, &at, sizeof at), ECONNREFUSED), SAME(address_of(fd), local);
	}
}

KIND(disconnect, "a UDP socket that hears all addresses again when it is disconnected") {
	for (bound(SOCK_DGRAM, 0);;) {
		int fd = dial(SOCK_DGRAM);
		moved();
		SAME(address_of(fd), INADDR_LOOPBACK), MUST(connect(fd, &(struct sockaddr){AF_UNSPEC}, sizeof at)), SAME(address_of(fd), INADDR_ANY);
	}
}

KIND(unix_reset, "unix sockets whose peers have closed without reading") {
	for (int stream[2], packets[2];;) {
		socketpair(AF_UNIX, SOCK_STREAM, 0, stream), put(stream[0], "unread"), put(stream[1], "last"), close(stream[1]);
		socketpair(AF_UNIX, SOCK_SEQPACKET, 0, packets), put(packets[0], "unread"), close(packets[1]);
		moved();
		TEXT(take(stream[0]), "last"), SAME(option(stream[0], SO_ERROR), ECONNRESET), SAME(option(packets[0], SO_ERROR), ECONNRESET);
	}
}

KIND(unix_chain, "datagram sockets of which each sends to the next") {
	struct sockaddr_un names[] = {{AF_UNIX, "x"}, {AF_UNIX, "y"}, {AF_UNIX, "z"}};
	int fds[3];
	for (int i = 0; i < 3; i++)
		MUST(bind(fds[i] = socket(AF_UNIX, SOCK_DGRAM, 0), &names[i], sizeof *names));
	MUST(connect(fds[2], &names[1], sizeof *names)), MUST(connect(fds[1], &names[0], sizeof *names));
	while (put(fds[1], "on"), moved())
		TEXT(take(fds[0]), "on");
}

KIND(connect_again, "a socket that tries again after a refusal") {
	for (;;) {
		int listener = bound(SOCK_STREAM, 0), fd = socket(AF_INET, SOCK_STREAM, 0);
		FAILS(connect(fd, &at, sizeof at), ECONNREFUSED);
		moved();
		MUST(listen(listener, 1)), MUST(connect(fd, &at, sizeof at)), put(fd, "now");
		TEXT(take(MUST(accept(listener, NULL, NULL))), "now");
	}
}

KIND(shut_listener, "a listener that was shut down") {
	int listener = listening(0);
	for (MUST(shutdown(listener, SHUT_RDWR)); moved();)
		FAILS(accept(listener, NULL, NULL), EINVAL);
}

KIND(half_closed, "a connection that is shut one way, without its listener") {
	int listener = listening(0), client = dial(SOCK_STREAM), server = MUST(accept(listener, NULL, NULL));
	for (close(listener), shutdown(client, SHUT_WR); put(server, "more"), moved();)
		TEXT(take(client), "more"), TEXT(take(server), "");
}

KIND(peer_closed, "a connection whose other end the program has closed") {
	for (int listener = listening(0);;) {
		int client = dial(SOCK_STREAM), server = MUST(accept(listener, NULL, NULL));
		put(client, "last"), close(client), await(server, POLLRDHUP);
		moved();
		TEXT(take(server), "last"), TEXT(take(server), ""), close(server);
	}
}

KIND(own_peer, "a socket that is connected to itself") {
	int fd = bound(SOCK_STREAM, 0);
	for (MUST(connect(fd, &at, sizeof at)); put(fd, "echo"), moved();)
		TEXT(take(fd), "echo");
}

KIND(corked, "what TCP_CORK holds back") {
	int listener = listening(0), client = dial(SOCK_STREAM), server = MUST(accept(listener, NULL, NULL));
	while (setsockopt(client, SOL_TCP, TCP_CORK, &(int){1}, sizeof(int)), put(client, "held"), moved())
		setsockopt(client, SOL_TCP, TCP_CORK, &(int){0}, sizeof(int)), TEXT(take(server), "held");
}

KIND(datagrams, "UDP sockets with what waits in them") {
	for (int server = bound(SOCK_DGRAM, 0), client = dial(SOCK_DGRAM); put(client, "one"), put(client, "two"), moved();)
		TEXT(take(server), "one"), TEXT(take(server), "two");
}

static _Atomic long requests;

static void *request(void *) {
	for (char answer[4];; requests++) {
		int fd = dial(SOCK_STREAM);
		put(fd, "ask"), SAME(read(fd, answer, 4), 3), SAME(read(fd, answer, 4), 0), reset(fd), usleep(200);
	}
	return NULL;
}

static void *respond(void *listener) {
	for (char question[4];;) {
		int fd = MUST(accept(*(int *)listener, NULL, NULL));
		SAME(read(fd, question, 4), 3), put(fd, "yes"), usleep(200), close(fd);
	}
	return NULL;
}

KIND(own_clients, "threads that connect to their own process all the time") {
	int listener = listening(0);
	setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)); // it comes back to what it has closed
	for (int i = 0; i < 4; i++)
		pthread_create(&(pthread_t){0}, NULL, i ? request : respond, &listener);
	while (moved())
		for (long before = requests; requests < before + 10;)
			sched_yield();
}
