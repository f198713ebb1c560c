// Answers each datagram to port 7000 with its own content.
#include <netinet/in.h>

int main(void) {
	struct sockaddr_in at = {AF_INET, htons(7000)};
	int fd = socket(AF_INET, SOCK_DGRAM, 0);
	if (bind(fd, (void *)&at, sizeof at))
		return 1;
	for (char data[64];;) {
		socklen_t size = sizeof at;
		ssize_t n = recvfrom(fd, data, sizeof data, 0, (void *)&at, &size);
		if (n > 0)
			sendto(fd, data, n, 0, (void *)&at, size);
	}
}
