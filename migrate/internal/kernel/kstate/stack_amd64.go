package kstate

// kernelStackBytes is THREAD_SIZE (arch/x86/include/asm/page_64_types.h).
const kernelStackBytes = 16 << 10
