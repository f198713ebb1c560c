// Memory, and what System V and POSIX have for processes to talk by.
#include "kind.h"
#include <linux/aio_abi.h>
#include <mqueue.h>
#include <semaphore.h>
#include <sys/msg.h>
#include <sys/sem.h>
#include <sys/shm.h>

// map maps four pages, of no file if fd is -1.
static char *map(int flags, int fd) {
	return (char *)MUST(mmap(NULL, 4 * PAGE, PROT_READ | PROT_WRITE, flags | (fd < 0 ? MAP_ANONYMOUS : 0), fd, 0));
}

static int sized(int fd) { return MUST(ftruncate(MUST(fd), 4 * PAGE)), fd; }
static bool readable(const void *at) { return !access(at, F_OK) || errno != EFAULT; }

// about is smaps from the mapping on that begins at an address.
static char *about(const void *at) {
	char *found = strstr(format("\n%s", content("/proc/self/smaps")), format("\n%lx-", (long)at));
	SAME(!found, false);
	return found + 1;
}

// apart is a page with something in it that is a mapping by itself.
static char *apart(int flags) {
	char *m = map(MAP_PRIVATE | flags, -1);
	mprotect(m, PAGE, PROT_NONE), mprotect(m + 2 * PAGE, 2 * PAGE, PROT_NONE);
	return strcpy(m + PAGE, "content");
}

static void flagged(char *m, const char *flag) {
	do
		SAME(!strstr(field(about(m), "VmFlags"), flag), false), TEXT(m, "content");
	while (moved());
}

static void advised(int advice, const char *flag) {
	char *m = apart(0);
	NEED(madvise(m, PAGE, advice)), flagged(m, flag);
}

KIND(thp, "MADV_HUGEPAGE") { advised(MADV_HUGEPAGE, "hg"); }
KIND(small_pages, "MADV_NOHUGEPAGE") { advised(MADV_NOHUGEPAGE, "nh"); }
KIND(ksm, "MADV_MERGEABLE") { advised(MADV_MERGEABLE, "mg"); }
KIND(dont_fork, "MADV_DONTFORK") { advised(MADV_DONTFORK, "dc"); }
KIND(dont_dump, "MADV_DONTDUMP") { advised(MADV_DONTDUMP, "dd"); }
KIND(wipe_on_fork, "MADV_WIPEONFORK") { advised(MADV_WIPEONFORK, "wf"); }
KIND(sequential, "MADV_SEQUENTIAL") { advised(MADV_SEQUENTIAL, "sr"); }
KIND(no_reserve, "MAP_NORESERVE") { flagged(apart(MAP_NORESERVE), "nr"); }
KIND(locked, "locked memory") { flagged(apart(MAP_LOCKED), "lo"); }

KIND(lock_future, "memory that is locked when it is mapped") {
	MUST(mlockall(MCL_FUTURE));
	while (moved())
		SAME(!strstr(field(about(apart(0)), "VmFlags"), "lo"), false);
}

KIND(sealed, "mseal") {
	char *m = apart(0);
	NEED(syscall(462, m, PAGE, 0L));
	while (moved())
		FAILS(munmap(m, PAGE), EPERM), TEXT(m, "content");
}

KIND(named, "the name of anonymous memory") {
	char *m = apart(0);
	NEED(prctl(PR_SET_VMA, (long)PR_SET_VMA_ANON_NAME, m, PAGE, "my own"));
	while (moved())
		SAME(!strstr(strtok(about(m), "\n"), "[anon:my own]"), false);
}

KIND(guard, "guard pages") {
	char *m = map(MAP_PRIVATE, -1);
	NEED(madvise(m + PAGE, PAGE, 102)); // MADV_GUARD_INSTALL
	while (moved())
		SAME(readable(m), true), SAME(readable(m + PAGE), false), SAME(readable(m + 2 * PAGE), true);
}

KIND(guard_shared, "guard pages in shared memory and in mapped files") {
	int fd = sized(file("mapped", ""));
	char *all[] = {map(MAP_SHARED, -1), map(MAP_SHARED, fd), map(MAP_PRIVATE, fd)};
	for (int i = 0; i < 3; i++)
		NEED(madvise(all[i] + PAGE, PAGE, 102));
	while (moved())
		for (int i = 0; i < 3; i++)
			SAME(readable(all[i]), true), SAME(readable(all[i] + PAGE), false);
}

