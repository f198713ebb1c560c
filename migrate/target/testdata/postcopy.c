// Changes its address space while its pages are still on the source, and checks every page.
// Each step waits for a file in the directory argv[1], and reports by creating another.
// An optional argv[2] selects a scenario.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <linux/userfaultfd.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

enum { PAGE = 4096, WORDS = PAGE / 8, PAGES = 256, THREADS = 3, ZERO = 0 };
#define SIZE ((size_t)PAGES * PAGE)

static void say(const char *name) { close(open(name, O_CREAT | O_WRONLY, 0644)); }

static void await(const char *name) {
	while (access(name, F_OK) != 0)
		usleep(2000);
}

static void must(int ok, const char *what) {
	if (ok)
		return;
	fprintf(stderr, "failed: %s\n", what);
	say("failed");
	_exit(1);
}

// Every eighth page stays untouched, and every seventh is written with zeros.
static uint64_t word(uint64_t tag, size_t page, size_t i) {
	return tag == ZERO || page % 8 == 5 || page % 7 == 3 ? 0 : (tag << 32 | page << 10 | i) * 0x9e3779b97f4a7c15;
}

static uint64_t *reserve(size_t size) {
	char *p = mmap(NULL, size + 2 * PAGE, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	must(p != MAP_FAILED, "mmap");
	return (uint64_t *)(p + PAGE);
}

static uint64_t *make(uint64_t tag, size_t pages, int advice) {
	uint64_t *p = reserve(pages * PAGE);
	must(mprotect(p, pages * PAGE, PROT_READ | PROT_WRITE) == 0, "mprotect");
	madvise(p, pages * PAGE, advice);
	for (size_t page = 0; page < pages; page++)
		for (size_t i = 0; i < WORDS && page % 8 != 5; i++)
			p[page * WORDS + i] = word(tag, page, i);
	return p;
}

static void check(const uint64_t *p, uint64_t tag, size_t first, size_t end, const char *what) {
	for (size_t page = first; page < end; page++)
		for (size_t i = 0; i < WORDS; i++)
			must(p[page * WORDS + i] == word(tag, page, i), what);
}

// The threads move their blocks to and fro, into the gaps that the others leave.
static void *shuffle(void *block) {
	uint64_t **p = block;
	size_t size = SIZE;
	for (int i = 0; i < 20; i++, size += PAGE) {
		*p = mremap(*p, size, size + PAGE, MREMAP_MAYMOVE);
		must(*p != MAP_FAILED, "mremap in a thread");
	}
	return NULL;
}

// The kernel reports a call to each affected userfaultfd in turn, lowest address first. Registering
// a lower page with a second one therefore delays the pager's event until the test reads GATE.
enum { GATE = 100 };

static pthread_t start_delayed(void *(*call)(void *), uint64_t *block, uint64_t *page, uint64_t event) {
	struct uffdio_api api = {.api = UFFD_API, .features = event};
	struct uffdio_register range = {.range = {(uintptr_t)page, PAGE}, .mode = UFFDIO_REGISTER_MODE_MISSING};
	must(mmap(page, PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == page, "mmap");
	must(dup2(syscall(SYS_userfaultfd, O_NONBLOCK), GATE) == GATE, "userfaultfd");
	must(ioctl(GATE, UFFDIO_API, &api) == 0 && ioctl(GATE, UFFDIO_REGISTER, &range) == 0, "registering the gate");
	pthread_t thread;
	must(pthread_create(&thread, NULL, call, block) == 0, "pthread_create");
	must(poll(&(struct pollfd){GATE, POLLIN}, 1, -1) == 1, "poll");
	return thread;
}

static void *unmap_block(void *block) {
	must(munmap((char *)block - PAGE, PAGE + SIZE) == 0, "munmap");
	return NULL;
}

static int new_session;

static void *check_in_child(void *block) {
	int status, child = syscall(SYS_fork);
	if (child == 0) {
		must(!new_session || setsid() > 0, "setsid");
		say("forked");
		await("check");
		check(block, 1, 0, PAGES, "the child's copy");
		_exit(0);
	}
	must(waitpid(child, &status, 0) == child, "waitpid");
	if (status == SIGKILL) // a lost tree is killed in any order
		pause();
	must(status == 0, "the child");
	return NULL;
}

static void *discard_forever(void *page) {
	for (;;)
		madvise(page, PAGE, MADV_DONTNEED);
}

static uint64_t *move(uint64_t *from, size_t size, uint64_t *to) {
	must(mremap(from, size, size, MREMAP_MAYMOVE | MREMAP_FIXED, to) == to, "mremap");
	return to;
}

// Forks as soon as a mapping appears at the block. Until then it touches no missing page.
static void *fork_after_move(void *block) {
	unsigned char resident;
	mincore(block, PAGE, &resident); // touches errno
	usleep(1);
	say("watching");
	while (mincore(block, PAGE, &resident) != 0)
		usleep(2000);
	return check_in_child(block);
}

// The kernel accesses the following objects without waiting for their pages. Each has a page to
// itself, and its address is computed on use, so that no stale register points to it.
static char *volatile objects;
static volatile int prepared;

static void *object(int n) { return objects + (4 * n + 4) * PAGE; }

static int resident(void *page) {
	unsigned char state;
	must(mincore(page, PAGE, &state) == 0, "mincore");
	return state & 1;
}

static void init_mutex(pthread_mutex_t *mutex, int protocol, int robust) {
	pthread_mutexattr_t how;
	pthread_mutexattr_init(&how);
	pthread_mutexattr_setprotocol(&how, protocol);
	pthread_mutexattr_setrobust(&how, robust);
	must(pthread_mutex_init(mutex, &how) == 0 && pthread_mutex_lock(mutex) == 0, "a new mutex");
}

static void *wait_for_mutex(void *unused) {
	must(pthread_mutex_lock(object(0)) == 0, "waiting for the mutex");
	return unused;
}

// Leaves the mutex's address in the signal frame and in no register.
static void wait_in_handler(int signal) {
	__asm__ volatile("xor %%ebx, %%ebx; xor %%ebp, %%ebp; xor %%r12d, %%r12d; xor %%r13d, %%r13d; xor %%r14d, %%r14d; xor %%r15d, %%r15d"
			 : : : "rbx", "rbp", "r12", "r13", "r14", "r15");
	prepared = signal;
	await("change");
}

static void *exit_with_mutexes(void *unused) {
	for (int i = 0; i < 3; i++)
		init_mutex(object(i), i == 1 ? PTHREAD_PRIO_INHERIT : PTHREAD_PRIO_NONE, PTHREAD_MUTEX_ROBUST);
	prepared = 1;
	await("change");
	return unused;
}

static void move_arguments(void) {
	extern char __executable_start, etext, edata;
	uintptr_t at = (uintptr_t)strcpy(object(0), "title"), end = (uintptr_t)sbrk(0);
	struct prctl_mm_map map = {
		(uintptr_t)&__executable_start, (uintptr_t)&etext, (uintptr_t)&etext, (uintptr_t)&edata, end, end,
		(uintptr_t)&map, at, at + 6, at + 6, at + 6, .exe_fd = -1,
	};
	must(prctl(PR_SET_MM, PR_SET_MM_MAP, &map, sizeof map, 0) == 0, "PR_SET_MM_MAP");
}

static __attribute__((noinline)) pthread_t prepare_access(const char *name) {
	pthread_t thread = 0;
	objects = (char *)make(1, PAGES, MADV_NOHUGEPAGE);
	if (strcmp(name, "robust list") == 0) {
		must(pthread_create(&thread, NULL, exit_with_mutexes, NULL) == 0, "pthread_create");
	} else if (strcmp(name, "command line") == 0) {
		move_arguments();
		prepared = 1;
	} else {
		init_mutex(object(0), PTHREAD_PRIO_INHERIT, PTHREAD_MUTEX_STALLED);
		must(pthread_create(&thread, NULL, wait_for_mutex, NULL) == 0, "pthread_create");
		while (!(*(volatile uint32_t *)object(0) & FUTEX_WAITERS))
			usleep(2000);
		if (strcmp(name, "priority mutex") == 0)
			prepared = 1;
		else
			must(signal(SIGUSR1, wait_in_handler) != SIG_ERR && pthread_kill(thread, SIGUSR1) == 0, "interrupting the waiter");
	}
	while (!prepared)
		usleep(2000);
	return thread;
}

static void kernel_access(const char *name) {
	pthread_t thread = prepare_access(name);
	say("ready");
	await("change");
	must(!resident(object(40)), "other pages are missing");
	if (strcmp(name, "robust list") == 0) {
		pthread_join(thread, NULL);
		for (int i = 0; i < 3; i++)
			must(pthread_mutex_trylock(object(i)) == EOWNERDEAD, "the mutex of an exited thread");
	} else if (strcmp(name, "command line") == 0) {
		char line[8] = "";
		must(read(open("/proc/self/cmdline", O_RDONLY), line, sizeof line) == 6 && strcmp(line, "title") == 0, "the command line");
	} else {
		must(resident(object(0)), "the mutex has arrived");
		must(pthread_mutex_unlock(object(0)) == 0 && pthread_join(thread, NULL) == 0, "handing over the mutex");
	}
	say("checked");
	pause();
}

static void wipe_and_fork(uint64_t *block) {
	must(madvise(block + 16 * WORDS, 16 * PAGE, MADV_WIPEONFORK) == 0, "madvise");
	int status, child = fork();
	if (child == 0) {
		say("forked");
		await("check");
		check(block, 1, 0, 16, "the child's copy below the wiped pages");
		check(block, ZERO, 16, 32, "the wiped pages");
		check(block, 1, 32, 48, "the child's copy above the wiped pages");
		_exit(0);
	}
	say("changed");
	must(waitpid(child, &status, 0) == child && status == 0, "the child");
	check(block, 1, 0, 48, "the parent's copy");
}

static void scenario(const char *name) {
	uint64_t *a = make(1, PAGES, MADV_NORMAL), *b = make(2, PAGES, MADV_NORMAL), *c = reserve(SIZE);
	pthread_t thread;
	int memory = strcmp(name, "memory file") == 0 ? open("/proc/self/mem", O_RDONLY) : -1;
	say("ready");
	await("change");
	if (strcmp(name, "late munmap") == 0) {
		thread = start_delayed(unmap_block, a, a - WORDS, UFFD_FEATURE_EVENT_UNMAP);
		b = move(move(b, SIZE, a), SIZE, c);
	} else if (strcmp(name, "late munmap of a grown mapping") == 0) {
		must(munmap(a + WORDS, SIZE - PAGE) == 0 && mremap(a, PAGE, SIZE, 0) == a, "growing in place");
		thread = start_delayed(unmap_block, a, a - WORDS, UFFD_FEATURE_EVENT_UNMAP);
		b = move(b, SIZE, a);
	} else if (strcmp(name, "late fork") == 0) {
		thread = start_delayed(check_in_child, a, (uint64_t *)0x100000, UFFD_FEATURE_EVENT_FORK);
		must(madvise(a, SIZE / 2, MADV_DONTNEED) == 0 && munmap(a, SIZE) == 0, "discarding");
	} else if (strcmp(name, "fork during mremap") == 0) {
		must(munmap(c, SIZE) == 0 && pthread_create(&thread, NULL, fork_after_move, c) == 0, "pthread_create");
		say("waiting");
		await("move");
		move(a, SIZE, c);
	} else if (memory >= 0) {
		uint64_t got;
		must(pread(memory, &got, 8, (uintptr_t)(a + 9 * WORDS)) == 8 && got == word(1, 9, 0), "reading /proc/self/mem");
		thread = 0;
	} else if (strcmp(name, "wipe on fork") == 0) {
		wipe_and_fork(a);
		thread = 0;
	} else if (strcmp(name, "fork") == 0 || strcmp(name, "setsid") == 0) {
		new_session = strcmp(name, "setsid") == 0;
		must(pthread_create(&thread, NULL, check_in_child, a) == 0, "pthread_create");
	} else {
		must(strcmp(name, "endless events") == 0, "the scenario's name");
		for (int i = 0; i < 8; i++)
			must(pthread_create(&thread, NULL, discard_forever, a + i * WORDS) == 0, "pthread_create");
		thread = 0;
	}
	say("changed");
	await("check");
	check(b, 2, PAGES - 8, PAGES, name);
	if (thread)
		pthread_join(thread, NULL);
	say("checked");
	pause();
}

int main(int argc, char **argv) {
	must(argc >= 2 && chdir(argv[1]) == 0, "chdir");
	if (argc == 3 && strncmp(argv[2], "kernel: ", 8) == 0)
		kernel_access(argv[2] + 8);
	if (argc == 3)
		scenario(argv[2]);
	uint64_t *forked = make(1, PAGES, MADV_NORMAL), *moved = make(2, PAGES, MADV_NORMAL), *shrunk = make(3, PAGES, MADV_NORMAL);
	uint64_t *dropped = make(4, PAGES, MADV_NORMAL), *sent = make(5, PAGES, MADV_NORMAL), *wiped = make(6, 8, MADV_WIPEONFORK);
	uint64_t *huge = make(7, 5 * PAGES, MADV_HUGEPAGE), *split = make(8, PAGES, MADV_NORMAL), *blocks[THREADS];
	for (int i = 0; i < THREADS; i++)
		blocks[i] = make(10 + i, PAGES, MADV_NORMAL);
	say("ready");

	await("change");
	pid_t child = fork();
	if (child == 0) {
		await("check");
		check(forked, 1, 0, PAGES, "the child's copy");
		check(dropped, 4, 0, PAGES, "the child's copy of what the parent dropped");
		check(wiped, ZERO, 0, 8, "MADV_WIPEONFORK in the child");
		_exit(0);
	}
	moved = mremap(moved, SIZE, 2 * SIZE, MREMAP_MAYMOVE | MREMAP_FIXED, reserve(2 * SIZE));
	must(moved != MAP_FAILED, "mremap");
	must(munmap((char *)shrunk + SIZE / 2, SIZE / 2) == 0 && mremap(shrunk, SIZE / 2, SIZE, 0) == shrunk, "growing in place");
	must(madvise(dropped, SIZE / 2, MADV_DONTNEED) == 0, "madvise");
	must(mprotect(split + 9 * WORDS, 3 * PAGE, PROT_READ) == 0, "mprotect");
	pthread_t threads[THREADS];
	for (int i = 0; i < THREADS; i++)
		must(pthread_create(&threads[i], NULL, shuffle, &blocks[i]) == 0, "pthread_create");
	for (int i = 0; i < THREADS; i++)
		pthread_join(threads[i], NULL);
	say("changed");

	await("check");
	int file = open("copy", O_CREAT | O_RDWR, 0644), status;
	uint64_t *copy = make(ZERO, PAGES, MADV_NORMAL);
	must(write(file, sent, SIZE) == SIZE && pread(file, copy, SIZE, 0) == SIZE, "a system call on missing pages");
	check(copy, 5, 0, PAGES, "what the kernel has read");
	check(moved, 2, 0, PAGES, "moved pages");
	check(moved, ZERO, PAGES, 2 * PAGES, "the growth of a moved mapping");
	check(shrunk, 3, 0, PAGES / 2, "the rest of a shrunk mapping");
	check(shrunk, ZERO, PAGES / 2, PAGES, "unmapped and regrown pages");
	check(dropped, ZERO, 0, PAGES / 2, "dropped pages");
	check(dropped, 4, PAGES / 2, PAGES, "pages behind dropped ones");
	check(wiped, 6, 0, 8, "MADV_WIPEONFORK in the parent");
	check(huge, 7, 0, 5 * PAGES, "huge pages");
	check(split, 8, 0, PAGES, "a split mapping");
	for (int i = 0; i < THREADS; i++)
		check(blocks[i], 10 + i, 0, PAGES, "pages that threads moved concurrently");
	must(waitpid(child, &status, 0) == child && status == 0, "the child");
	check(forked, 1, 0, PAGES, "the parent's copy");
	say("checked");
	pause();
}
