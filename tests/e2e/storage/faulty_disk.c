// A library for LD_PRELOAD. Syncs and positioned writes hang while the file $DISK_HUNG exists, and fail with ENOSPC while
// $DISK_FULL does.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <unistd.h>

static int exists(const char *variable) {
    const char *path = getenv(variable);
    return path && access(path, F_OK) == 0;
}

// Waits while the disk hangs, and returns whether the call must fail.
static int fails(void) {
    while (exists("DISK_HUNG")) usleep(5000);
    if (!exists("DISK_FULL")) return 0;
    errno = ENOSPC;
    return 1;
}

#define REAL(name) ((__typeof__(name) *)dlsym(RTLD_NEXT, #name))

int fsync(int fd) { return fails() ? -1 : REAL(fsync)(fd); }

int fdatasync(int fd) { return fails() ? -1 : REAL(fdatasync)(fd); }

ssize_t pwrite64(int fd, const void *bytes, size_t length, off64_t offset) {
    return fails() ? -1 : REAL(pwrite64)(fd, bytes, length, offset);
}
