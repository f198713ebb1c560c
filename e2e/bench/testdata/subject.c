// The workloads of the benchmark, and the clock that measures their stops from inside.
//
// Built with -DPRELOAD as a shared object, it adds only the clock, as one thread, to another program.
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/membarrier.h>
#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/utsname.h>
#include <time.h>
#include <unistd.h>

// CLOCK_REALTIME is the one clock that a migration does not adjust.
static long now(void) {
	struct timespec t;
	clock_gettime(CLOCK_REALTIME, &t);
	return t.tv_sec * 1000000000L + t.tv_nsec;
}

// Prints "gap START LENGTH HOST", in nanoseconds, for each late wake-up and each change of host.
static void *watch(void *unused) {
	enum { TICK = 500000, LATE = 2000000 };
	struct utsname before, after;
	uname(&before);
	for (long last = now(), length = 0;;) {
		nanosleep(&(struct timespec){.tv_nsec = TICK}, NULL);
		uname(&after);
		long t = now();
		int moved = strcmp(before.nodename, after.nodename) != 0;
		// A freeze between uname and now shows its new host one turn late.
		if (moved && t - last < LATE && length > t - last)
			dprintf(1, "gap %ld %ld %s\n", last - length, length, after.nodename);
		else if (t - last >= LATE || moved)
			dprintf(1, "gap %ld %ld %s\n", last, t - last, after.nodename);
		length = t - last, last = t, before = after;
	}
	return unused;
}

#ifdef PRELOAD
__attribute__((constructor)) static void start(void) {
	pthread_t t;
	sigset_t all, old;
	unsetenv("LD_PRELOAD");
	sigfillset(&all);
	pthread_sigmask(SIG_SETMASK, &all, &old);
	pthread_create(&t, NULL, watch, NULL);
	pthread_sigmask(SIG_SETMASK, &old, NULL);
}
#else
#define MUST(x) ((x) ? (void)0 : (perror(#x), exit(1)))

static void spawn(void *(*run)(void *), long arg) {
	pthread_t t;
	pthread_attr_t a;
	pthread_attr_init(&a);
	pthread_attr_setstacksize(&a, 1 << 16);
	MUST(pthread_create(&t, &a, run, (void *)arg) == 0);
}

static void *tick(void *unused) {
	for (;;) usleep(5000);
	return unused;
}

static void *request(void *unused) {
	pthread_detach(pthread_self());
	usleep(20000);
	return unused;
}

// Starts a thread for each of 200 requests a second.
static void *churn(void *unused) {
	for (;; usleep(5000)) spawn(request, 0);
	return unused;
}

static void *echo(void *port) {
	int l = socket(AF_INET, SOCK_STREAM, 0), e = epoll_create1(0), one = 1;
	struct sockaddr_in at = {.sin_family = AF_INET, .sin_port = htons((long)port)};
	setsockopt(l, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one);
	MUST(bind(l, (void *)&at, sizeof at) == 0 && listen(l, 4096) == 0);
	epoll_ctl(e, EPOLL_CTL_ADD, l, &(struct epoll_event){EPOLLIN, {.fd = l}});
	dprintf(1, "ready\n");
	for (;;) {
		struct epoll_event ready[64];
		char data[256];
		for (int i = 0, n = epoll_wait(e, ready, 64, -1); i < n; i++) {
			int fd = ready[i].data.fd, got;
			if (fd == l) {
				fd = accept(l, NULL, NULL);
				epoll_ctl(e, EPOLL_CTL_ADD, fd, &(struct epoll_event){EPOLLIN, {.fd = fd}});
			} else if ((got = read(fd, data, sizeof data)) <= 0 || write(fd, data, got) != got) {
				close(fd);
			}
		}
	}
}

static char *touched(long bytes, int flags) {
	char *m = mmap(NULL, bytes, PROT_READ | PROT_WRITE, flags | MAP_ANONYMOUS, -1, 0);
	MUST(m != MAP_FAILED);
	return memset(m, 1, bytes);
}

