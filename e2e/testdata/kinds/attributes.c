// What processes and threads carry.
#include "kind.h"
#include <grp.h>
#include <linux/capability.h>
#include <linux/filter.h>
#include <linux/membarrier.h>
#include <linux/mempolicy.h>
#include <linux/seccomp.h>
#include <linux/securebits.h>
#include <sys/fsuid.h>
#include <sys/personality.h>
#include <sys/resource.h>
#include <xmmintrin.h>

static void stays(pid_t id, const char *name, const char *value) {
	do
		TEXT(status(id, name), value);
	while (moved());
}

KIND(users, "real, effective, saved and file system user") { MUST(setresuid(1, 0, 3)), setfsuid(4), stays(getpid(), "Uid", "1\t0\t3\t4"); }
KIND(groups, "the same of groups") { MUST(setresgid(1, 2, 3)), setfsgid(4), stays(getpid(), "Gid", "1\t2\t3\t4"); }
KIND(more_groups, "supplementary groups") { MUST(setgroups(3, (gid_t[]){5, 70000, 6})), stays(getpid(), "Groups", "5 6 70000 "); }

static void become_nobody(void) { MUST(syscall(SYS_setresuid, 9, 9, 9)); }
KIND(thread_user, "credentials of one thread") { stays(thread(become_nobody), "Uid", "9\t9\t9\t9"); }

static void capabilities(uint32_t effective, uint32_t permitted, uint32_t inheritable) {
	struct __user_cap_data_struct sets[2] = {{effective, permitted, inheritable}};
	MUST(syscall(SYS_capset, &(struct __user_cap_header_struct){_LINUX_CAPABILITY_VERSION_3, 0}, sets));
}

KIND(effective, "effective capabilities") { capabilities(1, 7, 2), stays(getpid(), "CapEff", "0000000000000001"); }
KIND(permitted, "permitted capabilities") { capabilities(1, 7, 2), stays(getpid(), "CapPrm", "0000000000000007"); }
KIND(inheritable, "inheritable capabilities") { capabilities(1, 7, 2), stays(getpid(), "CapInh", "0000000000000002"); }

KIND(ambient, "ambient capabilities") {
	capabilities(7, 7, 7), MUST(prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_RAISE, 2L, 0L, 0L));
	stays(getpid(), "CapAmb", "0000000000000004");
}

KIND(bounding, "the bounding set") { MUST(prctl(PR_CAPBSET_DROP, CAP_MKNOD)), stays(getpid(), "CapBnd", status(getpid(), "CapBnd")); }

static void setting(int set, int get, long value) {
	NEED(prctl(set, value, 0L, 0L, 0L));
	while (moved())
		SAME(prctl(get, 0L, 0L, 0L, 0L), value);
}

enum { SET_MDWE = 65, GET_MDWE, SET_MEMORY_MERGE, GET_MEMORY_MERGE };

KIND(securebits, "secure bits, locked") { setting(PR_SET_SECUREBITS, PR_GET_SECUREBITS, SECBIT_NOROOT | SECBIT_NOROOT_LOCKED | SECBIT_KEEP_CAPS); }
KIND(no_new_privs, "no_new_privs") { setting(PR_SET_NO_NEW_PRIVS, PR_GET_NO_NEW_PRIVS, 1); }
KIND(dumpable, "not dumpable") { setting(PR_SET_DUMPABLE, PR_GET_DUMPABLE, 0); }
KIND(no_thp, "transparent huge pages disabled") { setting(PR_SET_THP_DISABLE, PR_GET_THP_DISABLE, 1); }
KIND(slack, "timer slack") { setting(PR_SET_TIMERSLACK, PR_GET_TIMERSLACK, 123456); }
KIND(mdwe, "no memory that is writable and executable (MDWE)") { setting(SET_MDWE, GET_MDWE, 1); }
KIND(merge_all, "KSM for all memory") { setting(SET_MEMORY_MERGE, GET_MEMORY_MERGE, 1); }

KIND(tsc, "the time stamp counter forbidden") {
	MUST(prctl(PR_SET_TSC, PR_TSC_SIGSEGV));
	for (int mode; moved();)
		prctl(PR_GET_TSC, &mode), SAME(mode, PR_TSC_SIGSEGV);
}

