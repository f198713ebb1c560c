// io_uring, through its system calls. Like liburing, the programs keep their own copy of the queue's position.
#include "kind.h"
#include <dirent.h>
#include <linux/io_uring.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <sys/uio.h>

#define NO_SQARRAY (1U << 16)

static struct io_uring_params params;
static int ring, ends[2];
static char *queues;
static struct io_uring_sqe *entries;
static unsigned queued, seen;

#define SQ(name) ((_Atomic unsigned *)(queues + params.sq_off.name))
#define CQ(name) ((_Atomic unsigned *)(queues + params.cq_off.name))

static void set_up(unsigned count, unsigned flags) {
	params.flags = flags;
	long fd = syscall(SYS_io_uring_setup, count, &params);
	ring = NEED(fd);
	size_t bytes = params.cq_off.cqes + 32 * params.cq_entries + 4 * params.sq_entries;
	if (!(flags & IORING_SETUP_CQE32))
		bytes -= 16 * params.cq_entries;
	queues = (char *)MUST(mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, ring, IORING_OFF_SQ_RING));
	bytes = params.sq_entries * (flags & IORING_SETUP_SQE128 ? 128 : 64);
	entries = (void *)MUST(mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, ring, IORING_OFF_SQES));
	for (unsigned i = 0; i < params.sq_entries && !(flags & NO_SQARRAY); i++)
		SQ(array)[i] = i;
}

static long enter(unsigned submit, unsigned wait) {
	return syscall(SYS_io_uring_enter, ring, submit, wait, IORING_ENTER_GETEVENTS | IORING_ENTER_SQ_WAKEUP, NULL, 0);
}

static void enrol(unsigned opcode, void *argument, unsigned count) { NEED(syscall(SYS_io_uring_register, ring, opcode, argument, count)); }

#define QUEUE(...) queue((struct io_uring_sqe){__VA_ARGS__})
#define SUBMIT(...) (QUEUE(__VA_ARGS__), MUST(enter(1, 0)))
static void queue(struct io_uring_sqe entry) {
	entries[queued % params.sq_entries * (params.flags & IORING_SETUP_SQE128 ? 2 : 1)] = entry;
	*SQ(tail) = ++queued;
}

static struct io_uring_cqe reap(void) {
	while (*CQ(tail) == seen)
		MUST(enter(0, 1));
	struct io_uring_cqe *all = (void *)(queues + params.cq_off.cqes);
	struct io_uring_cqe one = all[seen % params.cq_entries * (params.flags & IORING_SETUP_CQE32 ? 2 : 1)];
	*CQ(head) = ++seen;
	return one;
}

#define REAPS(data, result)                                                                                \
	do {                                                                                                   \
		struct io_uring_cqe one = reap();                                                                  \
		SAME(one.user_data, data), SAME(one.res, result);                                                  \
	} while (0)
#define QUIET() (MUST(enter(0, 0)), SAME(*CQ(tail), seen), SAME(*SQ(head), queued))

static void spin(unsigned rounds) {
	while (rounds--) {
		for (unsigned i = 0; i < params.sq_entries; i++)
			QUEUE(.user_data = i);
		MUST(enter(params.sq_entries, 0));
		for (unsigned i = 0; i < params.sq_entries; i++)
			REAPS(i, 0);
		while (*SQ(head) != queued) // an SQPOLL thread publishes this last
			sched_yield();
	}
}

// serves keeps a poll pending and a completion unread during each move.
static void serves(unsigned count, unsigned flags, unsigned rounds) {
	set_up(count, flags), spin(rounds), MUST(pipe(ends));
	for (;;) {
		SUBMIT(.opcode = IORING_OP_POLL_ADD, .fd = ends[0], .poll32_events = POLLIN, .user_data = 1);
		SUBMIT(.user_data = 2);
		moved();
		REAPS(2, 0);
		QUIET(), put(ends[1], "x");
		REAPS(1, POLLIN);
		TEXT(take(ends[0]), "x"), spin(3);
	}
}

static int threads_named(const char *prefix) {
	int count = 0;
	DIR *all = opendir("/proc/self/task");
	for (struct dirent *e; (e = readdir(all));)
		count += e->d_name[0] != '.' && !strncmp(status(atoi(e->d_name), "Name"), prefix, strlen(prefix));
	closedir(all);
	return count;
}

KIND(uring, "io_uring with a pending poll and an unread completion") { serves(4, 0, 5); }
KIND(uring_veteran, "a ring that has served a million requests") { serves(256, 0, 4000); }
KIND(uring_large_entries, "a ring with large entries") { serves(4, IORING_SETUP_SQE128 | IORING_SETUP_CQE32, 5); }
KIND(uring_no_array, "a ring without an index array") { serves(4, NO_SQARRAY | IORING_SETUP_COOP_TASKRUN, 5); }
KIND(uring_deferred, "a ring with a single issuer and deferred work") { serves(8, IORING_SETUP_SINGLE_ISSUER | IORING_SETUP_DEFER_TASKRUN, 3000); }

