// writer MIB PAGES_PER_SECOND WORDS fills memory with random bytes. It then changes WORDS
// words in randomly chosen pages at that rate. It does not make up for pauses.
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>

enum { WORDS = 512 };

static uint64_t next(void) {
	static uint64_t x = 88172645463325252;
	x ^= x << 13, x ^= x >> 7, x ^= x << 17;
	return x;
}

static long now(void) {
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec * 1000000000L + t.tv_nsec;
}

int main(int argc, char **argv) {
	long pages = atol(argv[1]) * 256, rate = atol(argv[2]), words = atol(argv[3]);
	volatile uint64_t *m = mmap(NULL, pages * WORDS * 8, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	if (m == MAP_FAILED)
		return 1;
	for (long i = 0; i < pages * WORDS; i++)
		m[i] = next();
	dprintf(1, "ready\n");
	for (;;) {
		long due = now() + (rate > 0 ? 1000000 : 1000000000);
		for (long n = 0; n < rate / 1000; n++) {
			volatile uint64_t *page = m + next() % pages * WORDS;
			for (long i = 0; i < words; i++)
				page[i] = next();
		}
		clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &(struct timespec){due / 1000000000, due % 1000000000}, NULL);
	}
}
