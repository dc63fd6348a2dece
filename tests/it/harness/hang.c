/* A disk that hangs or fails, loaded before libc (ld.so(8), LD_PRELOAD). While the file that HANG_WHILE names is there,
   no sync returns. While the file that FAIL_WHILE names is there, what its one line says fails: the number of an error,
   a letter for each kind of call (r: read, w: write, s: sync), and a part of the paths that it is about. While the file
   that SLOW_WHILE names is there, a sync takes 0.6 s. */

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

static void hang(void) {
    const char *file = getenv("HANG_WHILE");
    while (file != NULL && access(file, F_OK) == 0) {
        usleep(10000);
    }
    file = getenv("SLOW_WHILE");
    if (file != NULL && access(file, F_OK) == 0) {
        usleep(600000);
    }
}

/* Whether a call of this kind fails; errno is set then, and else what it was. */
static int fails(char kind, int fd) {
    const char *file = getenv("FAIL_WHILE");
    if (file == NULL) {
        return 0;
    }
    int before = errno;
    int rule = (int)syscall(SYS_openat, AT_FDCWD, file, O_RDONLY | O_CLOEXEC);
    if (rule < 0) {
        errno = before;
        return 0;
    }
    char line[1200], link[64], path[4096], kinds[8], part[1024];
    long got = syscall(SYS_read, rule, line, sizeof line - 1);
    syscall(SYS_close, rule);
    line[got < 0 ? 0 : got] = 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    path[length < 0 ? 0 : length] = 0;
    int error = 0;
    errno = before;
    if (sscanf(line, "%d %7s %1023s", &error, kinds, part) != 3 || strchr(kinds, kind) == NULL ||
        strstr(path, part) == NULL) {
        return 0;
    }
    errno = error;
    return 1;
}

int fsync(int fd) {
    hang();
    return fails('s', fd) ? -1 : (int)syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    hang();
    return fails('s', fd) ? -1 : (int)syscall(SYS_fdatasync, fd);
}

ssize_t write(int fd, const void *from, size_t count) {
    return fails('w', fd) ? -1 : syscall(SYS_write, fd, from, count);
}

ssize_t writev(int fd, const struct iovec *from, int count) {
    return fails('w', fd) ? -1 : syscall(SYS_writev, fd, from, count);
}

ssize_t pwrite64(int fd, const void *from, size_t count, off64_t at) {
    return fails('w', fd) ? -1 : syscall(SYS_pwrite64, fd, from, count, at);
}

ssize_t pwrite(int fd, const void *from, size_t count, off_t at) {
    return pwrite64(fd, from, count, at);
}

ssize_t pread64(int fd, void *into, size_t count, off64_t at) {
    return fails('r', fd) ? -1 : syscall(SYS_pread64, fd, into, count, at);
}

ssize_t pread(int fd, void *into, size_t count, off_t at) {
    return pread64(fd, into, count, at);
}
