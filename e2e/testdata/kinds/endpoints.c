// Sockets in states that bind(2) and connect(2) alone do not reproduce.
#include "kind.h"
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <sys/un.h>

static struct sockaddr_in at;

static int option(int fd, int level, int name) {
	int value;
	MUST(getsockopt(fd, level, name, &value, &(socklen_t){sizeof value}));
	return value;
}

static void set(int fd, int level, int name, int value) { MUST(setsockopt(fd, level, name, &value, sizeof value)); }

static struct sockaddr_in name_of(int fd) {
	struct sockaddr_in name;
	MUST(getsockname(fd, &name, &(socklen_t){sizeof name}));
	return name;
}

// bound binds a socket to at, with an option of SOL_SOCKET if that is not 0.
static int bound(int type, int with) {
	int fd = MUST(socket(AF_INET, type, 0));
	if (with)
		set(fd, SOL_SOCKET, with, 1);
	at.sin_family = AF_INET, at.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
	MUST(bind(fd, &at, sizeof at)), at = name_of(fd);
	return fd;
}

static int dial(int type) {
	int fd = MUST(socket(AF_INET, type, 0));
	if (connect(fd, &at, sizeof at))
		SAME(errno, EINPROGRESS);
	return fd;
}

KIND(udp_shut, "a connected UDP socket that was shut down for sending") {
	int server = bound(SOCK_DGRAM, 0), fd = dial(SOCK_DGRAM);
	struct sockaddr_in client = name_of(fd);
	for (MUST(shutdown(fd, SHUT_WR)); moved();)
		FAILS(send(fd, "x", 1, MSG_NOSIGNAL), EPIPE), MUST(sendto(server, "in", 2, 0, &client, sizeof client)), TEXT(take(fd), "in");
}

KIND(raw_shut, "a raw socket that was shut down for sending") {
	int fd = MUST(socket(AF_INET, SOCK_RAW, IPPROTO_RAW));
	MUST(connect(fd, &(struct sockaddr_in){AF_INET, 0, {htonl(INADDR_LOOPBACK)}}, sizeof at)), MUST(shutdown(fd, SHUT_WR));
	do
		FAILS(send(fd, (char[20]){0x45}, 20, MSG_NOSIGNAL), EPIPE);
	while (moved());
}

KIND(multicast_device, "an IPv4 multicast interface that was chosen by index") {
	int server = MUST(socket(AF_INET, SOCK_DGRAM, 0)), client = MUST(socket(AF_INET, SOCK_DGRAM, 0));
	struct ip_mreqn group = {{inet_addr("239.1.2.3")}, .imr_ifindex = 1};
	MUST(bind(server, &(struct sockaddr_in){AF_INET}, sizeof at)), at = name_of(server), at.sin_addr = group.imr_multiaddr;
	MUST(setsockopt(server, SOL_IP, IP_ADD_MEMBERSHIP, &group, sizeof group)), MUST(setsockopt(client, SOL_IP, IP_MULTICAST_IF, &group, sizeof group));
	for (set(client, SOL_IP, IP_MULTICAST_TTL, 0); moved();)
		MUST(sendto(client, "all", 3, 0, &at, sizeof at)), TEXT(take(server), "all");
}

KIND(raw_l2tp, "raw sockets of protocol 115, whose addresses look like those of L2TP") {
	int four = MUST(socket(AF_INET, SOCK_RAW, 115)), six = MUST(socket(AF_INET6, SOCK_RAW, 115));
	struct sockaddr_in loopback = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}};
	MUST(bind(four, &loopback, sizeof loopback)), MUST(connect(four, &loopback, sizeof loopback));
	MUST(connect(six, &(struct sockaddr_in6){AF_INET6, htons(1), .sin6_addr = IN6ADDR_LOOPBACK_INIT}, sizeof(struct sockaddr_in6)));
	while (moved())
		put(four, "four"), TEXT(take(four) + 20, "four"), put(six, "six"), TEXT(take(six), "six");
}

