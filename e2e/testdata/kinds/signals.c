// Signals, timers and clocks.
#include "kind.h"
#include <sys/signalfd.h>
#include <sys/time.h>
#include <sys/timerfd.h>

static void *volatile handled_at;
static void handle(int) { handled_at = __builtin_frame_address(0); }

static long now(clockid_t clock) {
	struct timespec t;
	MUST(clock_gettime(clock, &t));
	return t.tv_sec * 1000000000 + t.tv_nsec;
}

KIND(action, "a handler with its flags and mask") {
	struct sigaction set = {.sa_handler = handle, .sa_flags = SA_RESTART | SA_NODEFER}, got;
	sigaddset(&set.sa_mask, SIGHUP);
	sigaction(SIGUSR1, &set, NULL), sigaction(SIGUSR1, NULL, &set);
	while (moved()) {
		handled_at = NULL;
		raise(SIGUSR1), sigaction(SIGUSR1, NULL, &got);
		SAME(!handled_at, false), SAME(got.sa_flags, set.sa_flags), SAME(sigismember(&got.sa_mask, SIGHUP), 1);
	}
}

KIND(ignored, "ignored signals, SIGTRAP among them") {
	signal(SIGTERM, SIG_IGN), signal(SIGTRAP, SIG_IGN);
	char *before = status(getpid(), "SigIgn");
	while (moved())
		TEXT(status(getpid(), "SigIgn"), before), raise(SIGTERM), raise(SIGTRAP);
}

static void block_usr2(void) { block(SIGUSR2); }

KIND(masks, "the signal mask of each thread") {
	pid_t other = thread(block_usr2);
	block(SIGHUP);
	while (moved())
		TEXT(status(getpid(), "SigBlk"), "0000000000000001"), TEXT(status(other, "SigBlk"), "0000000000000800");
}

KIND(pending, "a pending signal with its sender") {
	for (block(SIGUSR1);;) {
		kill(getpid(), SIGUSR1);
		moved();
		siginfo_t info = next(SIGUSR1);
		SAME(info.si_pid, getpid()), SAME(info.si_code, SI_USER);
	}
}

KIND(pending_trap, "a pending SIGTRAP") {
	for (block(SIGTRAP);;) {
		sigqueue(getpid(), SIGTRAP, (union sigval){.sival_int = 5});
		moved();
		SAME(next(SIGTRAP).si_int, 5);
	}
}

KIND(thread_pending, "a signal that is pending for one thread") {
	pid_t other = thread(block_usr2);
	MUST(tgkill(getpid(), other, SIGUSR2));
	while (moved())
		TEXT(status(other, "SigPnd"), "0000000000000800"), TEXT(status(other, "ShdPnd"), "0000000000000000");
}

KIND(queued, "thousands of real-time signals, in order") {
	for (block(SIGRTMIN);;) {
		for (int i = 0; i < 2000; i++)
			MUST(sigqueue(getpid(), SIGRTMIN, (union sigval){.sival_int = i}));
		moved();
		for (int i = 0; i < 2000; i++)
			SAME(next(SIGRTMIN).si_int, i);
	}
}

KIND(alternate_stack, "an alternate signal stack") {
	static char stack[16 * PAGE];
	MUST(sigaltstack(&(stack_t){.ss_sp = stack, .ss_size = sizeof stack}, NULL));
	sigaction(SIGUSR1, &(struct sigaction){.sa_handler = handle, .sa_flags = SA_ONSTACK}, NULL);
	while (moved())
		raise(SIGUSR1), SAME((size_t)((char *)handled_at - stack) < sizeof stack, true);
}

static void move_in_handler(int) { moved(), TEXT(status(getpid(), "SigBlk"), "0000000000000200"); }

KIND(in_handler, "a handler that is running") {
	for (signal(SIGUSR1, move_in_handler);;)
		raise(SIGUSR1), TEXT(status(getpid(), "SigBlk"), "0000000000000000");
}

KIND(signalfd, "a signalfd with a signal to read") {
	sigset_t set = {0};
	sigaddset(&set, SIGUSR1), block(SIGUSR1), block(SIGUSR2);
	for (int fd = MUST(signalfd(-1, &set, 0));;) {
		raise(SIGUSR1), raise(SIGUSR2);
		moved();
		SAME(((struct signalfd_siginfo *)take(fd))->ssi_signo, SIGUSR1), SAME(ready(fd), 0);
	}
}

KIND(owner, "the owner and the signal of a descriptor") {
	int ends[2];
	MUST(pipe(ends)), block(SIGRTMIN), block(SIGIO);
	fcntl(ends[0], F_SETOWN, getpid()), fcntl(ends[0], F_SETSIG, SIGRTMIN), fcntl(ends[0], F_SETFL, O_ASYNC);
	while (moved())
		put(ends[1], "x"), SAME(next(SIGRTMIN).si_fd, ends[0]), take(ends[0]);
}

// Timers are set to an hour, of which a test takes little.
enum { HOUR = 3600 };
#define MOST_IS_LEFT(seconds) SAME((seconds) > HOUR - 600 && (seconds) <= HOUR, true)
static const struct itimerspec hourly = {.it_value = {HOUR, 0}, .it_interval = {7, 9}}, at_once = {.it_value = {0, 1}};

