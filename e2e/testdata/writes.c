// Modifies files in every way that Linux offers, at seeded random places.
//
// usage: writes                            lists the ways
//        writes DIR CONTROL SEED PREFIX... uses the ways that begin with a prefix
//
// Each way has a file of its name in DIR. CONTROL is another directory on the same file system.
// The program prints "ready", takes random steps while CONTROL/run exists, and ends with one
// pass over all its ways when CONTROL/stop appears. Then it prints "done" and sleeps.
//
// A step runs in the program or in a short-lived child. It also writes the first page with
// pwrite, so that a new modification time gives nothing away. A way that the kernel or
// the file system lacks prints "unsupported WAY" in the last pass.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/aio_abi.h>
#include <linux/fs.h>
#include <linux/io_uring.h>
#include <linux/openat2.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

enum { PAGE = 4096, PAGES = 256, SIZE = PAGES * PAGE };

static char *data;                     // a random page, at a 32-bit address
static char path[4096], outside[4096]; // the file, and a free name in CONTROL
static char *old;                      // the file's mapping from before the migration
static int fd;
static off_t at; // not in the first page

#define MUST(ok) ((ok) ? (void)0 : (printf("line %d, %s: %m\n", __LINE__, path), _exit(1)))
static int reopen(int flags) { return open(path, flags, 0644); }
static int closed(int file, int ok) { return close(file), ok; }

// source returns a file that holds data.
static int source(void) {
	int from = open(outside, O_RDWR | O_CREAT | O_EXCL, 0600);
	MUST(from >= 0 && !unlink(outside) && pwrite(from, data, PAGE, 0) == PAGE);
	return from;
}

static int seek(void) { return lseek(fd, at, SEEK_SET) == at; }
static int regrow(void) { return !ftruncate(fd, SIZE); }
#define VECTOR (struct iovec[]){{data, 100}, {data + 100, PAGE - 100}}, 2

static int call_write(void) { return seek() && write(fd, data, PAGE) == PAGE; }
static int call_writev(void) { return seek() && writev(fd, VECTOR) == PAGE; }
static int call_pwrite(void) { return pwrite(fd, data, PAGE, at - 7) == PAGE; }
static int call_pwritev(void) { return pwritev(fd, VECTOR, at) == PAGE; }
static int call_pwritev2(void) { return seek() && pwritev2(fd, VECTOR, -1, 0) == PAGE; }
static int call_append(void) { return !ftruncate(fd, SIZE - 9) && pwritev2(fd, VECTOR, 0, RWF_APPEND) == PAGE; }
static int call_ftruncate(void) { return !ftruncate(fd, at + 9) && regrow(); }
static int call_direct(void) {
	int file = reopen(O_WRONLY | O_DIRECT);
	return file >= 0 && closed(file, pwrite(file, data, PAGE, at) == PAGE);
}
static int call_sendfile(void) {
	int from = source();
	return closed(from, seek() && sendfile(fd, from, NULL, PAGE) == PAGE);
}
static int call_copy_file_range(void) {
	int from = source();
	return closed(from, copy_file_range(from, NULL, fd, &at, PAGE, 0) == PAGE);
}
static int call_splice(void) {
	int p[2];
	MUST(!pipe(p) && write(p[1], data, PAGE) == PAGE);
	return closed(p[0], closed(p[1], seek() && splice(p[0], NULL, fd, NULL, PAGE, 0) == PAGE));
}
static int call_punch(void) { return !fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, at, PAGE); }
static int call_zero(void) { return !fallocate(fd, FALLOC_FL_ZERO_RANGE, at, PAGE); }
static int call_collapse(void) { return !fallocate(fd, FALLOC_FL_COLLAPSE_RANGE, at, PAGE) && regrow(); }
static int call_insert(void) { return !fallocate(fd, FALLOC_FL_INSERT_RANGE, at, PAGE) && regrow(); }
static int call_reflink(void) {
	int from = source();
	return closed(from, !ioctl(fd, FICLONERANGE, &(struct file_clone_range){from, 0, PAGE, at}));
}

