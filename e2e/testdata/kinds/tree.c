// How processes are related.
#include "kind.h"
#include <linux/kcmp.h>
#include <spawn.h>

static pid_t parent_of(pid_t pid) { return atoi(status(pid, "PPid")); }
static void lead_session(void) { MUST(setsid()); }
static void lead_group(void) { MUST(setpgid(0, 0)); }
static void end_group(void) { kill(0, SIGKILL); }

// peek is what a child's parent would be told.
static siginfo_t peek(pid_t pid, int of) {
	siginfo_t info = {0};
	MUST(waitid(P_PID, pid, &info, of | WNOWAIT | __WALL));
	return info;
}

// descend goes on in a child.
static void descend(void) {
	if (MUST(fork()))
		wait(NULL), _exit(0);
}

KIND(ids, "PID and parent") {
	pid_t pid = getpid(), parent = getppid();
	while (moved())
		SAME(getpid(), pid), SAME(getppid(), parent);
}

static void descend_far(void) {
	for (int i = 0; i < 5; i++)
		descend();
}

KIND(depth, "a chain of descendants") {
	pid_t last = child(descend_far);
	while (moved()) {
		pid_t at = last;
		for (int i = 0; i < 6; i++)
			at = parent_of(at);
		SAME(at, getpid());
	}
}

KIND(session, "a child that leads a session") {
	pid_t pid = child(lead_session);
	while (moved())
		SAME(getsid(pid), pid), SAME(getsid(0), getpid());
}

KIND(group, "a process group of siblings") {
	pid_t leader = child(lead_group), member = child(NULL);
	MUST(setpgid(member, leader));
	while (moved())
		SAME(getpgid(leader), leader), SAME(getpgid(member), leader);
}

KIND(group_without_leader, "a process group whose leader is gone") {
	pid_t leader = child(lead_group), member = child(NULL);
	MUST(setpgid(member, leader));
	kill(leader, SIGKILL), waitpid(leader, NULL, 0);
	while (moved())
		SAME(getpgid(member), leader), FAILS(kill(leader, 0), ESRCH), MUST(kill(-leader, 0));
}

static void become_daemon(void) {
	lead_session();
	if (MUST(fork()))
		_exit(0);
}

KIND(session_without_leader, "an orphaned group in a session whose leader is gone") {
	MUST(prctl(PR_SET_CHILD_SUBREAPER, 1));
	pid_t daemon = child(become_daemon), leader = MUST(wait(NULL));
	while (moved())
		SAME(getsid(daemon), leader), SAME(getpgid(daemon), leader), SAME(parent_of(daemon), getpid());
}

// leave_behind starts a child, and a session that this one is not in.
static void leave_behind(void) { child(NULL), lead_session(); }
static void leave_twice(void) { child(leave_behind), lead_session(); }
static pid_t child_of(pid_t pid) { return atoi(content(format("/proc/%d/task/%d/children", pid, pid))); }

KIND(left_session, "a child in the session that its parent has left") {
	pid_t parent = MUST(fork());
	if (!parent)
		leave_behind(), settle();
	while (getsid(parent) != parent)
		sched_yield();
	for (pid_t left = child_of(parent); moved();)
		SAME(parent_of(left), parent), SAME(getsid(left), getpid()), SAME(getpgid(left), getpid()), SAME(getsid(parent), parent);
}

KIND(left_sessions, "a child in the session that its parent and its grandparent have left") {
	pid_t top = MUST(fork());
	if (!top)
		leave_twice(), settle();
	while (getsid(top) != top)
		sched_yield();
	for (pid_t parent = child_of(top), left = child_of(parent); moved();)
		SAME(parent_of(left), parent), SAME(parent_of(parent), top), SAME(getsid(left), getpid()), SAME(getsid(parent), parent), SAME(getsid(top), top);
}

KIND(subreaper, "a child subreaper adopts") {
	MUST(prctl(PR_SET_CHILD_SUBREAPER, 1));
	for (;;) {
		pid_t grandchild = child(descend), between = parent_of(grandchild);
		moved();
		kill(between, SIGKILL), waitpid(between, NULL, 0);
		SAME(parent_of(grandchild), getpid());
		kill(grandchild, SIGKILL), waitpid(grandchild, NULL, 0);
	}
}

static void descend_mortally(void) { descend(), MUST(prctl(PR_SET_PDEATHSIG, SIGUSR2)); }