static void interval_timer(int which) {
	struct itimerval t = {.it_value = {HOUR, 0}, .it_interval = {7, 0}};
	MUST(setitimer(which, &t, NULL));
	while (moved())
		getitimer(which, &t), MOST_IS_LEFT(t.it_value.tv_sec), SAME(t.it_interval.tv_sec, 7);
}

KIND(alarm, "ITIMER_REAL") { interval_timer(ITIMER_REAL); }
KIND(virtual_timer, "ITIMER_VIRTUAL") { interval_timer(ITIMER_VIRTUAL); }
KIND(profiling_timer, "ITIMER_PROF") { interval_timer(ITIMER_PROF); }

static timer_t new_timer(clockid_t clock, int value) {
	timer_t id;
	block(SIGRTMIN);
	MUST(timer_create(clock, &(struct sigevent){.sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGRTMIN, .sigev_value.sival_int = value}, &id));
	return id;
}

static void posix_timer(clockid_t clock) {
	timer_delete(new_timer(clock, 0));
	timer_t id = new_timer(clock, 0);
	struct itimerspec t;
	MUST(timer_settime(id, 0, &hourly, NULL));
	while (moved())
		MUST(timer_gettime(id, &t)), MOST_IS_LEFT(t.it_value.tv_sec), SAME(t.it_interval.tv_nsec, 9);
}

KIND(monotonic_timer, "a POSIX timer with its id") { posix_timer(CLOCK_MONOTONIC); }
KIND(realtime_timer, "a POSIX timer of the time of day") { posix_timer(CLOCK_REALTIME); }
KIND(processor_timer, "a POSIX timer of processor time") { posix_timer(CLOCK_PROCESS_CPUTIME_ID); }

KIND(due_timers, "timers that expire during a move, once each") {
	enum { MANY = 500 };
	timer_t ids[MANY];
	for (int i = 0; i < MANY; i++)
		ids[i] = new_timer(CLOCK_MONOTONIC, i);
	for (;;) {
		bool expired[MANY] = {0};
		for (int i = 0; i < MANY; i++)
			MUST(timer_settime(ids[i], 0, &(struct itimerspec){.it_value = {i / 250, i % 250 * 4000000 + 1}}, NULL));
		moved();
		for (int i = 0; i < MANY; i++) {
			int which = next(SIGRTMIN).si_int;
			SAME(expired[which], false);
			expired[which] = true;
		}
	}
}

static void timer_descriptor(clockid_t clock, int flags) {
	int fd = MUST(timerfd_create(clock, 0));
	struct itimerspec t = hourly;
	t.it_value.tv_sec += flags ? now(clock) / 1000000000 : 0;
	MUST(timerfd_settime(fd, flags, &t, NULL));
	while (moved())
		timerfd_gettime(fd, &t), MOST_IS_LEFT(t.it_value.tv_sec), SAME(t.it_interval.tv_nsec, 9), SAME(told(fd, "clockid"), clock), SAME(ready(fd), 0);
}

KIND(timerfd, "a timerfd") { timer_descriptor(CLOCK_BOOTTIME, 0); }
KIND(absolute_timerfd, "a timerfd for a time of day") { timer_descriptor(CLOCK_REALTIME, TFD_TIMER_ABSTIME); }

KIND(ticks, "a timerfd that has expired") {
	for (int fd = MUST(timerfd_create(CLOCK_MONOTONIC, 0));;) {
		MUST(timerfd_settime(fd, 0, &at_once, NULL));
		moved();
		SAME(*(uint64_t *)take(fd), 1), SAME(ready(fd), 0);
	}
}

static void goes_on(clockid_t clock) {
	for (long before = now(clock); moved(); before = now(clock))
		SAME(now(clock) > before && now(clock) - before < 600e9, true);
}

KIND(monotonic, "the monotonic clock goes on") { goes_on(CLOCK_MONOTONIC); }
KIND(boottime, "the clock since boot goes on") { goes_on(CLOCK_BOOTTIME); }

KIND(timer_order, "several timers, made in the order in which kernels before 6.15 give out their ids") {
	for (int i = 0; i < 3; i++)
		MUST(timer_create(CLOCK_MONOTONIC, &(struct sigevent){.sigev_notify = SIGEV_NONE, .sigev_value.sival_int = i}, &(timer_t){0}));
	for (char *before = content("/proc/self/timers"); moved();)
		TEXT(content("/proc/self/timers"), before);
}

static void *leave_timer(void *timer) {
	MUST(timer_create(CLOCK_MONOTONIC, &(struct sigevent){.sigev_notify = SIGEV_THREAD_ID, .sigev_signo = SIGUSR1, ._sigev_un._tid = gettid()}, timer));
	return NULL;
}

KIND(orphaned_timer, "a timer whose thread has exited") {
	timer_t timer;
	pthread_t maker;
	for (pthread_create(&maker, NULL, leave_timer, &timer), pthread_join(maker, NULL); moved();)
		MUST(timer_gettime(timer, &(struct itimerspec){0}));
}