// A third each: files, ends of pipes with data, and eventfds.
static void descriptors(int n) {
	for (int i = 0; i < n; i += 6) {
		char name[32];
		int ends[2];
		for (int j = 0; j < 2; j++) {
			sprintf(name, "file-%d", i + j);
			MUST(write(open(name, O_RDWR | O_CREAT, 0600), "data", 4) == 4);
			MUST(eventfd(i + j, 0) >= 0);
		}
		MUST(pipe(ends) == 0 && write(ends[1], "data", 4) == 4);
	}
}

// Each registration outlives its descriptor number, which the next one reuses.
static void stale_registrations(int n) {
	int e = epoll_create1(0);
	for (int i = 0; i < n; i++) {
		int fd = eventfd(0, 0);
		MUST(epoll_ctl(e, EPOLL_CTL_ADD, fd, &(struct epoll_event){EPOLLIN, {.u64 = i}}) == 0);
		MUST(dup2(fd, 100 + i) >= 0);
		close(fd);
	}
}

int main(int argc, char **argv) {
	const char *mode = argv[1];
	long n = atol(argv[2]);
	struct rlimit files;
	getrlimit(RLIMIT_NOFILE, &files);
	files.rlim_cur = files.rlim_max;
	setrlimit(RLIMIT_NOFILE, &files);
	touched(1 << 20, MAP_PRIVATE);

	if (!strcmp(mode, "threads")) {
		while (--n > 0) spawn(tick, 0);
	} else if (!strcmp(mode, "churn")) {
		for (spawn(churn, 0); --n > 0;) spawn(tick, 0);
	} else if (!strcmp(mode, "mapped")) {
		int fd = open("mapped", O_RDWR | O_CREAT, 0600);
		MUST(ftruncate(fd, 4096) == 0 && mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0) != MAP_FAILED);
		while (--n > 0) spawn(tick, 0);
	} else if (!strcmp(mode, "processes") || !strcmp(mode, "shared")) {
		long bytes = *mode == 's' ? 512L << 20 : 0;
		volatile char *m = bytes ? touched(bytes, MAP_SHARED) : NULL;
		int done[2];
		MUST(pipe(done) == 0);
		while (--n > 0) {
			if (fork() != 0) continue;
			for (long at = 0; at < bytes; at += 4096) (void)m[at];
			close(done[0]), close(done[1]);
			for (;;) pause();
		}
		close(done[1]);
		MUST(read(done[0], &n, 1) == 0);
		close(done[0]);
	} else if (!strcmp(mode, "descriptors")) {
		descriptors(n);
	} else if (!strcmp(mode, "private")) {
		touched(n << 20, MAP_PRIVATE);
	} else if (!strcmp(mode, "reserved")) {
		char *m = mmap(NULL, n << 30, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
		MUST(m != MAP_FAILED && mprotect(m, 1 << 20, PROT_READ | PROT_WRITE) == 0);
		memset(m, 1, 1 << 20);
	} else if (!strcmp(mode, "mappings")) {
		char *m = touched(n * 4096, MAP_PRIVATE);
		for (long i = 0; i < n; i += 2) MUST(mprotect(m + i * 4096, 4096, PROT_READ) == 0);
	} else if (!strcmp(mode, "epoll")) {
		stale_registrations(n);
	} else if (!strcmp(mode, "membarrier")) {
		spawn(tick, 0);
		MUST(syscall(SYS_membarrier, MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED, 0, 0) == 0);
		MUST(syscall(SYS_membarrier, MEMBARRIER_CMD_REGISTER_GLOBAL_EXPEDITED, 0, 0) == 0);
	} else if (!strcmp(mode, "echo")) {
		spawn(echo, n);
		watch(NULL);
	} else {
		return 2;
	}
	dprintf(1, "ready\n");
	watch(NULL);
}
#endif
