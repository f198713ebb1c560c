// Processes that live on when their first thread has exited.
#include "kind.h"
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <netinet/in.h>
#include <sys/epoll.h>

static pthread_t first;

static void *outlive(void *run) {
	pthread_join(first, NULL);
	while (*status(getpid(), "State") != 'Z')
		sched_yield();
	((void (*)(void))run)();
	abort();
}

// leave has another thread go on.
static void leave(void (*run)(void)) {
	first = pthread_self();
	SAME(pthread_create(&(pthread_t){0}, NULL, outlive, run), 0);
	pthread_exit(NULL);
}

static void keep_ids(void) {
	prctl(PR_SET_NAME, "second");
	for (pid_t pid = getpid(), own = gettid(), other = thread(NULL); moved();) {
		SAME(getpid(), pid), SAME(gettid(), own), MUST(tgkill(pid, other, 0));
		TEXT(status(pid, "State"), "Z (zombie)"), TEXT(status(pid, "Threads"), "3");
		TEXT(status(pid, "Name"), "first"), TEXT(status(own, "Name"), "second");
		TEXT(status(pid, "Uid"), "7\t8\t9\t8"), SAME(prctl(PR_GET_DUMPABLE), 1);
	}
}

KIND(leaderless, "threads whose first one has exited: ids, names, owner") {
	prctl(PR_SET_NAME, "first"), MUST(setresuid(7, 8, 9)), prctl(PR_SET_DUMPABLE, 1);
	leave(keep_ids);
}

static void keep_descriptors(void) {
	struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
	int listener = socket(AF_INET, SOCK_STREAM, 0), client = socket(AF_INET, SOCK_STREAM, 0), set = epoll_create1(0);
	MUST(bind(listener, &at, sizeof at)), MUST(listen(listener, 1));
	getsockname(listener, &at, &(socklen_t){sizeof at}), MUST(connect(client, &at, sizeof at));
	int server = MUST(accept(listener, NULL, NULL)), fd = file("f", ""), same_fd = dup(fd);
	MUST(epoll_ctl(set, EPOLL_CTL_ADD, server, &(struct epoll_event){.events = EPOLLIN}));
	MUST(lockf(fd, F_LOCK, 0)), thread(NULL);
	for (int n = 1; put(client, "waits"), moved(); n++) {
		SAME(ready(set), POLLIN), TEXT(take(server), "waits");
		put(fd, "x"), SAME(lseek(same_fd, 0, SEEK_CUR), n);
		FAILS(fcntl(fd, F_OFD_SETLK, &(struct flock){.l_type = F_WRLCK}), EAGAIN);
	}
}

KIND(leaderless_files, "their connections, epoll sets, files and locks") { leave(keep_descriptors); }

static void keep_signals(void) {
	block(SIGUSR1), block(SIGTRAP), alarm(1000);
	while (kill(getpid(), SIGUSR1), kill(getpid(), SIGTRAP), moved())
		SAME(next(SIGUSR1).si_pid, getpid()), SAME(next(SIGTRAP).si_code, SI_USER), SAME(alarm(1000) > 500, true);
}

KIND(leaderless_signals, "their pending signals and timers") { leave(keep_signals); }

static void be_mortal(void) { MUST(prctl(PR_SET_PDEATHSIG, SIGKILL)); }

static void keep_child(void) {
	for (pid_t pid = child(be_mortal); moved();)
		SAME(waitpid(pid, NULL, WNOHANG), 0);
}

KIND(leaderless_parent, "their child, which would die with its parent") { leave(keep_child); }

static void forbid_exit(void) {
	struct sock_filter code[] = {
		BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0), BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_exit, 0, 1),
		BPF_STMT(BPF_RET, SECCOMP_RET_ERRNO | EDOM), BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW),
	};
	MUST(prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &(struct sock_fprog){4, code}));
	while (moved())
		FAILS(syscall(SYS_exit, 0), EDOM), SAME(*status(getpid(), "State"), 'Z');
}

KIND(leaderless_filter, "their filter, which forbids what the first one did") { leave(forbid_exit); }

static void leave_and_settle(void) { leave(settle); }

KIND(leaderless_child, "their parent, who hears of their end and no sooner") {
	for (int how;;) {
		pid_t pid = atoi(status(child(leave_and_settle), "Tgid"));
		int fd = MUST(syscall(SYS_pidfd_open, pid, 0));
		moved();
		SAME(waitpid(pid, NULL, WNOHANG), 0), SAME(told(fd, "Pid"), pid), close(fd);
		kill(pid, SIGTERM);
		SAME(waitpid(pid, &how, 0), pid), SAME(how, SIGTERM);
	}
}
