/* Clocks that are wrong, loaded before libc (ld.so(8), LD_PRELOAD). The file CLOCK_OFF has two 8-byte little-endian numbers
   of seconds. The first is the error of the wall clock. The second is time that both clocks have skipped. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile long long *seconds;
static int (*real)(clockid_t, struct timespec *);
static long (*real_syscall)(long, ...);

__attribute__((constructor)) static void init(void) {
    real = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    real_syscall = (long (*)(long, ...))dlsym(RTLD_NEXT, "syscall");
    const char *name = getenv("CLOCK_OFF");
    int file = name == NULL ? -1 : open(name, O_RDONLY | O_CLOEXEC);
    if (file >= 0) {
        void *mapped = mmap(NULL, 2 * sizeof *seconds, PROT_READ, MAP_SHARED, file, 0);
        seconds = mapped == MAP_FAILED ? NULL : mapped;
        close(file);
    }
}

int clock_gettime(clockid_t id, struct timespec *time) {
    if (real == NULL) {
        init();
    }
    int result = real(id, time);
    if (result == 0 && id == CLOCK_REALTIME && seconds != NULL) {
        time->tv_sec += seconds[0] + seconds[1];
    }
    if (result == 0 && id == CLOCK_MONOTONIC && seconds != NULL) {
        time->tv_sec += seconds[1];
    }
    return result;
}

/* Rust's timed waits give the kernel a deadline, and the kernel's clock has skipped nothing. */
long syscall(long number, ...) {
    if (real_syscall == NULL) {
        init();
    }
    long args[6];
    va_list list;
    va_start(list, number);
    for (int index = 0; index < 6; index++) {
        args[index] = va_arg(list, long);
    }
    va_end(list);
    struct timespec deadline;
    if (number == SYS_futex && (int)args[1] == FUTEX_WAIT_BITSET_PRIVATE && args[3] != 0 && seconds != NULL) {
        deadline = *(struct timespec *)args[3];
        deadline.tv_sec = deadline.tv_sec > seconds[1] ? deadline.tv_sec - seconds[1] : 0;
        args[3] = (long)&deadline;
    }
    return real_syscall(number, args[0], args[1], args[2], args[3], args[4], args[5]);
}