KIND(uring_sqpoll, "a ring whose SQPOLL thread has the user's credentials") {
	store("private", ""), MUST(chmod("private", 0600));
	MUST(setuid(1234)), set_up(8, IORING_SETUP_SQPOLL), spin(5);
	while (moved()) {
		SUBMIT(.opcode = IORING_OP_OPENAT, .fd = AT_FDCWD, .addr = (long)"private", .user_data = 1);
		REAPS(1, -EACCES);
		SAME(threads_named("iou-sqp"), 1);
	}
}

KIND(uring_sqpoll_poll, "a poll of an SQPOLL thread") { params.sq_thread_idle = 10, serves(8, IORING_SETUP_SQPOLL, 5); }

KIND(uring_unsubmitted, "entries that are queued but not submitted") {
	for (set_up(4, 0), MUST(pipe(ends));;) {
		QUEUE(.opcode = IORING_OP_WRITE, .flags = IOSQE_IO_LINK, .fd = ends[1], .addr = (long)"one", .len = 3, .user_data = 1);
		QUEUE(.user_data = 2);
		moved();
		SAME(ready(ends[0]), 0), SAME(enter(2, 2), 2), TEXT(take(ends[0]), "one");
		REAPS(1, 3);
		REAPS(2, 0);
	}
}

KIND(uring_overflow, "completions that the queue has no room for") {
	for (set_up(2, 0);;) {
		for (int i = 0; i < 11; i++)
			SUBMIT(.opcode = IORING_OP_FILES_UPDATE, .len = 1, .user_data = i);
		moved();
		SAME(*SQ(flags), IORING_SQ_CQ_OVERFLOW);
		for (int i = 0; i < 11; i++)
			REAPS(i, -ENXIO);
		SUBMIT(.flags = IOSQE_IO_DRAIN, .user_data = 20);
		REAPS(20, 0);
		QUIET();
	}
}

KIND(uring_skipped, "a ring with more submissions than completions") {
	for (set_up(4, 0);; QUIET(), spin(1)) {
		for (int i = 0; i < 5000; i++)
			SUBMIT(.flags = IOSQE_CQE_SKIP_SUCCESS);
		moved();
	}
}

KIND(uring_multishot, "a multishot poll, with more completions than submissions") {
	set_up(4, IORING_SETUP_SINGLE_ISSUER | IORING_SETUP_DEFER_TASKRUN), MUST(pipe(ends));
	SUBMIT(.opcode = IORING_OP_POLL_ADD, .fd = ends[0], .poll32_events = POLLIN, .len = IORING_POLL_ADD_MULTI, .user_data = 7);
	do
		for (int i = 0; i < 20; i++) {
			QUIET(), put(ends[1], "x");
			struct io_uring_cqe one = reap();
			SAME(one.user_data, 7), SAME(one.flags, IORING_CQE_F_MORE), take(ends[0]);
		}
	while (moved());
}

KIND(uring_registered, "registered files, buffers and eventfd, with tags") {
	static char buffer[2 * PAGE];
	int event = MUST(eventfd(0, 0)), files[] = {-1, file("f", "content")};
	uint64_t tags[] = {0, 9}, count;
	set_up(4, 0);
	enrol(IORING_REGISTER_BUFFERS, &(struct iovec){buffer + 5, PAGE}, 1);
	enrol(IORING_REGISTER_FILES2, &(struct io_uring_rsrc_register){.nr = 2, .data = (long)files, .tags = (long)tags}, 32);
	enrol(IORING_REGISTER_EVENTFD, &event, 1);
	while (moved()) {
		memset(buffer, 0, sizeof buffer), SAME(ready(event) & POLLIN, 0);
		SUBMIT(.opcode = IORING_OP_READ_FIXED, .flags = IOSQE_FIXED_FILE, .fd = 1, .addr = (long)buffer + 5, .len = PAGE, .user_data = 1);
		REAPS(1, 7);
		TEXT(buffer + 5, "content");
		enrol(IORING_REGISTER_FILES_UPDATE2, &(struct io_uring_rsrc_update2){.offset = 1, .data = (long)&files[1], .tags = (long)&tags[1], .nr = 1}, 32);
		REAPS(9, 0);
		MUST(read(event, &count, sizeof count));
	}
}

