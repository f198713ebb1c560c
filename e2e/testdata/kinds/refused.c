// Programs that cannot migrate. TestRefusedPrograms expects one blocker for each, and that they run on unharmed.
#include "kind.h"
#include <sys/sysmacros.h>

KIND(compat, "refused: threads that run 32-bit code") {
	for (int i = 0; i < 2; i++) {
		unsigned char *code = (void *)MUST(mmap(NULL, PAGE, PROT_READ | PROT_WRITE | PROT_EXEC, MAP_SHARED | MAP_ANONYMOUS | MAP_32BIT, -1, 0));
		// mov $SYS_pause, %eax; movb $1, flag; int $0x80; jmp back
		memcpy(code, "\xb8\x1d\0\0\0\x36\xc6\x05....\x01\xcd\x80\xeb\xef", 17), *(uint32_t *)(code + 8) = (uintptr_t)code + 100;
		if (!MUST(fork())) {
			struct { uint32_t address; uint16_t segment; } far = {(uintptr_t)code, 0x23}; // __USER32_CS
			prctl(PR_SET_PDEATHSIG, SIGKILL);
			__asm__ volatile("ljmp *%0" : : "m"(far));
		}
		while (!((volatile unsigned char *)code)[100])
			sched_yield();
	}
	while (moved())
		SAME(waitpid(-1, NULL, WNOHANG), 0);
}

// O_PATH needs no driver.
KIND(gpu, "refused: several descriptors of GPUs") {
	mkdir("dev", 0700), mkdir("dev/dri", 0700);
	MUST(mknod("dev/dri/renderD128", S_IFCHR | 0600, makedev(226, 128))), MUST(mknod("dev/nvidia0", S_IFCHR | 0600, makedev(195, 0)));
	int fd = MUST(open("dev/dri/renderD128", O_PATH));
	for (MUST(open("dev/nvidia0", O_PATH)), child(NULL); moved();)
		MUST(fcntl(fd, F_GETFD));
}

static void enter_sandbox(void) { MUST(unshare(CLONE_NEWUSER | CLONE_NEWNET | CLONE_NEWPID)), MUST(chroot("/proc/self/fdinfo")); }

KIND(sandbox, "refused: children in sandboxes, as a browser has") {
	for (child(enter_sandbox), child(enter_sandbox); moved();)
		SAME(waitpid(-1, NULL, WNOHANG), 0);
}