// emptied restores the size in a way that does not name the range that was lost.
static int emptied(int file) { return file >= 0 && closed(file, pwrite(fd, data, PAGE, SIZE - PAGE) == PAGE); }
static int call_creat(void) { return emptied(syscall(SYS_creat, path, 0644)); }
static int call_trunc(void) { return emptied(reopen(O_WRONLY | O_TRUNC)); }
static int call_trunc_readonly(void) { return emptied(reopen(O_RDONLY | O_TRUNC)); }
static int call_openat2(void) { return emptied(syscall(SYS_openat2, AT_FDCWD, path, &(struct open_how){.flags = O_TRUNC}, sizeof(struct open_how))); }

static int submit(struct iocb request) {
	aio_context_t context = 0;
	struct io_event event;
	MUST(!syscall(SYS_io_setup, 1, &context) && syscall(SYS_io_submit, context, 1, &(struct iocb *){&request}) == 1);
	while (syscall(SYS_io_getevents, context, 1, 1, &event, NULL) != 1) {}
	return !syscall(SYS_io_destroy, context) && event.res == PAGE;
}
static int aio_write(void) { return submit((struct iocb){.aio_lio_opcode = IOCB_CMD_PWRITE, .aio_fildes = fd, .aio_buf = (long)data, .aio_nbytes = PAGE, .aio_offset = at}); }
static int aio_writev(void) {
	struct iovec v = {data, PAGE};
	return submit((struct iocb){.aio_lio_opcode = IOCB_CMD_PWRITEV, .aio_fildes = fd, .aio_buf = (long)&v, .aio_nbytes = 1, .aio_offset = at});
}

static int path_truncate(void) { return !truncate(path, at + 9) && emptied(dup(fd)); }
static int link_truncate(void) { return !link(path, outside) && !truncate(outside, at) && !truncate(outside, SIZE) && !unlink(outside); }
static int link_chmod(void) {
	struct stat st;
	return !fstat(fd, &st) && !link(path, outside) && !chmod(outside, (st.st_mode + 1) & 0777) && !unlink(outside);
}

// store reads first, after which tmpfs does not update the file's times.
static int store(char *to) { return *(volatile char *)to, memcpy(to, data, PAGE), 1; }
static char *map(size_t size, int prot, off_t offset) {
	char *m = mmap(NULL, size, prot, MAP_SHARED, fd, offset);
	MUST(m != MAP_FAILED);
	return m;
}
static int new_store(void) {
	char *m = map(PAGE, PROT_READ | PROT_WRITE, at);
	return store(m) && !munmap(m, PAGE);
}
static int new_mprotect(void) {
	char *m = map(PAGE, PROT_READ, at);
	return !mprotect(m, PAGE, PROT_READ | PROT_WRITE) && store(m) && !munmap(m, PAGE);
}
static int new_mremap(void) {
	char *m = mremap(map(PAGE, PROT_READ | PROT_WRITE, 0), PAGE, SIZE, MREMAP_MAYMOVE);
	return m != MAP_FAILED && store(m + at) && !munmap(m, SIZE);
}
static int new_remap_file_pages(void) {
	char *m = map(PAGE, PROT_READ | PROT_WRITE, 0);
	int ok = !remap_file_pages(m, PAGE, 0, at / PAGE, 0) && store(m);
	return !munmap(m, PAGE) && ok;
}
static int old_store(void) { return store(old + at); }
static int old_dontneed(void) { return store(old + at) && !madvise(old + at, PAGE, MADV_DONTNEED); }
static int old_remove(void) { return !madvise(old + at, PAGE, MADV_REMOVE); }
static int old_read(void) {
	int from = source();
	return closed(from, read(from, old + at, PAGE) == PAGE);
}
static int old_process_vm_writev(void) { return process_vm_writev(getpid(), VECTOR, &(struct iovec){old + at, PAGE}, 1, 0) == PAGE; }
static int old_proc_mem(void) {
	int file = open("/proc/self/mem", O_WRONLY);
	return closed(file, pwrite(file, data, PAGE, (long)old + at) == PAGE);
}
static int old_mremap(void) { // a second mapping of the same pages
	char *m = mremap(old, 0, SIZE, MREMAP_MAYMOVE);
	return m != MAP_FAILED && store(m + at) && !munmap(m, SIZE);
}
static int old_mprotect(void) { return !mprotect(old, SIZE, PROT_READ | PROT_WRITE) && store(old + at) && !mprotect(old, SIZE, PROT_READ); }

