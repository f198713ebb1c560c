// TUN and TAP devices, and packet sockets with rings and fanout groups.
#include "kind.h"
#include <arpa/inet.h>
#include <linux/if_packet.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <netinet/ip.h>
#include <netinet/udp.h>

static char *run(const char *command) {
	char *text = calloc(1, 4 * PAGE);
	FILE *output = popen(command, "r");
	fread(text, 1, 4 * PAGE - 1, output), SAME(pclose(output), 0);
	return text;
}

static int attach(const char *name, int flags) {
	struct ifreq request = {.ifr_flags = flags};
	int fd = NEED(open("/dev/net/tun", O_RDWR));
	strcpy(request.ifr_name, name), MUST(ioctl(fd, TUNSETIFF, &request));
	return fd;
}

// configuration leaves out what a new device need not share with the old one: its index, and the flag that skips DAD.
static char *configuration(const char *name) {
	return run(format("(ip -o link show %1$s; ip -o address show %1$s; ip route show table all dev %1$s; ip -6 route show table all dev %1$s) |"
	                  "sed -E 's/^[0-9]+://; s/ (nodad|stable-privacy|proto kernel_ll|state [A-Z]+)//g' | sort", name));
}

// Returns the next UDP packet of IPv4, behind a header of some bytes; the kernel also sends router solicitations.
static struct iphdr *next_datagram(int fd, int header) {
	for (;;) {
		struct iphdr *ip = (void *)take(fd) + header;
		if (ip->version == 4 && ip->protocol == IPPROTO_UDP)
			return ip;
	}
}

KIND(tun, "a TUN device with its addresses, its routes and a socket at it") {
	int fd = attach("kind-tun", IFF_TUN | IFF_NO_PI), udp = MUST(socket(AF_INET, SOCK_DGRAM, 0));
	run("ip link set kind-tun mtu 1380 txqueuelen 77 up && ip address add 198.18.0.1 peer 198.18.0.2/32 dev kind-tun &&"
	    "ip address add 198.18.1.1/24 dev kind-tun && ip address add 2001:db8:18::1/64 dev kind-tun nodad &&"
	    "ip route add 198.18.8.0/24 via 198.18.1.9 metric 5 mtu 1300 && ip route add default dev kind-tun table 18 &&"
	    "ip route add 2001:db8:19::/48 dev kind-tun");
	MUST(bind(udp, &(struct sockaddr_in){AF_INET, htons(7), {inet_addr("198.18.1.1")}}, sizeof(struct sockaddr_in)));
	MUST(connect(udp, &(struct sockaddr_in){AF_INET, htons(7), {inet_addr("198.18.8.8")}}, sizeof(struct sockaddr_in)));
	for (char *before = configuration("kind-tun"); moved();) {
		TEXT(configuration("kind-tun"), before), put(udp, "echo");
		struct iphdr *ip = next_datagram(fd, 0);
		in_addr_t from = ip->saddr;
		ip->saddr = ip->daddr, ip->daddr = from; // which changes no checksum
		MUST(write(fd, ip, ntohs(ip->tot_len))), TEXT(take(udp), "echo");
	}
}

static int flags_of(int fd) {
	struct ifreq request;
	MUST(ioctl(fd, TUNGETIFF, &request));
	return request.ifr_flags;
}