KIND(parent_death, "the signal at a parent's death") {
	MUST(prctl(PR_SET_CHILD_SUBREAPER, 1));
	for (;;) {
		pid_t grandchild = child(descend_mortally);
		moved();
		SAME(peek(parent_of(grandchild), WEXITED | WNOHANG).si_pid, 0);
		kill(parent_of(grandchild), SIGKILL), wait(NULL);
		SAME(peek(grandchild, WEXITED).si_status, SIGUSR2);
		wait(NULL);
	}
}

KIND(zombie, "a zombie with its exit status") {
	pid_t pid = MUST(fork());
	if (!pid)
		_exit(42);
	do
		SAME(peek(pid, WEXITED).si_code, CLD_EXITED), SAME(peek(pid, WEXITED).si_status, 42), TEXT(status(pid, "Name"), "kinds");
	while (moved());
}

KIND(killed_zombie, "a zombie with the signal that has ended it") {
	pid_t pid = child(NULL);
	kill(pid, SIGTERM);
	do
		SAME(peek(pid, WEXITED).si_code, CLD_KILLED), SAME(peek(pid, WEXITED).si_status, SIGTERM);
	while (moved());
}

KIND(zombie_leader, "a process group that a zombie leads") {
	pid_t leader = child(lead_group), member = child(NULL);
	MUST(setpgid(member, leader));
	kill(leader, SIGKILL), peek(leader, WEXITED);
	while (moved())
		SAME(getpgid(member), leader), SAME(*status(leader, "State"), 'Z');
}

KIND(stopped, "a stopped job, which can be continued") {
	pid_t pid; // of another program: the test takes a stopped one of this for a copy that was left
	SAME(posix_spawnp(&pid, "sleep", NULL, NULL, (char *[]){"sleep", "1000", NULL}, environ), 0), atexit(end_group);
	for (;;) {
		kill(pid, SIGSTOP), peek(pid, WSTOPPED);
		moved();
		SAME(peek(pid, WSTOPPED).si_code, CLD_STOPPED);
		kill(pid, SIGCONT);
		SAME(peek(pid, WCONTINUED).si_code, CLD_CONTINUED);
	}
}

static int cloned(void *) { settle(); }

static pid_t clone_with(int flags) {
	MUST(clone(cloned, (char *)malloc(16 * PAGE) + 16 * PAGE, flags, NULL));
	return settled();
}

KIND(exit_signal, "another signal than SIGCHLD at a child's end") {
	block(SIGUSR1);
	for (;;) {
		pid_t pid = clone_with(SIGUSR1);
		moved();
		kill(pid, SIGKILL);
		SAME(next(SIGUSR1).si_pid, pid), SAME(waitpid(pid, NULL, __WCLONE), pid);
	}
}

KIND(no_zombies, "children that leave no zombies (SA_NOCLDWAIT)") {
	sigaction(SIGCHLD, &(struct sigaction){.sa_handler = SIG_DFL, .sa_flags = SA_NOCLDWAIT}, NULL);
	while (moved())
		kill(child(NULL), SIGKILL), FAILS(wait(NULL), ECHILD);
}

static void share(int flags) {
	pid_t pid = clone_with(flags | SIGCHLD);
	int of[] = {[KCMP_VM] = CLONE_VM, [KCMP_FILES] = CLONE_FILES, [KCMP_FS] = CLONE_FS, [KCMP_SIGHAND] = CLONE_SIGHAND};
	while (moved())
		for (int what = KCMP_VM; what <= KCMP_SIGHAND; what++)
			SAME(MUST(syscall(SYS_kcmp, getpid(), pid, what, 0, 0)) ? 0 : of[what], flags & of[what]);
}

KIND(clone_vm, "memory in common (CLONE_VM)") { share(CLONE_VM); }
KIND(clone_files, "descriptors in common (CLONE_FILES)") { share(CLONE_FILES); }
KIND(clone_fs, "directories in common (CLONE_FS)") { share(CLONE_FS); }
KIND(clone_sighand, "signal handlers in common (CLONE_SIGHAND)") { share(CLONE_VM | CLONE_SIGHAND); }

static void renumber(void) { dup2(3, 17), close(3); }

KIND(inherited, "one open file at different numbers in two processes") {
	SAME(file("f", ""), 3);
	pid_t pid = child(renumber);
	for (int at = 1; moved(); at++) {
		put(3, "x");
		SAME(atoi(field(content(format("/proc/%d/fdinfo/17", pid)), "pos")), at);
	}
}