// Each chunk has its own page table. Chunks that are in use have no guards.
enum { CHUNKS = 512, CHUNK = 2 << 20 };
static char *arena;
static bool in_use[CHUNKS];
static pthread_mutex_t arena_lock = PTHREAD_MUTEX_INITIALIZER;

static void *cycle_chunks(void *unused) {
	for (int i = 0;; i = (i + 1) % CHUNKS, usleep(10000)) {
		pthread_mutex_lock(&arena_lock);
		char *chunk = arena + (long)i * CHUNK;
		SAME(readable(chunk + PAGE), in_use[i]);
		in_use[i] = !in_use[i];
		MUST(madvise(chunk, CHUNK, in_use[i] ? 103 : 102)); // MADV_GUARD_REMOVE
		if (in_use[i] && i % 3 == 0)
			*chunk = 1;
		if (in_use[i] && i % 3 == 1)
			MUST(madvise(chunk, CHUNK, MADV_DONTNEED)); // may free the page table
		pthread_mutex_unlock(&arena_lock);
	}
	return unused;
}

KIND(guard_changes, "guard pages that are removed and installed during pre-copy") {
	arena = (char *)MUST(mmap(NULL, (long)CHUNKS * CHUNK, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0));
	madvise(arena, (long)CHUNKS * CHUNK, MADV_NOHUGEPAGE);
	for (int i = 0; i < CHUNKS; i++)
		if (!(in_use[i] = i % 2))
			NEED(madvise(arena + (long)i * CHUNK, CHUNK, 102));
	pthread_t cycler;
	SAME(pthread_create(&cycler, NULL, cycle_chunks, NULL), 0);
	while (moved()) {
		pthread_mutex_lock(&arena_lock);
		for (int i = 0; i < CHUNKS; i++)
			SAME(readable(arena + (long)i * CHUNK + PAGE), in_use[i]);
		pthread_mutex_unlock(&arena_lock);
	}
}

KIND(no_access, "content that may not be read") {
	for (char *m = apart(0);;) {
		mprotect(m, PAGE, PROT_NONE);
		moved();
		SAME(readable(m), false), mprotect(m, PAGE, PROT_READ), TEXT(m, "content");
	}
}

KIND(code, "code that the program has made") {
	char *m = memcpy(apart(0), "\xb8\x2a\0\0\0\xc3", 6);
	mprotect(m, PAGE, PROT_EXEC);
	while (moved())
		SAME(((int (*)(void))m)(), 42);
}

KIND(grows_down, "a stack that grows") {
	char *m = (char *)MUST(mmap((void *)(1L << 45), PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_GROWSDOWN | MAP_FIXED_NOREPLACE, -1, 0));
	for (*m = 1; moved(); *(m -= PAGE) = 1)
		SAME(*m, 1), about(m);
}

KIND(heap, "the program's break") {
	for (;;) {
		char *m = strcpy((char *)MUST(sbrk(5000)), "content");
		moved();
		SAME(syscall(SYS_brk, 0L), m + 5000), TEXT(m, "content");
	}
}

KIND(sparse, "a large reservation with little in it") {
	char *m = (char *)MUST(mmap(NULL, 16L << 30, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0));
	strcpy(m + (9L << 30), "content");
	while (moved())
		TEXT(m + (9L << 30), "content"), SAME(atoi(status(getpid(), "RssAnon")) < 10000, true);
}

// peek_in is a byte of another process.
static char peek_in(pid_t pid, char *at) {
	char c;
	int fd = MUST(open(format("/proc/%d/mem", pid), O_RDONLY));
	MUST(pread(fd, &c, 1, (off_t)at)), close(fd);
	return c;
}

KIND(copy_on_write, "private memory that a child has, too, once") {
	char *m = apart(0);
	child(NULL);
	while (moved())
		TEXT(m, "content"), TEXT(field(about(m), "Pss"), "2 kB");
}

static void with_child(char *m) {
	pid_t pid = child(NULL);
	for (char n = *m = 1; moved();)
		SAME(*m, n), *m = ++n, SAME(peek_in(pid, m), n);
}

KIND(shared, "shared anonymous memory") { with_child(map(MAP_SHARED, -1)); }
KIND(shared_zero, "/dev/zero, shared") { with_child(map(MAP_SHARED, MUST(open("/dev/zero", O_RDWR)))); }

static void with_file(int fd) {
	char *m = map(MAP_SHARED, sized(fd)), got;
	for (char n = m[PAGE] = 1; moved();)
		SAME(m[PAGE], n), m[PAGE] = ++n, MUST(pread(fd, &got, 1, PAGE)), SAME(got, n);
}

