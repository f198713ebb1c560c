// Details of files and processes that a restore could change without any error.
#include "kind.h"
#include <linux/aio_abi.h>
#include <sys/file.h>
#include <sys/inotify.h>
#include <sys/sendfile.h>
#include <sys/timerfd.h>

static char *path_of(int fd) { return format("/proc/self/fd/%d", fd); }
static char *info_of(int fd) { return content(format("/proc/self/fdinfo/%d", fd)); }

static struct stat stat_of(int fd) {
	struct stat st;
	MUST(fstat(fd, &st));
	return st;
}

static int program(void) {
	int fd = MUST(memfd_create("true", 0)), from = MUST(open("/bin/true", O_RDONLY));
	MUST(sendfile(fd, from, NULL, 1 << 24)), close(from);
	return fd;
}

// execute returns the error of fexecve(3), or 0.
static int execute(int fd) {
	int how;
	if (!MUST(fork()))
		fexecve(fd, (char *[]){"true", NULL}, environ), _exit(errno);
	MUST(wait(&how));
	return WEXITSTATUS(how);
}

KIND(memfd_program, "a memfd that can be executed") {
	for (int fd = program(), size = stat_of(fd).st_size; moved();)
		SAME(execute(fd), 0), SAME(told(fd, "pos"), size);
}

KIND(memfd_reopened, "a memfd that cannot be executed while it is also open through /proc") {
	for (int fd = MUST(fcntl(program(), F_DUPFD, 50));;) {
		close(3);
		int writer = MUST(open(path_of(fd), O_RDWR));
		moved();
		SAME(execute(fd), ETXTBSY), close(writer), SAME(execute(fd), 0);
	}
}

static int lock_owner(int fd) {
	int pid = 0;
	sscanf(field(info_of(fd), "lock"), "%*s FLOCK %*s %*s %d", &pid);
	return pid;
}

static int locked;
static void lock(void) { MUST(flock(locked, LOCK_EX)); }

KIND(flock_owner, "the owner of a flock") {
	for (locked = file("f", ""), lock(); moved();)
		SAME(lock_owner(locked), getpid());
}

KIND(flock_of_child, "a flock that a child took on an inherited descriptor") {
	locked = file("f", "");
	for (pid_t owner = child(lock); moved();)
		SAME(lock_owner(locked), owner);
}

// Since Linux 6.9.
static bool pidfds_have_inodes(void) {
	int own = MUST(syscall(SYS_pidfd_open, getpid(), 0)), init = MUST(syscall(SYS_pidfd_open, 1, 0));
	bool distinct = stat_of(own).st_ino != stat_of(init).st_ino;
	close(own), close(init);
	return distinct;
}

KIND(dead_pidfds, "pidfds of reaped processes, with one inode for each process") {
	int fds[3];
	for (int i = 0, pid = 0; i < 3; i++) {
		fds[i] = MUST(syscall(SYS_pidfd_open, pid = pid ?: child(NULL), i == 1 ? O_NONBLOCK : 0));
		if (i > 0)
			kill(pid, SIGKILL), wait(NULL), pid = 0;
	}
	for (bool distinct = pidfds_have_inodes(); moved();) {
		if ((distinct &= pidfds_have_inodes())) // a stay on an older kernel loses them
			SAME(stat_of(fds[0]).st_ino, stat_of(fds[1]).st_ino), SAME(stat_of(fds[0]).st_ino != stat_of(fds[2]).st_ino, true);
		SAME(fcntl(fds[0], F_GETFL) & O_NONBLOCK, 0), SAME(fcntl(fds[1], F_GETFL) & O_NONBLOCK, O_NONBLOCK);
	}
}

KIND(removed_name, "the name of a removed working directory") {
	int above = MUST(open(".", O_PATH)); // its inode number changes if the directory is carried
	mkdir("d", 0700), MUST(chdir("d")), MUST(rmdir("../d"));
	for (char *name = target("/proc/self/cwd"); moved();)
		TEXT(target("/proc/self/cwd"), name), SAME(stat_of(MUST(open("..", O_PATH))).st_ino, stat_of(above).st_ino), FAILS(access("../d", F_OK), ENOENT);
}

KIND(removed_ancestors, "the name of a directory that was removed with its parents") {
	mkdir("a", 0700), mkdir("a/b", 0700), mkdir("a/b/c", 0700);
	int fd = MUST(open("a/b/c", O_RDONLY));
	rmdir("a/b/c"), rmdir("a/b"), MUST(rmdir("a"));
	for (char *name = target(path_of(fd)); moved();)
		TEXT(target(path_of(fd)), name), FAILS(access("a", F_OK), ENOENT);
}

KIND(replaced_directory, "a removed directory whose name another one has taken") {
	mkdir("d", 0700);
	int fd = MUST(open("d", O_RDONLY));
	MUST(rmdir("d")), MUST(mkdir("d", 0700));
	for (int other = MUST(open("d", O_PATH)); moved();)
		SAME(stat_of(fd).st_nlink, 0), SAME(stat_of(MUST(open("d", O_PATH))).st_ino, stat_of(other).st_ino);
}

KIND(unlinked_symlink, "O_PATH of an unlinked symbolic link") {
	MUST(symlink("some/where", "l")), MUST(lchown("l", 3, 4));
	int fd = MUST(open("l", O_PATH | O_NOFOLLOW)), flags = fcntl(fd, F_GETFL);
	MUST(unlink("l"));
	for (char *name = target(path_of(fd)); moved();) {
		char to[20] = "";
		MUST(readlinkat(fd, "", to, sizeof to - 1)), TEXT(to, "some/where"), TEXT(target(path_of(fd)), name);
		SAME(stat_of(fd).st_nlink, 0), SAME(stat_of(fd).st_uid, 3), SAME(fcntl(fd, F_GETFL), flags);
	}
}

