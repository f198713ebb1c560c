// Files, directories, their locks and who watches them.
#include "kind.h"
#include <sys/xattr.h>
#include <dirent.h>
#include <sys/file.h>
#include <sys/inotify.h>
#include <sys/sysmacros.h>

static char *path_of(int fd) { return format("/proc/self/fd/%d", fd); }

static struct stat stat_of(int fd) {
	struct stat st;
	MUST(fstat(fd, &st));
	return st;
}

KIND(position, "a position beyond 4 GiB") {
	int fd = file("f", "");
	lseek(fd, 5L << 30, SEEK_SET);
	while (moved())
		SAME(lseek(fd, 0, SEEK_CUR), 5L << 30);
}

KIND(flags, "the flags of an open file") {
	int fd = MUST(open("f", O_CREAT | O_WRONLY | O_APPEND | O_NONBLOCK | O_SYNC | O_NOATIME, 0600)), flags = fcntl(fd, F_GETFL);
	while (moved())
		SAME(fcntl(fd, F_GETFL), flags);
}

KIND(duplicates, "duplicates, of which one is closed on exec") {
	int a = file("f", ""), b = MUST(fcntl(a, F_DUPFD_CLOEXEC, 900)), other = open("f", O_RDWR);
	for (int n = 1; moved(); n++)
		put(a, "x"), SAME(told(b, "pos"), n), SAME(told(other, "pos"), 0), SAME(fcntl(a, F_GETFD), 0), SAME(fcntl(b, F_GETFD), FD_CLOEXEC);
}

KIND(gaps, "numbers that are free") {
	dup2(0, 5), close(0);
	while (moved())
		for (int fd = 0; fd < 100; fd++)
			SAME(fcntl(fd, F_GETFD) >= 0, fd == 1 || fd == 2 || fd == 5);
}

KIND(unlinked, "a removed file with its content, owner and mode") {
	int fd = file("f", "content");
	unlink("f"), MUST(fchown(fd, 3, 4)), fchmod(fd, 0641);
	while (moved())
		TEXT(content(path_of(fd)), "content"), SAME(stat_of(fd).st_nlink, 0), SAME(stat_of(fd).st_uid, 3), SAME(stat_of(fd).st_mode, S_IFREG | 0641);
}

KIND(holes, "the holes of a removed file") {
	int fd = file("f", "");
	unlink("f"), MUST(pwrite(fd, "x", 1, 1L << 30));
	while (moved())
		SAME(lseek(fd, 0, SEEK_DATA), 1L << 30), SAME(stat_of(fd).st_size, (1L << 30) + 1);
}

KIND(tmpfile, "O_TMPFILE, which gets its name afterwards") {
	for (;;) {
		int fd = MUST(open(".", O_TMPFILE | O_WRONLY, 0600));
		put(fd, "content");
		moved();
		MUST(linkat(AT_FDCWD, path_of(fd), AT_FDCWD, "f", AT_SYMLINK_FOLLOW)), TEXT(content("f"), "content");
		unlink("f"), close(fd);
	}
}

static void named(const char *name) {
	int fd = file("f", "");
	MUST(rename("f", name));
	for (size_t n = 1; moved(); n++)
		put(fd, "x"), SAME(strlen(content(name)), n);
}

KIND(renamed, "a renamed file") { named("g"); }
KIND(odd_name, "a name with a line break, and that is no UTF-8") { named("a \n\\012\xff"); }
KIND(misleading_name, "a name that ends as those of removed files do") { named("f (deleted)"); }

KIND(odd_mapping, "a mapped file with a line break in its name") {
	int fd = file("a\nb", "content");
	char *m = (char *)MUST(mmap(NULL, PAGE, PROT_READ, MAP_SHARED, fd, 0));
	close(fd);
	while (moved())
		TEXT(m, "content");
}

KIND(listing, "a directory that is half read") {
	for (int i = 0; i < 8; i++)
		store(format("%d", i), "");
	for (int fd = MUST(open(".", O_RDONLY));; lseek(fd, 0, SEEK_SET)) {
		char entries[PAGE];
		SAME(getdents64(fd, entries, 4 * 24), 4 * 24);
		moved();
		SAME(getdents64(fd, entries, sizeof entries), 6 * 24);
	}
}

KIND(removed_directory, "a removed directory, open and as the working one") {
	mkdir("d", 0700), MUST(chdir("d"));
	int fd = MUST(open(".", O_RDONLY));
	MUST(rmdir("../d"));
	while (moved())
		SAME(stat_of(fd).st_nlink, 0), FAILS(mkdirat(fd, "e", 0), ENOENT), FAILS(mkdir("e", 0), ENOENT);
}

KIND(path, "O_PATH of a symbolic link") {
	MUST(symlink("nowhere", "l"));
	int fd = MUST(open("l", O_PATH | O_NOFOLLOW));
	while (moved())
		SAME(S_ISLNK(stat_of(fd).st_mode), true), FAILS(read(fd, &(char){0}, 1), EBADF);
}

KIND(devices, "character devices") {
	char *names[] = {[3] = "null", [5] = "zero", [7] = "full", "random", "urandom"};
	int fds[10];
	for (int n = 0; n < 10; n++)
		fds[n] = names[n] ? MUST(open(format("/dev/%s", names[n]), O_RDWR)) : -1;
	while (moved())
		for (int n = 0; n < 10; n++)
			if (names[n])
				SAME(stat_of(fds[n]).st_rdev, makedev(1, n));
}

