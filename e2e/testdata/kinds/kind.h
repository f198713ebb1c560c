// A kind is a small program that sets up one kind of kernel state, and checks it after each move:
//
//	KIND(eventfd, "the counter of an eventfd") {
//		int fd = MUST(eventfd(7, 0));
//		while (moved())
//			SAME(told(fd, "eventfd-count"), 7);
//	}
//
// It runs as root, in a process, a session and an empty directory of its own. README.md lists all.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#define PAGE 4096L

void enlist(const char *file, const char *name, const char *what, void (*run)(void));
#define KIND(name, what)                                                                                   \
	static void kind_##name(void);                                                                         \
	__attribute__((constructor)) static void enlist_##name(void) { enlist(__FILE__, #name, what, kind_##name); } \
	static void kind_##name(void)

// moved says that all is well, and returns true after the next move. When the test is over it calls exit(3).
bool moved(void);

// Each of these ends the program, with the line and what it has found, unless...
#define MUST(call) must(__LINE__, #call, (long)(call))                       // the call does not fail; its result
#define NEED(call) need(__LINE__, #call, (long)(call))                       // likewise, but the kernel may lack it: left out
#define SAME(got, want) same(__LINE__, #got, (long)(got), (long)(want))      // the numbers are equal
#define TEXT(got, want) same_text(__LINE__, #got, got, want)                 // the strings are
#define FAILS(call, code) same(__LINE__, #call, (long)(call) == -1 ? errno : 0, code) // the call fails so
long must(int line, const char *call, long result);
long need(int line, const char *call, long result);
void same(int line, const char *what, long got, long want);
void same_text(int line, const char *what, const char *got, const char *want);

// Another process or thread calls settle when it is ready, and waits there until the test is over.
_Noreturn void settle(void);
pid_t settled(void);              // waits for that, and returns its id
pid_t child(void (*set)(void));   // starts a process that calls set, if any, and settles
pid_t thread(void (*set)(void));  // likewise

// Nobody frees what these return.
char *format(const char *how, ...) __attribute__((format(printf, 1, 2)));
char *take(int fd);                               // what one read(2) gives, when there is something
char *content(const char *path);                  // of a file
char *field(const char *text, const char *name);  // the rest of the line "name:"
char *status(pid_t id, const char *name);         // that of /proc/ID/status
char *target(const char *link);

long told(int fd, const char *name);              // a number of /proc/self/fdinfo
void put(int fd, const char *text);
void store(const char *path, const char *text);
int file(const char *path, const char *text);     // makes one, open for both at its beginning
int ready(int fd);                                // what poll(2) tells at once
void block(int signal);
siginfo_t next(int signal);                       // takes a blocked one, which has to come
