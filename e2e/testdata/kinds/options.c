// Every option that this kernel lets a program both set and read, on every family and type of socket. The options are found
// by trying their numbers, so one that a new kernel adds fails here until it migrates.
#include "kind.h"
#include <linux/if_packet.h>
#include <linux/netlink.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <netinet/udp.h>
#include <sys/resource.h>

struct option { int level, name; };
struct value { socklen_t length; int words[16]; };

// Numbers from 64 on belong to netfilter at SOL_IP, and 64, 65, 68, 69 and 80 at SOL_IPV6.
static const struct { int level, first, last; } ranges[] = {
	{SOL_SOCKET, 1, 127}, {SOL_IP, 1, 63},  {SOL_IPV6, 1, 63},   {SOL_IPV6, 66, 67},  {SOL_IPV6, 70, 79}, {SOL_TCP, 1, 63},
	{SOL_UDP, 1, 127},    {SOL_RAW, 1, 15}, {SOL_ICMPV6, 1, 15}, {SOL_PACKET, 1, 63}, {SOL_NETLINK, 1, 31},
};

// Commands that are no settings, and options that are refused or have programs of their own.
static const struct option commands[] = {
	{SOL_TCP, TCP_REPAIR}, {SOL_TCP, TCP_QUICKACK}, {SOL_IPV6, IPV6_ADDRFORM}, {SOL_UDP, UDP_ENCAP}, {SOL_PACKET, PACKET_FANOUT}, {0},
};

// The kernel changes these by itself in a connection.
static const struct option negotiated[] = {{SOL_SOCKET, SO_INCOMING_CPU}, {SOL_TCP, TCP_MAXSEG}, {0}};

// Only unix and netlink sockets pass credentials. Before Linux 6.16, others accept these options and ignore them.
static const struct option credentials[] = {{SOL_SOCKET, SO_PASSCRED}, {SOL_SOCKET, SO_PASSSEC}, {SOL_SOCKET, 76 /* SO_PASSPIDFD */}, {0}};

static bool among(const struct option *list, struct option o) {
	while (list->name && (list->level != o.level || list->name != o.name))
		list++;
	return list->name;
}

static struct value get(int fd, struct option o) {
	struct value v = {sizeof v.words};
	if (getsockopt(fd, o.level, o.name, v.words, &v.length) == 0)
		return v;
	v = (struct value){sizeof(int)}; // some accept no other length
	return getsockopt(fd, o.level, o.name, v.words, &v.length) ? (struct value){-1} : v;
}

static bool equal(struct value a, struct value b) { return !memcmp(&a, &b, sizeof a); }

// change gives an option any other value.
static bool change(int fd, struct option o) {
	const int numbers[] = {1, 0, 2, 100, 2000, 100000, htonl(1), htonl(INADDR_LOOPBACK), 'l' | 'o' << 8, 'r' | 'e' << 8 | 'n' << 16 | 'o' << 24};
	struct value before = get(fd, o);
	for (int i = 0; before.length != -1 && i < sizeof numbers / sizeof *numbers; i++)
		if (!setsockopt(fd, o.level, o.name, (int[16]){numbers[i]}, before.length ?: sizeof(int)) && !equal(get(fd, o), before))
			return true;
	return false;
}

static struct { int fd, type; struct option changed, option; struct value value; } expected[100000];
static int count;

static int out_of_the_way(int fd) {
	int high = MUST(fcntl(fd, F_DUPFD, 300));
	close(fd);
	return high;
}

enum state { NEW, CONNECTED };

static int create(int family, int type, int protocol, enum state state) {
	int fd = out_of_the_way(NEED(socket(family, type, protocol)));
	if (state == CONNECTED) { // to itself
		struct sockaddr_in four = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}};
		struct sockaddr_in6 six = {AF_INET6, .sin6_addr = IN6ADDR_LOOPBACK_INIT};
		struct sockaddr *at = family == AF_INET ? (void *)&four : (void *)&six;
		socklen_t length = family == AF_INET ? sizeof four : sizeof six;
		MUST(bind(fd, at, length)), MUST(getsockname(fd, at, &length)), MUST(connect(fd, at, length));
	}
	return fd;
}