KIND(memfd, "a mapped memfd") { with_file(memfd_create("m", 0)); }
KIND(dirty_file, "a shared mapping of a file, with dirty pages") { with_file(file("f", "")); }

KIND(shm, "a file of /dev/shm that was removed") {
	int fd = shm_open("/kind", O_RDWR | O_CREAT, 0600);
	shm_unlink("/kind"), with_file(fd);
}

static void remove_memory(void) { shm_unlink("/named"); }

KIND(named_shm, "shared memory of POSIX with its name and mode") {
	int fd = sized(MUST(shm_open("/named", O_RDWR | O_CREAT | O_EXCL, 0640)));
	char *m = map(MAP_SHARED, fd);
	close(fd), atexit(remove_memory);
	for (struct stat is; moved(); close(fd)) {
		char *again = map(MAP_SHARED, fd = MUST(shm_open("/named", O_RDWR, 0)));
		SAME(*again, *m), ++*m, SAME(*again, *m), munmap(again, PAGE);
		MUST(fstat(fd, &is)), SAME(is.st_mode, S_IFREG | 0640);
	}
}

static void remove_semaphore(void) { sem_unlink("/named"); }

KIND(named_semaphore, "a semaphore of POSIX with its name") {
	sem_t *s = sem_open("/named", O_CREAT | O_EXCL, 0600, 3);
	atexit(remove_semaphore);
	for (int n = 3, value; moved(); n++) {
		MUST(sem_getvalue(s, &value)), SAME(value, n), MUST(sem_post(s));
		SAME(*content("/dev/shm/sem.named"), n + 1);
	}
}

KIND(ring_buffer, "one memfd at two addresses") {
	int fd = sized(memfd_create("m", 0));
	volatile char *a = map(MAP_SHARED, fd), *b = map(MAP_SHARED, fd);
	close(fd);
	for (char n = 1; moved(); n++)
		++*a, SAME(*b, n);
}

KIND(seals, "the seals and the name of a memfd") {
	int fd = MUST(memfd_create("a name", MFD_ALLOW_SEALING)), seals = F_SEAL_WRITE | F_SEAL_GROW | F_SEAL_SEAL;
	char *path = format("/proc/self/fd/%d", fd);
	put(fd, "content"), MUST(fcntl(fd, F_ADD_SEALS, seals));
	while (moved())
		SAME(fcntl(fd, F_GET_SEALS), seals), TEXT(target(path), "/memfd:a name (deleted)"), TEXT(content(path), "content");
}

KIND(private_file, "a private mapping of a file, with a page of its own") {
	int fd = sized(file("f", "theirs"));
	char *m = strcpy(map(MAP_PRIVATE, fd), "ours");
	for (char n = 1; moved(); n++)
		TEXT(m, "ours"), TEXT(content("f"), "theirs"), MUST(pwrite(fd, &n, 1, PAGE)), SAME(m[PAGE], n);
}

KIND(truncated, "a file that was truncated under its mapping") {
	int fd = sized(file("f", "content"));
	char *m = map(MAP_PRIVATE, fd);
	m[2 * PAGE] = 1, MUST(ftruncate(fd, 4));
	while (moved())
		TEXT(m, "cont"), SAME(readable(m + 2 * PAGE), false);
}

KIND(replaced, "a mapped file that was replaced") {
	int fd = file("f", "old");
	char *m = map(MAP_PRIVATE, fd);
	close(fd), store("g", "new"), rename("g", "f");
	while (moved())
		TEXT(m, "old"), TEXT(content("f"), "new");
}

KIND(aio, "a context of AIO with an event") {
	aio_context_t context = 0;
	char text[8] = "";
	struct iocb request = {.aio_data = 77, .aio_fildes = file("f", "content"), .aio_buf = (long)text, .aio_nbytes = 7};
	NEED(syscall(SYS_io_setup, 4, &context));
	for (struct io_event events[2];;) {
		MUST(syscall(SYS_io_submit, context, 1L, &(struct iocb *){&request}));
		moved();
		SAME(syscall(SYS_io_getevents, context, 0L, 2L, events, NULL), 1);
		SAME(events[0].data, 77), SAME(events[0].obj, &request), SAME(events[0].res, 7);
	}
}

static int id;
static void remove_segment(void) { shmctl(id, IPC_RMID, NULL); }
static void remove_semaphores(void) { semctl(id, 0, IPC_RMID); }
static void remove_queue(void) { msgctl(id, IPC_RMID, NULL); }