KIND(aio_indices, "the head and tail of an AIO ring, also after it has wrapped") {
	aio_context_t context = 0;
	struct iocb request = {.aio_data = 77, .aio_fildes = file("f", "x"), .aio_buf = (long)&(char){0}, .aio_nbytes = 1};
	NEED(syscall(SYS_io_setup, 200, &context));
	volatile struct { unsigned id, slots, head, tail; } *ring = (void *)context;
	for (struct io_event event;;) {
		for (unsigned n = 0; n < ring->slots * 2 / 3; n++)
			MUST(syscall(SYS_io_submit, context, 1L, &(struct iocb *){&request})), MUST(syscall(SYS_io_getevents, context, 1L, 1L, &event, NULL));
		MUST(syscall(SYS_io_submit, context, 1L, &(struct iocb *){&request}));
		unsigned head = ring->head, tail = ring->tail;
		moved();
		TEXT(format("%u to %u", ring->head, ring->tail), format("%u to %u", head, tail));
		SAME(syscall(SYS_io_getevents, context, 0L, 1L, &event, NULL), 1), SAME(event.data, 77);
	}
}

static long now(void) {
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec * 1000000000 + t.tv_nsec;
}

KIND(relative_timerfd, "a relative timerfd, with its flags and without extra ticks") {
	int fd = MUST(timerfd_create(CLOCK_MONOTONIC, 0));
	long period = 5000000, before = now(), ticks = 0;
	MUST(timerfd_settime(fd, 0, &(struct itimerspec){{0, period}, {0, period}}, NULL));
	while (moved()) {
		SAME(told(fd, "settime flags"), 0);
		ticks += *(uint64_t *)take(fd), SAME(ticks <= (now() - before) / period, true);
	}
}

static pid_t job;
static void end_job(void) { kill(job, SIGKILL); }

static void stopped_by(int signal) {
	if (!(job = MUST(fork()))) { // another program: the test takes a stopped process of this one for a copy that was left
		sigaction(signal, &(struct sigaction){.sa_handler = SIG_DFL}, NULL), setpgid(0, 0);
		MUST(execlp("sleep", "sleep", "1000", NULL));
	}
	while (strcmp(status(job, "Name"), "sleep"))
		sched_yield();
	atexit(end_job);
	for (siginfo_t info;; kill(job, SIGCONT), MUST(waitid(P_PID, job, &info, WCONTINUED))) {
		kill(job, signal), MUST(waitid(P_PID, job, &info, WSTOPPED | WNOWAIT));
		moved();
		MUST(waitid(P_PID, job, &info, WSTOPPED)), SAME(info.si_status, signal);
	}
}

KIND(suspended, "a job that SIGTSTP has stopped") { stopped_by(SIGTSTP); }
KIND(background_read, "a job that SIGTTIN has stopped") { stopped_by(SIGTTIN); }

static void expect(int instance, int watch, unsigned mask) {
	struct inotify_event e;
	SAME(poll(&(struct pollfd){instance, POLLIN}, 1, 30000), 1), MUST(read(instance, &e, sizeof e));
	SAME(e.wd, watch), SAME(e.mask & ~IN_ISDIR, mask);
}

KIND(watch_unlinked, "an inotify watch on an unlinked file") {
	int instance = MUST(inotify_init()), fd = file("f", "");
	MUST(inotify_add_watch(instance, ".", IN_MOVE_SELF));
	int watch = MUST(inotify_add_watch(instance, "f", IN_MODIFY | IN_CLOSE_WRITE));
	for (MUST(unlink("f")); moved();)
		SAME(ready(instance), 0), put(fd, "x"), expect(instance, watch, IN_MODIFY);
}

KIND(watch_mapped, "an inotify watch on an unlinked file that is only mapped") {
	for (int instance = MUST(inotify_init());;) {
		int fd = file("f", "content"), watch = MUST(inotify_add_watch(instance, "f", IN_DELETE_SELF));
		void *m = (void *)MUST(mmap(NULL, PAGE, PROT_READ, MAP_SHARED, fd, 0));
		MUST(unlink("f")), close(fd);
		moved();
		SAME(ready(instance), 0), munmap(m, PAGE), expect(instance, watch, IN_DELETE_SELF), expect(instance, watch, IN_IGNORED);
	}
}

KIND(watch_removed, "an inotify watch on a removed working directory") {
	int instance = MUST(inotify_init());
	mkdir("d", 0700), MUST(chdir("d"));
	int watch = MUST(inotify_add_watch(instance, ".", IN_OPEN));
	for (MUST(rmdir("../d")); moved();)
		SAME(ready(instance), 0), close(MUST(open(".", O_RDONLY))), expect(instance, watch, IN_OPEN);
}

KIND(own_fdinfo, "the fdinfo file of one of the process's descriptors, partly read") {
	int described = MUST(fcntl(file("f", "content"), F_DUPFD, 40)), fd = MUST(open(format("/proc/self/fdinfo/%d", described), O_RDONLY));
	for (char start[4];; lseek(fd, 0, SEEK_SET)) {
		lseek(described, 1, SEEK_CUR), SAME(read(fd, start, sizeof start), sizeof start);
		moved();
		TEXT(take(fd), info_of(described) + sizeof start);
	}
}