// ring runs one request in an io_uring that exists only for it.
static int ring(struct io_uring_sqe request, int want) {
	struct io_uring_params p = {0};
	int r = syscall(SYS_io_uring_setup, 1, &p);
	if (r < 0) return 0;
	char *q = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, r, IORING_OFF_SQ_RING);
	struct io_uring_sqe *entry = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, r, IORING_OFF_SQES);
	MUST(q != MAP_FAILED && entry != MAP_FAILED);
	MUST(!(request.flags & IOSQE_FIXED_FILE) || !syscall(SYS_io_uring_register, r, IORING_REGISTER_FILES, &fd, 1));
	*entry = request;
	__atomic_store_n((unsigned *)(q + p.sq_off.tail), 1, __ATOMIC_RELEASE);
	while (!__atomic_load_n((unsigned *)(q + p.cq_off.tail), __ATOMIC_ACQUIRE)) syscall(SYS_io_uring_enter, r, 1, 1, IORING_ENTER_GETEVENTS, NULL, 0);
	int ok = ((struct io_uring_cqe *)(q + p.cq_off.cqes))->res == want;
	return !munmap(q, PAGE) && !munmap(entry, PAGE) && closed(r, ok);
}
static int uring_write(void) { return ring((struct io_uring_sqe){.opcode = IORING_OP_WRITE, .fd = fd, .addr = (long)data, .len = PAGE, .off = at}, PAGE); }
static int uring_fixed(void) { return ring((struct io_uring_sqe){.opcode = IORING_OP_WRITE, .flags = IOSQE_FIXED_FILE, .addr = (long)data, .len = PAGE, .off = at}, PAGE); }
static int uring_punch(void) { return ring((struct io_uring_sqe){.opcode = IORING_OP_FALLOCATE, .fd = fd, .addr = PAGE, .len = FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, .off = at}, 0); }

static int compat_pwrite(void) {
	int result = 181; // pwrite64
	__asm__ volatile("int $0x80" : "+a"(result) : "b"(fd), "c"(data), "d"(PAGE), "S"(at), "D"(0) : "memory", "r8", "r9", "r10", "r11");
	return result == PAGE;
}

static int ioctl_unreserve(void) { // FS_IOC_UNRESVSP64
	struct { short type, whence; long long start, length; int unused[6]; } range = {.start = at, .length = PAGE};
	return !ioctl(fd, _IOW('X', 43, range), &range);
}
static int ioctl_donate(void) { // EXT4_IOC_MOVE_EXT, which is called on another file
	int from = source();
	struct { unsigned reserved, donor; unsigned long long from, to, blocks, moved; } move = {0, fd, 0, at / PAGE, 1};
	return closed(from, !fsync(from) && !fsync(fd) && !ioctl(from, _IOWR('f', 15, move), &move));
}