KIND(speculation, "speculative store bypass disabled") {
	NEED(prctl(PR_SET_SPECULATION_CTRL, (long)PR_SPEC_STORE_BYPASS, PR_SPEC_DISABLE, 0L, 0L));
	while (moved())
		SAME(prctl(PR_GET_SPECULATION_CTRL, (long)PR_SPEC_STORE_BYPASS, 0L, 0L, 0L), PR_SPEC_PRCTL | PR_SPEC_DISABLE);
}

static volatile char selector;
static void dispatched(int) { selector = SYSCALL_DISPATCH_FILTER_ALLOW; }

KIND(dispatch, "syscall user dispatch") {
	signal(SIGSYS, dispatched);
	NEED(prctl(PR_SET_SYSCALL_USER_DISPATCH, (long)PR_SYS_DISPATCH_ON, 0L, 0L, &selector));
	while (moved()) {
		selector = SYSCALL_DISPATCH_FILTER_BLOCK;
		syscall(SYS_getppid);
		SAME(selector, SYSCALL_DISPATCH_FILTER_ALLOW);
	}
}

static long forbid(int call, int error, int flags) {
	struct sock_filter code[] = {
		BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),
		BPF_JUMP(BPF_JMP | BPF_JEQ, call, 0, 1),
		BPF_STMT(BPF_RET, SECCOMP_RET_ERRNO | error),
		BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW),
	};
	return MUST(syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &(struct sock_fprog){4, code}));
}

KIND(filters, "seccomp filters in their order") {
	forbid(SYS_getppid, EDOM, 0), forbid(SYS_getpgrp, EDOM, 0), forbid(SYS_getppid, ERANGE, 0);
	while (moved())
		FAILS(syscall(SYS_getppid), ERANGE), FAILS(syscall(SYS_getpgrp), EDOM);
}

static void forbid_one(void) { forbid(SYS_getppid, EDOM, 0); }

KIND(thread_filter, "a seccomp filter of one thread") {
	pid_t other = thread(forbid_one);
	while (moved())
		MUST(syscall(SYS_getppid)), TEXT(status(other, "Seccomp_filters"), "1");
}

KIND(shared_filters, "seccomp filters that all threads share") {
	forbid_one(), thread(NULL);
	while (moved())
		SAME(forbid(SYS_getpgrp, EDOM, SECCOMP_FILTER_FLAG_TSYNC), 0);
}

KIND(partly_shared_filters, "seccomp filters of which threads share the first") {
	for (forbid_one(), thread(NULL);;) {
		forbid_one();
		moved();
		SAME(forbid(SYS_getpgrp, EDOM, SECCOMP_FILTER_FLAG_TSYNC), 0);
	}
}

static void written(const char *path, const char *text, const char *reads) {
	NEED(access(path, F_OK)), store(path, text);
	while (moved())
		TEXT(content(path), reads);
}

KIND(coredump_filter, "the filter of core dumps") { written("/proc/self/coredump_filter", "0x15", "00000015\n"); }
KIND(oom_score, "the score for the OOM killer") { written("/proc/self/oom_score_adj", "987", "987\n"); }
KIND(login, "loginuid") { written("/proc/self/loginuid", "1234", "1234"); }

static void rename_thread(void) { prctl(PR_SET_NAME, "a (b) c"); }
KIND(name, "the name of a thread") { stays(thread(rename_thread), "Name", "a (b) c"); }
KIND(umask, "umask") { umask(0157), stays(getpid(), "Umask", "0157"); }

KIND(affinity, "affinity") {
	cpu_set_t set = {0};
	int cpu = sched_getcpu();
	CPU_SET(cpu, &set), MUST(sched_setaffinity(0, sizeof set, &set));
	stays(getpid(), "Cpus_allowed_list", format("%d", cpu));
}

KIND(nice, "the nice value of each thread") {
	pid_t other = thread(NULL);
	MUST(setpriority(PRIO_PROCESS, other, 3)), MUST(setpriority(PRIO_PROCESS, 0, 1));
	while (moved())
		SAME(getpriority(PRIO_PROCESS, other), 3), SAME(getpriority(PRIO_PROCESS, 0), 1);
}

KIND(unused_nice, "a nice value under a policy that has no use for it") {
	pid_t other = thread(NULL);
	MUST(setpriority(PRIO_PROCESS, other, 3)), MUST(sched_setscheduler(other, SCHED_IDLE, &(struct sched_param){0}));
	while (moved())
		SAME(getpriority(PRIO_PROCESS, other), 3), SAME(sched_getscheduler(other), SCHED_IDLE);
}

