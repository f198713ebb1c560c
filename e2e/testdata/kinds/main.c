// Usage: kinds ASK NAME...   runs the kinds of these names, or files, as one tree, and answers as ../kinds.py does
//        kinds               prints README.md
#include "kind.h"
#include <stdarg.h>
#include <sys/socket.h>

static struct kind {
	const char *file, *name, *what;
	void (*run)(void);
	int line; // to its process; 0: there is none
	bool left_out;
} kinds[500], *end = kinds;

// Descriptors of a kind's process, out of its way.
enum { LINE = 200, SETTLING, SETTLED };
enum { PATIENCE = 30 }; // seconds

void enlist(const char *file, const char *name, const char *what, void (*run)(void)) {
	*end++ = (struct kind){.file = basename(file), .name = name, .what = what, .run = run};
}

char *format(const char *how, ...) {
	char *text;
	va_list rest;
	va_start(rest, how);
	if (vasprintf(&text, how, rest) < 0)
		abort();
	va_end(rest);
	return text;
}

static _Noreturn void give_up(const char *why) {
	dprintf(LINE, "%s", why);
	exit(1);
}

long must(int line, const char *call, long result) {
	if (result == -1)
		give_up(format("line %d: %s: %m", line, call));
	return result;
}

long need(int line, const char *call, long result) {
	if (result == -1 && (errno == ENOSYS || errno == EINVAL || errno == ENXIO || errno == ENODEV || errno == ENOENT))
		give_up("left out");
	return must(line, call, result);
}

void same(int line, const char *what, long got, long want) {
	if (got != want)
		give_up(format("line %d: %s is %ld instead of %ld", line, what, got, want));
}

void same_text(int line, const char *what, const char *got, const char *want) {
	if (strcmp(got, want))
		give_up(format("line %d: %s is '%s' instead of '%s'", line, what, got, want));
}

bool moved(void) {
	char go;
	put(LINE, "well");
	if (read(LINE, &go, 1) != 1)
		exit(0);
	return true;
}

void settle(void) {
	MUST(write(SETTLING, &(pid_t){gettid()}, sizeof(pid_t)));
	while (poll(&(struct pollfd){.fd = LINE}, 1, -1) != 1) {}
	syscall(SYS_exit, 0);
	abort();
}

pid_t settled(void) { return *(pid_t *)take(SETTLED); }

static void *set_and_settle(void *set) {
	if (set)
		((void (*)(void))set)();
	settle();
}

pid_t child(void (*set)(void)) {
	if (!MUST(fork()))
		set_and_settle(set);
	return settled();
}

pid_t thread(void (*set)(void)) {
	pthread_t made;
	SAME(pthread_create(&made, NULL, set_and_settle, set), 0);
	return settled();
}

char *take(int fd) {
	char *text = calloc(1, PAGE + 1);
	SAME(poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, PATIENCE * 1000), 1);
	MUST(read(fd, text, PAGE));
	return text;
}

char *content(const char *path) {
	char *text = NULL;
	FILE *f = fdopen(must(__LINE__, path, open(path, O_RDONLY)), "r");
	bool some = getdelim(&text, &(size_t){0}, 0, f) > 0;
	fclose(f);
	return some ? text : "";
}

char *field(const char *text, const char *name) {
	char *at = strstr(format("\n%s", text), format("\n%s:", name));
	if (!at)
		give_up(format("no line has %s", name));
	at += strlen(name) + 2;
	at += strspn(at, " \t");
	return strndup(at, strcspn(at, "\n"));
}

char *status(pid_t id, const char *name) { return field(content(format("/proc/%d/status", id)), name); }

long told(int fd, const char *name) { return atol(field(content(format("/proc/self/fdinfo/%d", fd)), name)); }

char *target(const char *link) {
	char *path = calloc(1, PAGE + 1);
	MUST(readlink(link, path, PAGE));
	return path;
}

void put(int fd, const char *text) { SAME(MUST(write(fd, text, strlen(text))), strlen(text)); }

void store(const char *path, const char *text) {
	int fd = MUST(open(path, O_WRONLY | O_CREAT | O_TRUNC, 0644));
	put(fd, text);
	close(fd);
}