static void of_kernel(const char *path) {
	for (int fd = MUST(open(path, O_RDONLY)); moved(); lseek(fd, 0, SEEK_SET))
		TEXT(take(fd), content(path));
}

KIND(proc_self, "a file of /proc about the process") { of_kernel("/proc/self/limits"); }
KIND(proc_host, "a file of /proc about the host") { of_kernel("/proc/sys/kernel/hostname"); }
KIND(sys, "a file of /sys") { of_kernel("/sys/devices/system/cpu/online"); }

KIND(namespace, "a descriptor of the host's namespace") {
	for (int fd = MUST(open("/proc/self/ns/net", O_RDONLY)); moved();)
		TEXT(target(path_of(fd)), target("/proc/self/ns/net"));
}

static void record_lock(int command, short type, pid_t holder) {
	int fd = file("f", ""), other = open("f", O_RDWR);
	MUST(fcntl(fd, command, &(struct flock){.l_type = type, .l_start = 10, .l_len = 20}));
	while (moved()) {
		struct flock l = {.l_type = F_WRLCK};
		MUST(fcntl(other, F_OFD_GETLK, &l));
		SAME(l.l_type, type), SAME(l.l_start, 10), SAME(l.l_len, 20), SAME(l.l_pid, holder);
	}
}

KIND(posix_lock, "a POSIX lock for writing") { record_lock(F_SETLK, F_WRLCK, getpid()); }
KIND(posix_read_lock, "a POSIX lock for reading") { record_lock(F_SETLK, F_RDLCK, getpid()); }
KIND(ofd_lock, "a lock of an open file description") { record_lock(F_OFD_SETLK, F_WRLCK, -1); }

KIND(flock, "flock") {
	int fd = file("f", ""), other = open("f", O_RDWR);
	MUST(flock(fd, LOCK_SH));
	while (moved())
		FAILS(flock(other, LOCK_EX | LOCK_NB), EAGAIN), MUST(flock(other, LOCK_SH | LOCK_NB)), flock(other, LOCK_UN);
}

KIND(lease, "a read lease") {
	store("f", ""), block(SIGIO);
	for (int fd = MUST(open("f", O_RDONLY));; fcntl(fd, F_SETLEASE, F_UNLCK)) {
		MUST(fcntl(fd, F_SETLEASE, F_RDLCK));
		moved();
		FAILS(open("f", O_WRONLY | O_NONBLOCK), EAGAIN), next(SIGIO);
	}
}

KIND(watches, "many watches of inotify, with their numbers") {
	int fd = MUST(inotify_init());
	for (int n = 1; n <= 40; n++)
		store(format("%d", n), ""), SAME(inotify_add_watch(fd, format("%d", n), IN_ATTRIB), n);
	while (moved())
		for (int n = 1; n <= 40; n++)
			chmod(format("%d", n), 0600), SAME(((struct inotify_event *)take(fd))->wd, n);
}

KIND(next_watch, "a new watch has no number that unread events have") {
	int fd = MUST(inotify_init());
	store("f", ""), MUST(inotify_add_watch(fd, ".", IN_MOVE_SELF));
	for (int watch = MUST(inotify_add_watch(fd, "f", IN_ATTRIB));; take(fd)) {
		inotify_rm_watch(fd, watch++);
		moved();
		SAME(inotify_add_watch(fd, "f", IN_ATTRIB), watch);
	}
}

KIND(unread_event, "an unread event of a watch for one") {
	for (int fd = MUST(inotify_init());; rmdir("d")) {
		int watch = MUST(inotify_add_watch(fd, ".", IN_CREATE | IN_ONESHOT));
		mkdir("d", 0700);
		moved();
		struct inotify_event *e = (void *)take(fd);
		SAME(e->wd, watch), SAME(e->mask, IN_CREATE | IN_ISDIR), TEXT(e->name, "d"), SAME(e[2].mask, IN_IGNORED);
	}
}

KIND(unnamed_time, "the time of a file without a name") {
	int fd = MUST(open(".", O_TMPFILE | O_RDWR, 0600));
	put(fd, "x"), MUST(futimens(fd, (struct timespec[]){{1000}, {2000}}));
	while (moved())
		SAME(stat_of(fd).st_mtime, 2000);
}

KIND(unnamed_attribute, "an extended attribute of a file without a name") {
	int fd = MUST(open(".", O_TMPFILE | O_RDWR, 0600)), set = fsetxattr(fd, "user.a", "bc", 2, 0);
	if (set && errno == EOPNOTSUPP) // tmpfs before Linux 6.6
		errno = ENOSYS;
	for (NEED(set); moved();)
		SAME(fgetxattr(fd, "user.a", NULL, 0), 2);
}

KIND(linked, "a file of O_TMPFILE that has got a name") {
	int fd = MUST(open(".", O_TMPFILE | O_WRONLY, 0600));
	MUST(linkat(fd, "", AT_FDCWD, "f", AT_EMPTY_PATH));
	for (int n = 1; moved(); n++)
		put(fd, "x"), SAME(strlen(content("f")), n);
}