// fills_pinned has the kernel write to each page of a registered buffer in turn, and checks its previous write.
static void *fills_pinned(void *unused) {
	enum { PAGES = 64 };
	static unsigned buffer[PAGES][PAGE / 4], expected[PAGES];
	enrol(IORING_REGISTER_BUFFERS, &(struct iovec){buffer, sizeof buffer}, 1);
	for (unsigned n = 1;; n++, usleep(2000)) {
		SAME(buffer[n % PAGES][PAGE / 8], expected[n % PAGES]);
		MUST(pwrite(ends[0], &n, 4, 0));
		SUBMIT(.opcode = IORING_OP_READ_FIXED, .fd = ends[0], .addr = (long)&buffer[n % PAGES][PAGE / 8], .len = 4, .user_data = n);
		REAPS(n, 4);
		expected[n % PAGES] = n;
	}
	return unused;
}

// writes keeps requests in flight on worker threads.
static void *writes(void *unused) {
	for (unsigned n = 1, back;; n++, usleep(1000)) {
		QUEUE(.opcode = IORING_OP_WRITE, .flags = IOSQE_ASYNC | IOSQE_IO_LINK, .fd = ends[0], .addr = (long)&n, .len = 4, .user_data = 1);
		QUEUE(.opcode = IORING_OP_FSYNC, .flags = IOSQE_IO_LINK, .fd = ends[0], .user_data = 2);
		QUEUE(.opcode = IORING_OP_READ, .flags = IOSQE_ASYNC, .fd = ends[0], .addr = (long)&back, .len = 4, .user_data = 3);
		SAME(enter(3, 0), 3);
		REAPS(1, 4);
		REAPS(2, 0);
		REAPS(3, 4);
		SAME(back, n);
	}
	return unused;
}

static void keeps_running(void *(*work)(void *)) {
	pthread_t worker;
	set_up(4, 0), ends[0] = file("f", "");
	SAME(pthread_create(&worker, NULL, work, NULL), 0);
	while (moved())
		for (unsigned from = *CQ(tail); *CQ(tail) - from < 70;)
			usleep(1000);
}

KIND(uring_pinned, "a registered buffer that the kernel writes during pre-copy") { keeps_running(fills_pinned); }
KIND(uring_workers, "disk requests in flight on worker threads") { keeps_running(writes); }

static void *waits(void *unused) {
	for (;;) {
		SUBMIT(.opcode = IORING_OP_POLL_ADD, .fd = ends[0], .poll32_events = POLLIN, .user_data = 1);
		SAME(enter(0, 1), 0), SAME(*CQ(tail), seen + 1);
		REAPS(1, POLLIN);
		take(ends[0]), put(ends[0], "woken");
	}
	return unused;
}

KIND(uring_blocked, "a thread that is blocked in io_uring_enter") {
	pthread_t waiter;
	set_up(4, 0), MUST(socketpair(AF_UNIX, SOCK_STREAM, 0, ends));
	SAME(pthread_create(&waiter, NULL, waits, NULL), 0);
	while (moved())
		SAME(ready(ends[1]) & POLLIN, 0), put(ends[1], "x"), TEXT(take(ends[1]), "woken");
}

KIND(uring_watched, "a ring in an epoll set, with a duplicate, a registered descriptor and mlockall") {
	struct epoll_event event = {.events = EPOLLIN, .data.u64 = 5};
	int set = MUST(epoll_create1(0));
	set_up(4, 0), MUST(epoll_ctl(set, EPOLL_CTL_ADD, ring, &event));
	enrol(IORING_REGISTER_RING_FDS, &(struct io_uring_rsrc_update){.offset = 3, .data = ring}, 1);
	ring = MUST(dup(ring)), MUST(mlockall(MCL_FUTURE | MCL_ONFAULT));
	while (moved()) {
		SAME(epoll_wait(set, &event, 1, 0), 0), QUEUE(.user_data = 1);
		SAME(syscall(SYS_io_uring_enter, 3, 1, 0, IORING_ENTER_REGISTERED_RING, NULL, 0), 1);
		SAME(epoll_wait(set, &event, 1, 0), 1), SAME(event.data.u64, 5);
		REAPS(1, 0);
		long before = atol(status(getpid(), "VmLck"));
		MUST(mmap(NULL, PAGE, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0));
		SAME(atol(status(getpid(), "VmLck")) > before, true);
	}
}

KIND(uring_inherited, "a ring that a child has inherited") {
	set_up(4, 0);
	pid_t other = child(NULL);
	while (moved()) {
		spin(1);
		TEXT(field(content(format("/proc/%d/fdinfo/%d", other, ring)), "CqTail"), format("%u", seen));
		SAME(access(format("/proc/%d/map_files/%lx-%lx", other, (long)queues, (long)queues + PAGE), F_OK), 0);
	}
}

KIND(uring_disabled, "a ring that is not enabled yet") {
	set_up(4, IORING_SETUP_R_DISABLED | IORING_SETUP_SINGLE_ISSUER), QUEUE(.user_data = 1);
	moved();
	FAILS(enter(1, 0), EBADFD), enrol(IORING_REGISTER_ENABLE_RINGS, NULL, 0), SAME(enter(1, 1), 1);
	REAPS(1, 0);
	while (moved())
		spin(1);
}