#define WAY(name) {#name, name}
static struct way {
	const char *name;
	int (*run)(void);
	char *old;
} ways[] = {
	WAY(call_write), WAY(call_writev), WAY(call_pwrite), WAY(call_pwritev), WAY(call_pwritev2), WAY(call_append), WAY(call_direct),
	WAY(call_sendfile), WAY(call_copy_file_range), WAY(call_splice), WAY(call_reflink),
	WAY(call_ftruncate), WAY(call_punch), WAY(call_zero), WAY(call_collapse), WAY(call_insert),
	WAY(call_creat), WAY(call_trunc), WAY(call_trunc_readonly), WAY(call_openat2),
	WAY(aio_write), WAY(aio_writev), WAY(path_truncate), WAY(link_truncate), WAY(link_chmod),
	WAY(new_store), WAY(new_mprotect), WAY(new_mremap), WAY(new_remap_file_pages),
	WAY(old_store), WAY(old_dontneed), WAY(old_remove), WAY(old_read), WAY(old_process_vm_writev), WAY(old_proc_mem), WAY(old_mremap), WAY(old_mprotect),
	WAY(uring_write), WAY(uring_fixed), WAY(uring_punch), WAY(compat_pwrite), WAY(ioctl_unreserve), WAY(ioctl_donate),
};
enum { WAYS = sizeof ways / sizeof *ways };

static const char *dir;
static int begins(const char *text, const char *prefix) { return !strncmp(text, prefix, strlen(prefix)); }
static void shuffle(void) {
	for (int i = 0; i < PAGE / 4; i++) ((int *)data)[i] = random();
}

static void choose(struct way *w) {
	snprintf(path, sizeof path, "%s/%s", dir, w->name);
	old = w->old, at = (1 + random() % (PAGES - 3)) * PAGE;
	shuffle();
}

static int act(struct way *w) {
	int linked = begins(w->name, "link_"); // no event must name the file in DIR
	MUST((fd = reopen(linked ? O_RDONLY : O_RDWR)) >= 0);
	int ok = w->run();
	MUST(linked || pwrite(fd, data, 8, 0) == 8);
	return closed(fd, ok);
}

static int step(struct way *w, int in_child) {
	int status;
	choose(w);
	if (!in_child) return act(w);
	pid_t child = fork();
	if (!child) _exit(act(w) ? 0 : 2);
	MUST(waitpid(child, &status, 0) == child);
	if (WIFSIGNALED(status) && w->run == compat_pwrite) return 0; // no 32-bit emulation
	MUST(WIFEXITED(status) && WEXITSTATUS(status) != 1);
	return !status;
}

int main(int argc, char **argv) {
	setlinebuf(stdout);
	if (argc < 5) {
		for (int i = 0; i < WAYS; i++) puts(ways[i].name);
		return 0;
	}
	char run[4096], stop[4096];
	snprintf(run, sizeof run, "%s/run", argv[2]);
	snprintf(stop, sizeof stop, "%s/stop", argv[2]);
	snprintf(outside, sizeof outside, "%s/outside", argv[2]);
	dir = argv[1], srandom(atoi(argv[3]));
	data = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_32BIT, -1, 0);
	struct way *used[WAYS];
	int count = 0;
	for (struct way *w = ways; w < ways + WAYS; w++) {
		int wanted = 0;
		for (int i = 4; i < argc; i++) wanted |= begins(w->name, argv[i]);
		if (!wanted) continue;
		choose(used[count++] = w);
		MUST((fd = reopen(O_RDWR | O_CREAT)) >= 0);
		for (int i = 0; i < PAGES; i++) MUST((data[0] = i, write(fd, data, PAGE)) == PAGE);
		if (begins(w->name, "old_")) w->old = map(SIZE, w->run == old_mprotect ? PROT_READ : PROT_READ | PROT_WRITE, 0);
		close(fd);
	}
	MUST(count > 0);
	puts("ready");
	for (; access(stop, F_OK); usleep(2000)) {
		struct way *w = used[random() % count];
		if (!access(run, F_OK)) step(w, w->run == compat_pwrite || random() % 2);
	}
	for (int i = 0; i < count; i++)
		if (!step(used[i], used[i]->run == compat_pwrite || random() % 2)) printf("unsupported %s\n", used[i]->name);
	puts("done");
	for (;;) pause();
}