KIND(tap, "a TAP device with several queues, a virtio header and offloads") {
	int fds[3], flags[3], value, udp = MUST(socket(AF_INET, SOCK_DGRAM, 0));
	for (int i = 0; i < 3; i++)
		fds[i] = attach("kind-tap", IFF_TAP | IFF_MULTI_QUEUE | IFF_VNET_HDR);
	for (int i = 0; i < 3; i += 2)
		MUST(ioctl(fds[i], TUNSETQUEUE, &(struct ifreq){.ifr_flags = IFF_DETACH_QUEUE}));
	MUST(ioctl(fds[1], TUNSETVNETHDRSZ, &(int){12})), MUST(ioctl(fds[1], TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4));
	MUST(ioctl(fds[1], TUNSETSNDBUF, &(int){300000})), MUST(ioctl(fds[1], TUNSETOWNER, 7));
	run("sysctl -qw net.ipv6.conf.kind-tap.accept_dad=0 && ip link set kind-tap address 02:00:00:00:18:01 alias guest promisc on up &&"
	    "ip address add 198.18.2.1/24 broadcast + dev kind-tap");
	while (strstr(configuration("kind-tap"), "tentative") || !strstr(configuration("kind-tap"), "fe80::"))
		sched_yield();
	MUST(setsockopt(udp, SOL_SOCKET, SO_BINDTODEVICE, "kind-tap", 8)), MUST(setsockopt(udp, SOL_SOCKET, SO_BROADCAST, &(int){1}, sizeof(int)));
	for (int i = 0; i < 3; i++)
		flags[i] = flags_of(fds[i]);
	for (char *before = configuration("kind-tap"); moved();) {
		TEXT(configuration("kind-tap"), before), TEXT(content("/sys/class/net/kind-tap/owner"), "7\n"), TEXT(content("/sys/class/net/kind-tap/group"), "-1\n");
		for (int i = 0; i < 3; i++)
			SAME(flags_of(fds[i]), flags[i]);
		MUST(ioctl(fds[1], TUNGETSNDBUF, &value)), SAME(value, 300000);
		MUST(sendto(udp, "all", 3, 0, &(struct sockaddr_in){AF_INET, htons(7), {inet_addr("198.18.2.255")}}, sizeof(struct sockaddr_in)));
		enum { INFO = 4, VIRTIO = 12, ETHERNET = 14, NEEDS_CHECKSUM = 1 };
		char *ip = (char *)next_datagram(fds[1], INFO + VIRTIO + ETHERNET);
		TEXT(ip + sizeof(struct iphdr) + sizeof(struct udphdr), "all"), SAME(ip[-ETHERNET - VIRTIO], NEEDS_CHECKSUM);
	}
}

KIND(unattached_tun, "/dev/net/tun without a device") {
	for (int fd = NEED(open("/dev/net/tun", O_RDWR | O_NONBLOCK)); moved();)
		FAILS(ioctl(fd, TUNGETIFF, &(struct ifreq){0}), EBADFD), SAME(fcntl(fd, F_GETFL) & O_NONBLOCK, O_NONBLOCK);
}

// Each program below has an Ethernet protocol of its own on the loopback device.
static struct sockaddr_ll wire;

static void set(int fd, int name, int value) { MUST(setsockopt(fd, SOL_PACKET, name, &value, sizeof value)); }

static int packets(int protocol) {
	wire = (struct sockaddr_ll){AF_PACKET, htons(protocol), if_nametoindex("lo"), .sll_halen = 6};
	int fd = MUST(socket(AF_PACKET, SOCK_DGRAM, 0));
	MUST(bind(fd, (void *)&wire, sizeof wire));
	return fd;
}

static void send_number(int fd, int n) { MUST(sendto(fd, &n, sizeof n, 0, (void *)&wire, sizeof wire)); }

enum { BLOCKS = 7, FRAME = PAGE / 2, FRAMES = 2 * BLOCKS };

static char *ring(int fd, int version, int direction) {
	struct tpacket_req3 request = {PAGE, BLOCKS, FRAME, FRAMES, direction == PACKET_RX_RING ? 20 : 0};
	set(fd, PACKET_VERSION, version), MUST(setsockopt(fd, SOL_PACKET, direction, &request, sizeof request));
	return (char *)MUST(mmap(NULL, BLOCKS * PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0));
}

static void await(volatile uint32_t *status) {
	while (!(*status & TP_STATUS_USER))
		usleep(1000);
}

// Each move finds two unread frames, at another place of the ring.
static void receive_frames(int protocol, int version) {
	int fd = packets(protocol), sender = MUST(socket(AF_PACKET, SOCK_DGRAM, 0)), sent = 0, received = 0;
	for (char *frames = ring(fd, version, PACKET_RX_RING);; moved()) {
		for (int i = 0; i < 5; i++)
			send_number(sender, sent++);
		for (; received < sent - 2; received++) {
			char *frame = frames + received % FRAMES * FRAME;
			await((void *)frame);
			SAME(*(int *)(frame + (version == TPACKET_V1 ? ((struct tpacket_hdr *)frame)->tp_net : ((struct tpacket2_hdr *)frame)->tp_net)), received);
			*(volatile uint32_t *)frame = TP_STATUS_KERNEL;
		}
		await((void *)frames + (sent - 1) % FRAMES * FRAME);
	}
}