static void share_port(int type, int with) {
	int fds[3];
	for (int i = 0; i < 3; i++)
		if (fds[i] = bound(type, with), type == SOCK_STREAM)
			MUST(listen(fds[i], 1));
	set(fds[0], SOL_SOCKET, with, 0), set(fds[2], SOL_SOCKET, with, 0);
	while (moved())
		for (int i = 0; i < 3; i++) {
			SAME(name_of(fds[i]).sin_port, at.sin_port), SAME(option(fds[i], SOL_SOCKET, SO_ACCEPTCONN), type == SOCK_STREAM);
			SAME(option(fds[i], SOL_SOCKET, with), i == 1), SAME(option(fds[i], SOL_SOCKET, SO_REUSEADDR + SO_REUSEPORT - with), 0);
		}
}

KIND(reuseport_listeners, "listeners that share a port, with SO_REUSEPORT cleared") { share_port(SOCK_STREAM, SO_REUSEPORT); }
KIND(reuseport_udp, "UDP sockets that share a port, with SO_REUSEPORT cleared") { share_port(SOCK_DGRAM, SO_REUSEPORT); }
KIND(reuseaddr_udp, "UDP sockets that share a port, with SO_REUSEADDR cleared") { share_port(SOCK_DGRAM, SO_REUSEADDR); }

KIND(freebind, "sockets at an address that no host has, with IP_FREEBIND cleared") {
	struct sockaddr_in6 six = {AF_INET6};
	struct sockaddr_in four = {AF_INET, 0, {inet_addr("192.0.2.77")}};
	int types[] = {SOCK_STREAM, SOCK_DGRAM, SOCK_RAW}, fds[3], other = MUST(socket(AF_INET6, SOCK_DGRAM, 0));
	for (int i = 0; i < 3; i++) {
		fds[i] = MUST(socket(AF_INET, types[i], types[i] == SOCK_RAW ? 254 : 0));
		set(fds[i], SOL_IP, IP_FREEBIND, 1), MUST(bind(fds[i], &four, sizeof four)), set(fds[i], SOL_IP, IP_FREEBIND, 0);
	}
	MUST(listen(fds[0], 1)), inet_pton(AF_INET6, "2001:db8::77", &six.sin6_addr);
	set(other, SOL_IPV6, IPV6_FREEBIND, 1), MUST(bind(other, &six, sizeof six)), set(other, SOL_IPV6, IPV6_FREEBIND, 0);
	while (moved()) {
		for (int i = 0; i < 3; i++)
			SAME(name_of(fds[i]).sin_addr.s_addr, four.sin_addr.s_addr), SAME(option(fds[i], SOL_IP, IP_FREEBIND) | option(fds[i], SOL_IP, IP_TRANSPARENT), 0);
		MUST(getsockname(other, &six, &(socklen_t){sizeof six})), SAME(six.sin6_addr.s6_addr[15], 0x77), SAME(option(other, SOL_IPV6, IPV6_FREEBIND), 0);
	}
}

static int state_of(int fd) { return option(fd, SOL_TCP, TCP_INFO) & 0xff; }

// deaf returns a listener that drops SYNs until its one queued connection is accepted.
static int deaf(void) {
	int listener = bound(SOCK_STREAM, SO_REUSEADDR);
	MUST(listen(listener, 0)), dial(SOCK_STREAM);
	return listener;
}

KIND(syn_sent, "a non-blocking connect that is not answered yet") {
	for (int listener = deaf();; dial(SOCK_STREAM)) {
		int fd = dial(SOCK_STREAM | SOCK_NONBLOCK), port = name_of(fd).sin_port;
		set(fd, SOL_TCP, TCP_NODELAY, 1);
		moved();
		SAME(state_of(fd), TCP_SYN_SENT), SAME(ready(fd), 0), FAILS(connect(fd, &at, sizeof at), EALREADY);
		SAME(name_of(fd).sin_port, port), SAME(option(fd, SOL_TCP, TCP_NODELAY), 1);
		MUST(accept(listener, NULL, NULL));
		int server = MUST(accept(listener, NULL, NULL));
		put(server, "at last"), TEXT(take(fd), "at last");
	}
}

static void *connect_and_wait(void *fd) { return (void *)(long)connect(*(int *)fd, &at, sizeof at); }

KIND(syn_sent_blocking, "a thread that waits in a connect that is not answered yet") {
	for (int listener = deaf();; dial(SOCK_STREAM)) {
		int fd = MUST(socket(AF_INET, SOCK_STREAM, 0));
		pthread_t connecting;
		void *result;
		pthread_create(&connecting, NULL, connect_and_wait, &fd);
		while (state_of(fd) != TCP_SYN_SENT)
			sched_yield();
		moved();
		SAME(state_of(fd), TCP_SYN_SENT), SAME(fcntl(fd, F_GETFL) & O_NONBLOCK, 0);
		MUST(accept(listener, NULL, NULL)), pthread_join(connecting, &result), SAME(result, 0);
		put(MUST(accept(listener, NULL, NULL)), "at last"), TEXT(take(fd), "at last");
	}
}