KIND(detached_segment, "System V shared memory that nobody has attached") {
	id = MUST(shmget(0x6b696e65, 5000, IPC_CREAT | 0640)), atexit(remove_segment);
	for (char n = 0, *m;; moved()) {
		SAME(shmget(0x6b696e65, 0, 0), id);
		m = (char *)MUST(shmat(id, NULL, 0));
		SAME(m[4999], n), m[4999] = ++n, MUST(shmdt(m));
	}
}

KIND(segment, "System V shared memory with its key, size and mode") {
	id = MUST(shmget(0x6b696e64, 5000, IPC_CREAT | 0640)), atexit(remove_segment);
	char *m = strcpy((char *)MUST(shmat(id, NULL, 0)), "content");
	for (struct shmid_ds is; moved();) {
		SAME(shmget(0x6b696e64, 0, 0), id), MUST(shmctl(id, IPC_STAT, &is));
		TEXT(m, "content"), SAME(is.shm_segsz, 5000), SAME(is.shm_perm.mode, 0640), SAME(is.shm_nattch, 1);
	}
}

KIND(removed_segment, "System V shared memory that was removed") {
	char *m = (char *)MUST(shmat(id = shmget(IPC_PRIVATE, PAGE, 0600), NULL, 0));
	remove_segment(), with_child(m);
}

KIND(semaphores, "System V semaphores") {
	id = MUST(semget(IPC_PRIVATE, 2, 0600)), atexit(remove_semaphores);
	for (int n = 1;; n++) {
		MUST(semop(id, (struct sembuf[]){{0, 1, 0}, {1, 5, 0}}, 2));
		moved();
		SAME(semctl(id, 0, GETVAL), n), SAME(semctl(id, 1, GETVAL), 5 * n), SAME(semctl(id, 1, GETPID), getpid());
	}
}

static void raise_semaphore(void) { MUST(semop(id, &(struct sembuf){0, 3, SEM_UNDO}, 1)); }

KIND(undo, "what is undone of a semaphore at a process's end") {
	for (id = MUST(semget(IPC_PRIVATE, 1, 0600)), atexit(remove_semaphores);;) {
		pid_t pid = child(raise_semaphore);
		moved();
		SAME(semctl(id, 0, GETVAL), 3), kill(pid, SIGKILL), wait(NULL), SAME(semctl(id, 0, GETVAL), 0);
	}
}

KIND(messages, "a System V message queue") {
	struct { long type; char text[4]; } one = {7, "one"}, two = {3, "two"}, got;
	for (id = MUST(msgget(IPC_PRIVATE, 0600)), atexit(remove_queue);;) {
		MUST(msgsnd(id, &one, 4, 0)), MUST(msgsnd(id, &two, 4, 0));
		moved();
		MUST(msgrcv(id, &got, 4, 0, IPC_NOWAIT)), TEXT(got.text, "one");
		MUST(msgrcv(id, &got, 4, 3, IPC_NOWAIT)), TEXT(got.text, "two");
	}
}

static mqd_t new_queue(void) {
	char *name = format("/kind%d", getpid());
	mqd_t q = MUST(mq_open(name, O_RDWR | O_CREAT | O_NONBLOCK, 0600, &(struct mq_attr){.mq_maxmsg = 2, .mq_msgsize = 8}));
	return mq_unlink(name), q;
}

KIND(posix_messages, "a POSIX message queue with priorities") {
	char text[8];
	unsigned priority;
	for (mqd_t q = new_queue();;) {
		mq_send(q, "low", 4, 1), mq_send(q, "high", 5, 9);
		moved();
		FAILS(mq_send(q, "", 0, 0), EAGAIN);
		MUST(mq_receive(q, text, 8, &priority)), TEXT(text, "high"), SAME(priority, 9);
		MUST(mq_receive(q, text, 8, &priority)), TEXT(text, "low");
	}
}

KIND(notification, "who is told of a POSIX message") {
	block(SIGUSR1);
	for (mqd_t q = new_queue();;) {
		MUST(mq_notify(q, &(struct sigevent){.sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGUSR1, .sigev_value.sival_int = 5}));
		moved();
		mq_send(q, "", 0, 0), SAME(next(SIGUSR1).si_int, 5), mq_receive(q, (char[8]){0}, 8, NULL);
	}
}

KIND(locked_beyond, "locked memory beyond the end of its file") {
	MUST(mmap(NULL, 8 * PAGE, PROT_READ, MAP_SHARED | MAP_LOCKED, file("f", "x"), 0));
	while (moved())
		TEXT(status(getpid(), "VmLck"), "32 kB");
}
