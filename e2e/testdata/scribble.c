// Keeps modifying files in some directories, and checks on SIGUSR1 that none of its writes is missing.
//
// usage: scribble DIR...
//
// The verdict, "ok STEPS" or the first difference, replaces the file "verdict" in the first directory.
// It is "ready" at the start. The file "closed" there is large, but only its beginning changes.
#define _GNU_SOURCE
#include <fcntl.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

enum { SLOTS = 32768, SMALL = SLOTS * 8, LARGE = 32 << 20, DIRS = 8 };
enum { HELD, CLOSED, MAPPED, BRIEFLY_MAPPED, FILES };
static const char *names[FILES] = {"held", "closed", "mapped", "briefly-mapped"};

static struct dir {
	const char *path;
	int fd, held, replaced;
	uint64_t *mapped;
} dirs[DIRS];
static uint64_t model[SLOTS], steps;
static volatile sig_atomic_t asked;

static void ask(int number) { asked = number; }

static void say(const char *text) {
	int fd = openat(dirs[0].fd, "verdict.new", O_WRONLY | O_CREAT | O_TRUNC, 0644);
	if (dprintf(fd, "%s\n", text) < 0 || close(fd) || renameat(dirs[0].fd, "verdict.new", dirs[0].fd, "verdict")) exit(1);
}

static void fail(struct dir *d, const char *name, int line) {
	char text[4200];
	snprintf(text, sizeof text, "%s/%s is wrong in step %lu (line %d; %m)", d->path, name, steps, line);
	for (say(text);;) pause();
}
#define MUST(name, ok) ((ok) ? (void)0 : fail(d, name, __LINE__))

static size_t size_of(struct dir *d, int file) { return d == dirs && file == CLOSED ? LARGE : SMALL; }

// The content does not compress.
static uint64_t expected(uint64_t slot) {
	uint64_t x = (slot + 1) * 0x9e3779b97f4a7c15;
	return slot < SLOTS && model[slot] ? model[slot] : (x ^ x >> 31) * 0xbf58476d1ce4e5b9;
}

static uint64_t *map(struct dir *d, int file) {
	int fd = openat(d->fd, names[file], O_RDWR | O_CREAT, 0644);
	uint64_t *at = mmap(NULL, size_of(d, file), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	MUST(names[file], at != MAP_FAILED && (steps || !ftruncate(fd, size_of(d, file))) && !close(fd));
	return at;
}

static void step(struct dir *d, size_t slot) {
	int fd = openat(d->fd, names[CLOSED], O_WRONLY);
	MUST(names[CLOSED], pwrite(fd, &steps, 8, slot * 8) == 8 && !close(fd));
	MUST(names[HELD], pwrite(d->held, &steps, 8, slot * 8) == 8);
	uint64_t *at = map(d, BRIEFLY_MAPPED), before = steps - 1;
	d->mapped[slot] = at[slot] = steps;
	munmap(at, SMALL);

	// A directory changes its name, and a file in it is replaced while the old one is still open.
	const char *from = steps % 2 ? "even" : "odd", *to = steps % 2 ? "odd" : "even";
	MUST(from, !renameat(d->fd, from, d->fd, to));
	int sub = openat(d->fd, to, O_DIRECTORY);
	if (steps > 1) MUST("replaced", (fd = openat(sub, "replaced", O_RDONLY)) >= 0 && read(fd, &before, 8) == 8 && !close(fd) && before == steps - 1);
	MUST("new", (fd = openat(sub, "new", O_RDWR | O_CREAT | O_EXCL, 0644)) >= 0 && write(fd, &steps, 8) == 8);
	MUST("new", !renameat(sub, "new", sub, "replaced") && !close(sub));
	if (steps > 1) MUST("the replaced file", pread(d->replaced, &before, 8, 0) == 8 && !close(d->replaced) && before == steps - 1);
	d->replaced = fd;
}

static void verify(struct dir *d) {
	for (int file = 0; file < FILES; file++) {
		FILE *in = fdopen(openat(d->fd, names[file], O_RDONLY), "r");
		MUST(names[file], in);
		uint64_t slot = 0;
		for (uint64_t value; fread(&value, 8, 1, in); slot++) MUST(names[file], value == expected(slot));
		MUST(names[file], slot * 8 == size_of(d, file) && !fclose(in));
	}
}

int main(int argc, char **argv) {
	struct dir *d, *end = dirs + argc - 1;
	if (argc < 2 || argc > DIRS + 1) return 2;
	signal(SIGUSR1, ask);
	for (d = dirs; d < end; d++) {
		d->path = *++argv;
		d->fd = open(d->path, O_DIRECTORY);
		MUST("even", !mkdirat(d->fd, "even", 0755));
		for (int file = 0; file < FILES; file++) {
			uint64_t *at = map(d, file);
			for (uint64_t slot = 0; slot * 8 < size_of(d, file); slot++) at[slot] = expected(slot);
			munmap(at, size_of(d, file));
		}
		d->held = openat(d->fd, names[HELD], O_RDWR);
		d->mapped = map(d, MAPPED);
	}
	for (say("ready");; usleep(5000)) {
		size_t slot = ++steps * 521 % SLOTS; // another page each time
		model[slot] = steps;
		for (d = dirs; d < end; d++) step(d, slot);
		if (!asked) continue;
		for (asked = 0, d = dirs; d < end; d++) verify(d);
		char text[32];
		snprintf(text, sizeof text, "ok %lu", steps);
		say(text);
	}
}