static int unix_socket(int type, struct sockaddr_un *name) {
	int fd = MUST(socket(AF_UNIX, type, 0));
	if (name)
		MUST(bind(fd, name, sizeof *name));
	return fd;
}

static void send_and_close(struct sockaddr_un *to, int type, uid_t user, const char *text) {
	int fd = unix_socket(type, NULL);
	MUST(seteuid(user)), MUST(connect(fd, to, sizeof *to)), MUST(seteuid(0));
	if (*text)
		put(fd, text);
	close(fd);
}

static void accept_closed(int listener, uid_t user, const char *text) {
	struct ucred peer;
	SAME(ready(listener), POLLIN);
	int fd = MUST(accept(listener, NULL, NULL));
	MUST(getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &(socklen_t){sizeof peer})), SAME(peer.uid, user);
	TEXT(take(fd), text), TEXT(take(fd), ""), FAILS(send(fd, "x", 1, MSG_NOSIGNAL), EPIPE), close(fd);
}

static void closed_clients(int type, struct sockaddr_un name) {
	int listener = unix_socket(type, &name);
	MUST(listen(listener, 5)), chmod(name.sun_path, 0777), chmod(".", 0777);
	for (;;) {
		int open = unix_socket(type, NULL);
		MUST(connect(open, &name, sizeof name)), put(open, "still here");
		send_and_close(&name, type, 7, "first"), send_and_close(&name, type, 0, ""), send_and_close(&name, type, 0, "third");
		moved();
		int server = MUST(accept(listener, NULL, NULL));
		TEXT(take(server), "still here"), close(server), close(open);
		accept_closed(listener, 7, "first"), accept_closed(listener, 0, ""), accept_closed(listener, 0, "third"), SAME(ready(listener), 0);
	}
}

KIND(closed_client, "unaccepted unix connections whose clients have closed") { closed_clients(SOCK_STREAM, (struct sockaddr_un){AF_UNIX, "s"}); }
KIND(closed_abstract, "the same of SOCK_SEQPACKET at an abstract name") { closed_clients(SOCK_SEQPACKET, (struct sockaddr_un){AF_UNIX, "\0closed"}); }

static void own_peer(struct sockaddr_un name) {
	int fd = unix_socket(SOCK_DGRAM, &name);
	for (MUST(connect(fd, &name, sizeof name)); put(fd, "one"), put(fd, "two"), moved();)
		TEXT(take(fd), "one"), TEXT(take(fd), "two"), SAME(ready(fd), POLLOUT);
}

KIND(unix_own_peer, "a unix datagram socket that is connected to itself") { own_peer((struct sockaddr_un){AF_UNIX, "s"}); }
KIND(abstract_own_peer, "the same at an abstract name") { own_peer((struct sockaddr_un){AF_UNIX, "\0itself"}); }

KIND(abstract_exchange, "unconnected datagram sockets with each other's messages") {
	struct sockaddr_un x = {AF_UNIX, "\0x"}, y = {AF_UNIX, "\0y"};
	for (int a = unix_socket(SOCK_DGRAM, &x), b = unix_socket(SOCK_DGRAM, &y);;) {
		MUST(sendto(a, "to b", 4, 0, &y, sizeof y)), MUST(sendto(b, "to a", 4, 0, &x, sizeof x));
		moved();
		TEXT(take(a), "to a"), TEXT(take(b), "to b");
	}
}

KIND(linked_socket, "a unix listener at a hard link whose bound name was removed, as supervisord has") {
	struct sockaddr_un bound = {AF_UNIX, "s.1234"}, linked = {AF_UNIX, "s"};
	int listener = unix_socket(SOCK_STREAM, &bound);
	MUST(listen(listener, 1)), MUST(link(bound.sun_path, linked.sun_path)), MUST(unlink(bound.sun_path));
	while (moved()) {
		int client = unix_socket(SOCK_STREAM, NULL);
		MUST(connect(client, &linked, sizeof linked));
		close(MUST(accept(listener, NULL, NULL))), close(client);
	}
}