// cover creates one socket for each option and one with all of them, and records all options of each.
static void cover(int family, int type, int protocol, enum state state) {
	struct option settable[300];
	int sockets[300], n = 0, fd = create(family, type, protocol, state), all = create(family, type, protocol, state);
	bool local = family == AF_UNIX || family == AF_NETLINK;
	for (int r = 0; r < sizeof ranges / sizeof *ranges; r++)
		for (struct option o = {ranges[r].level, ranges[r].first}; o.name <= ranges[r].last; o.name++)
			if (!among(commands, o) && (local || !among(credentials, o)) && !(state == CONNECTED && among(negotiated, o)) && change(fd, o))
				change(all, o), settable[n] = o, sockets[n++] = fd, fd = create(family, type, protocol, state);
	close(fd), SAME(n > 10, true);
	settable[n] = (struct option){0}, sockets[n] = all;
	for (int s = 0; s <= n; s++)
		for (int o = 0; o < n; o++)
			expected[count++] = (typeof(*expected)){sockets[s], type, settable[s], settable[o], get(sockets[s], settable[o])};
}

static void compare(void) {
	for (char *first = content("/proc/sys/kernel/osrelease"); moved();) {
		bool other_kernel = strcmp(content("/proc/sys/kernel/osrelease"), first); // which may be unable to show an option
		char *differences = "";
		for (int i = 0; i < count && strlen(differences) < 1000; i++) {
			typeof(*expected) e = expected[i];
			struct value now = get(e.fd, e.option);
			bool hidden = other_kernel && now.length == -1;
			if (hidden && e.option.level == SOL_IP && e.option.name == IP_ROUTER_ALERT) // the next migration drops it
				expected[i].value.words[0] = 0;
			if (!hidden && !equal(now, e.value))
				differences = format("%s[type %d with %d/%d set: %d/%d is %d, was %d]", differences, e.type, e.changed.level, e.changed.name,
				                     e.option.level, e.option.name, now.words[0], e.value.words[0]);
		}
		TEXT(differences, "");
	}
}

static void options(int family, int type, int protocol, enum state state) {
	struct rlimit limit;
	getrlimit(RLIMIT_NOFILE, &limit), limit.rlim_cur = limit.rlim_max, MUST(setrlimit(RLIMIT_NOFILE, &limit));
	cover(family, type, protocol, state), compare();
}

KIND(tcp_options, "all options of TCP") { options(AF_INET, SOCK_STREAM, 0, NEW); }
KIND(tcp6_options, "all options of TCP over IPv6") { options(AF_INET6, SOCK_STREAM, 0, NEW); }
KIND(connection_options, "all options of a TCP connection") { options(AF_INET, SOCK_STREAM, 0, CONNECTED); }
KIND(connection6_options, "all options of a TCP connection over IPv6") { options(AF_INET6, SOCK_STREAM, 0, CONNECTED); }
KIND(mptcp_options, "all options of MPTCP") { options(AF_INET, SOCK_STREAM, IPPROTO_MPTCP, NEW); }
KIND(mptcp6_options, "all options of MPTCP over IPv6") { options(AF_INET6, SOCK_STREAM, IPPROTO_MPTCP, NEW); }
KIND(udp_options, "all options of UDP") { options(AF_INET, SOCK_DGRAM, 0, NEW); }
KIND(udp6_options, "all options of UDP over IPv6") { options(AF_INET6, SOCK_DGRAM, 0, NEW); }
KIND(raw_options, "all options of a raw socket") { options(AF_INET, SOCK_RAW, IPPROTO_ICMP, NEW); }
KIND(raw6_options, "all options of a raw IPv6 socket") { options(AF_INET6, SOCK_RAW, IPPROTO_ICMPV6, NEW); }
KIND(ping_options, "all options of a ping socket") { options(AF_INET, SOCK_DGRAM, IPPROTO_ICMP, NEW); }
KIND(ping6_options, "all options of a ping socket of IPv6") { options(AF_INET6, SOCK_DGRAM, IPPROTO_ICMPV6, NEW); }
KIND(unix_stream_options, "all options of a unix stream socket") { options(AF_UNIX, SOCK_STREAM, 0, NEW); }
KIND(unix_datagram_options, "all options of a unix datagram socket") { options(AF_UNIX, SOCK_DGRAM, 0, NEW); }
KIND(unix_packet_options, "all options of a unix socket of SOCK_SEQPACKET") { options(AF_UNIX, SOCK_SEQPACKET, 0, NEW); }
KIND(netlink_options, "all options of a netlink socket") { options(AF_NETLINK, SOCK_RAW, NETLINK_ROUTE, NEW); }
KIND(packet_options, "all options of a packet socket") { options(AF_PACKET, SOCK_RAW, 0, NEW); }
KIND(cooked_options, "all options of a packet socket of SOCK_DGRAM") { options(AF_PACKET, SOCK_DGRAM, 0, NEW); }
