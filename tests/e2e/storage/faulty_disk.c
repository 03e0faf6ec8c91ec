// A library for LD_PRELOAD. Syncs and positioned writes hang while the file $DISK_HUNG exists, and fail with ENOSPC while
// $DISK_FULL does.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <unistd.h>

static bool exists(const char *variable) {
    const char *path = getenv(variable);
    return path && access(path, F_OK) == 0;
}

// Waits while the disk hangs, and returns whether the call must fail.
static bool fails() {
    while (exists("DISK_HUNG")) usleep(5000);
    if (!exists("DISK_FULL")) return false;
    errno = ENOSPC;
    return true;
}

#define REAL(name) ((typeof(name) *)dlsym(RTLD_NEXT, #name))

int fsync(int fd) { return fails() ? -1 : REAL(fsync)(fd); }

int fdatasync(int fd) { return fails() ? -1 : REAL(fdatasync)(fd); }

ssize_t pwrite64(int fd, const void *bytes, size_t length, off64_t offset) {
    return fails() ? -1 : REAL(pwrite64)(fd, bytes, length, offset);
}