KIND(ring_v1, "a receive ring of TPACKET_V1 with unread frames") { receive_frames(0x8801, TPACKET_V1); }
KIND(ring_v2, "a receive ring of TPACKET_V2 with unread frames") { receive_frames(0x8802, TPACKET_V2); }

static int read_block(struct tpacket_block_desc *block, int expected) {
	await(&block->hdr.bh1.block_status);
	char *at = (char *)block + block->hdr.bh1.offset_to_first_pkt;
	for (int n = block->hdr.bh1.num_pkts; n > 0; n--, at += ((struct tpacket3_hdr *)at)->tp_next_offset)
		SAME(*(int *)(at + ((struct tpacket3_hdr *)at)->tp_net), expected++);
	block->hdr.bh1.block_status = TP_STATUS_KERNEL;
	return expected;
}

static void receive_blocks(int protocol, int unread) {
	int fd = packets(protocol), sender = MUST(socket(AF_PACKET, SOCK_DGRAM, 0)), sent = 0, received = 0, next = 0;
	for (char *blocks = ring(fd, TPACKET_V3, PACKET_RX_RING);;) {
		for (int i = 0; i < unread; i++) // the timeout closes each block
			send_number(sender, sent++), await(&((struct tpacket_block_desc *)(blocks + (next + i) % BLOCKS * PAGE))->hdr.bh1.block_status);
		moved();
		for (int round = 0; round < 2; round++) {
			if (round)
				send_number(sender, sent++);
			while (received < sent)
				received = read_block((void *)blocks + next++ % BLOCKS * PAGE, received);
		}
	}
}

KIND(ring_v3, "a receive ring of TPACKET_V3 with unread blocks, as tcpdump has") { receive_blocks(0x8803, 2); }
KIND(full_ring, "the same when it is full") { receive_blocks(0x8804, BLOCKS); }

KIND(open_block, "a block of TPACKET_V3 that the kernel is still filling") {
	int fd = packets(0x8805), sender = MUST(socket(AF_PACKET, SOCK_DGRAM, 0)), witness = packets(0x8805);
	set(fd, PACKET_VERSION, TPACKET_V3), MUST(setsockopt(fd, SOL_PACKET, PACKET_RX_RING, &(struct tpacket_req3){PAGE, BLOCKS, FRAME, FRAMES, 60000}, sizeof(struct tpacket_req3)));
	char *blocks = (char *)MUST(mmap(NULL, BLOCKS * PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0));
	for (int n = 0;; n++) {
		send_number(sender, n), take(witness);
		moved();
		SAME(read_block((void *)blocks + n % BLOCKS * PAGE, n), n + 1);
	}
}

KIND(send_ring, "a transmit ring with a frame that is not sent yet") {
	int receiver = packets(0x8806), fd = MUST(socket(AF_PACKET, SOCK_DGRAM, 0));
	char *frames = ring(fd, TPACKET_V2, PACKET_TX_RING);
	for (int n = 0;; n++) {
		struct tpacket2_hdr *frame = (void *)frames + n % FRAMES * FRAME;
		*(int *)((char *)frame + TPACKET2_HDRLEN - sizeof wire) = n, frame->tp_len = sizeof n, frame->tp_status = TP_STATUS_SEND_REQUEST;
		if (n % 5 == 4)
			moved();
		MUST(sendto(fd, NULL, 0, 0, (void *)&wire, sizeof wire)), SAME(*(int *)take(receiver), n);
	}
}

KIND(fanout, "packet sockets that share packets in a fanout group") {
	int group = 0x1818 | PACKET_FANOUT_LB << 16, sender = MUST(socket(AF_PACKET, SOCK_DGRAM, 0)), fds[2], value;
	for (int i = 0; i < 2; i++)
		set(fds[i] = packets(0x8807), PACKET_FANOUT, group);
	while (moved()) {
		send_number(sender, 1), send_number(sender, 2);
		SAME(*(int *)take(fds[0]) + *(int *)take(fds[1]), 3), SAME((ready(fds[0]) | ready(fds[1])) & POLLIN, 0);
		MUST(getsockopt(fds[1], SOL_PACKET, PACKET_FANOUT, &value, &(socklen_t){sizeof value})), SAME(value, group);
	}
}