KIND(thread_login, "the login of further threads") {
	put(NEED(open("/proc/self/loginuid", O_WRONLY)), "4712"), close(3);
	for (pid_t other = thread(NULL); moved();)
		TEXT(content(format("/proc/self/task/%d/loginuid", other)), "4712");
}

KIND(policy, "a scheduling policy that children do not inherit") {
	MUST(sched_setscheduler(0, SCHED_BATCH | SCHED_RESET_ON_FORK, &(struct sched_param){0}));
	while (moved())
		SAME(sched_getscheduler(0), SCHED_BATCH | SCHED_RESET_ON_FORK);
}

KIND(io_priority, "I/O priority") {
	MUST(syscall(SYS_ioprio_set, 1, 0, 2 << 13 | 6));
	while (moved())
		SAME(syscall(SYS_ioprio_get, 1, 0), 2 << 13 | 6);
}

KIND(memory_policy, "a thread's memory policy") {
	NEED(syscall(SYS_set_mempolicy, MPOL_INTERLEAVE, &(long){1}, 64L));
	for (int mode; moved();)
		MUST(syscall(SYS_get_mempolicy, &mode, NULL, 0L, NULL, 0L)), SAME(mode, MPOL_INTERLEAVE);
}

KIND(personality, "personality") {
	personality(ADDR_NO_RANDOMIZE | UNAME26);
	while (moved())
		SAME(personality(0xffffffff), ADDR_NO_RANDOMIZE | UNAME26);
}

KIND(membarrier, "registrations for membarrier") {
	NEED(syscall(SYS_membarrier, MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED, 0, 0));
	while (moved())
		MUST(syscall(SYS_membarrier, MEMBARRIER_CMD_PRIVATE_EXPEDITED, 0, 0));
}

KIND(limits, "resource limits, one below what is in use") {
	MUST(setrlimit(RLIMIT_NOFILE, &(struct rlimit){20, 30})), MUST(setrlimit(RLIMIT_FSIZE, &(struct rlimit){1000, 2000}));
	for (char *before = content("/proc/self/limits"); moved();)
		TEXT(content("/proc/self/limits"), before);
}

KIND(rounding, "the mode of floating point") {
	_MM_SET_ROUNDING_MODE(_MM_ROUND_UP);
	while (moved())
		SAME(_MM_GET_ROUNDING_MODE(), _MM_ROUND_UP);
}

KIND(root, "root and working directory") {
	mkdir("a", 0700), mkdir("a/b", 0700), MUST(chroot("a")), MUST(chdir("/b"));
	while (moved())
		TEXT(getcwd(NULL, 0), "/b"), FAILS(access("/proc", F_OK), ENOENT);
}

static pthread_mutex_t mutex;
static pthread_barrier_t meeting;

static void *end_with_mutex(void *) {
	pthread_mutex_lock(&mutex), pthread_barrier_wait(&meeting), pthread_barrier_wait(&meeting);
	return NULL;
}

KIND(robust, "a robust mutex, and who waits for a thread's end") {
	pthread_mutexattr_t how;
	pthread_mutexattr_init(&how), pthread_mutexattr_setrobust(&how, PTHREAD_MUTEX_ROBUST);
	pthread_mutex_init(&mutex, &how), pthread_barrier_init(&meeting, NULL, 2);
	for (pthread_t other;;) {
		pthread_create(&other, NULL, end_with_mutex, NULL), pthread_barrier_wait(&meeting);
		moved();
		pthread_barrier_wait(&meeting), pthread_join(other, NULL);
		SAME(pthread_mutex_trylock(&mutex), EOWNERDEAD);
		pthread_mutex_consistent(&mutex), pthread_mutex_unlock(&mutex);
	}
}

KIND(beyond_limits, "more processes and timers than the limits allow by now") {
	MUST(timer_create(CLOCK_MONOTONIC, NULL, &(timer_t){0})), MUST(setuid(4321)), thread(NULL), thread(NULL);
	if (MUST(fork()))
		MUST(setrlimit(RLIMIT_SIGPENDING, &(struct rlimit){0, 0})), wait(NULL), exit(0);
	for (MUST(setrlimit(RLIMIT_NPROC, &(struct rlimit){0, 0})); moved();)
		FAILS(execl("/none", "none", NULL), ENOENT), FAILS(fork(), EAGAIN);
}