int file(const char *path, const char *text) {
	store(path, text);
	return MUST(open(path, O_RDWR));
}

int ready(int fd) {
	struct pollfd p = {.fd = fd, .events = POLLIN | POLLOUT};
	MUST(poll(&p, 1, 0));
	return p.revents;
}

static sigset_t *only(int signal) {
	sigset_t *set = calloc(1, sizeof *set);
	sigaddset(set, signal);
	return set;
}

void block(int signal) { pthread_sigmask(SIG_BLOCK, only(signal), NULL); }

siginfo_t next(int signal) {
	siginfo_t info;
	MUST(sigtimedwait(only(signal), &info, &(struct timespec){.tv_sec = PATIENCE}));
	return info;
}

static void start(struct kind *k) {
	int line[2], settling[2];
	MUST(socketpair(AF_UNIX, SOCK_SEQPACKET, 0, line));
	if (MUST(fork())) {
		k->line = line[0];
		close(line[1]);
		return;
	}
	MUST(pipe(settling));
	dup2(line[1], LINE), dup2(settling[0], SETTLED), dup2(settling[1], SETTLING);
	close_range(3, LINE - 1, 0);
	signal(SIGCHLD, SIG_DFL);
	MUST(setsid());
	MUST(mkdir(k->name, 0777));
	MUST(chdir(k->name));
	k->run();
	give_up("it has returned");
}

// hear adds what is wrong with a kind to a list of JSON.
static void hear(struct kind *k, char **problems) {
	char said[PAGE] = "it has ended, or does not answer";
	if (poll(&(struct pollfd){.fd = k->line, .events = POLLIN}, 1, 2 * PATIENCE * 1000) == 1) {
		ssize_t n = read(k->line, said, sizeof said - 1);
		if (n > 0)
			said[n] = 0;
	}
	if (!strcmp(said, "well"))
		return;
	close(k->line);
	k->line = 0;
	if ((k->left_out = !strcmp(said, "left out")))
		return;
	for (char *c = said; *c; c++)
		if (*c < ' ' || *c == '"' || *c == '\\')
			*c = '~';
	*problems = format("%s%s\"%s of %s: %s\"", *problems, **problems ? "," : "", k->name, k->file, said);
}

static void answer(const char *ask, char *problems) {
	char *token = content(ask), *left_out = "", host[100];
	int running = 0;
	MUST(unlink(ask));
	for (struct kind *k = kinds; k < end; k++) {
		if (k->line) {
			send(k->line, "!", 1, MSG_NOSIGNAL);
			hear(k, &problems);
			running++;
		}
		if (k->left_out)
			left_out = format("%s,\"%s, which this kernel lacks\":1", left_out, k->name);
	}
	gethostname(host, sizeof host);
	store(format("%s.new", ask), format("{\"program\":\"kinds\",\"token\":\"%s\",\"pid\":%d,\"host\":\"%s\",\"ok\":%s,\"problems\":[%s],\"counts\":{\"kinds\":%d%s}}",
		token, getpid(), host, *problems || !running ? "false" : "true", problems, running, left_out));
	MUST(rename(format("%s.new", ask), format("%s.answer", ask)));
}

int main(int argc, char **argv) {
	if (argc == 1) {
		puts("# Which program covers which kind\n\n`TestSmallPrograms` moves each six times; `go test ./e2e -run SmallPrograms -kind NAME` moves one alone, and `-update` writes this table.\n\n"
		     "| kind | program | file |\n| --- | --- | --- |");
		for (struct kind *k = kinds; k < end; k++)
			printf("| %s | `%s` | %s |\n", k->what, k->name, k->file);
		return 0;
	}
	char *problems = "";
	dup2(STDERR_FILENO, LINE);
	signal(SIGCHLD, SIG_IGN);
	for (struct kind *k = kinds; k < end; k++)
		for (int i = 2; i < argc; i++)
			if (!strcmp(argv[i], k->name) || !strcmp(argv[i], k->file))
				start(k), hear(k, &problems);
	dprintf(STDOUT_FILENO, "ready kinds %d\n", getpid());
	for (;; usleep(10000))
		if (!access(argv[1], F_OK))
			answer(argv[1], problems), problems = "";
}
