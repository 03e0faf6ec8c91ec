/* A library that slows down or blocks the disk operations of the process that preloads it. See slow_disk.rs. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

/* The content of the file that SLOW_DISK_FILE names. */
struct disk {
    /* The test sets these. */
    uint32_t sync_delay_ms;
    uint32_t is_hung;
    /* The library sets this, to prove that the process calls it. */
    uint32_t has_synced;
};

static volatile struct disk *disk;
static typeof(fsync) *real_fsync;
static typeof(fdatasync) *real_fdatasync;
static typeof(sync_file_range) *real_sync_file_range;
static typeof(pwrite64) *real_pwrite64;

[[gnu::constructor]] static void load() {
    real_fsync = dlsym(RTLD_NEXT, "fsync");
    real_fdatasync = dlsym(RTLD_NEXT, "fdatasync");
    real_sync_file_range = dlsym(RTLD_NEXT, "sync_file_range");
    real_pwrite64 = dlsym(RTLD_NEXT, "pwrite64");
    const char *path = getenv("SLOW_DISK_FILE");
    int file = path ? open(path, O_RDWR) : -1;
    disk = mmap(nullptr, sizeof *disk, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (disk == MAP_FAILED)
        abort();
    close(file);
}

static void wait_while_hung() {
    while (disk->is_hung)
        usleep(5000);
}

static void delay_sync() {
    disk->has_synced = 1;
    uint32_t delay_ms = disk->sync_delay_ms;
    if (delay_ms)
        usleep(delay_ms * 1000);
    wait_while_hung();
}

int fsync(int file) {
    delay_sync();
    return real_fsync(file);
}

int fdatasync(int file) {
    delay_sync();
    return real_fdatasync(file);
}

int sync_file_range(int file, off64_t offset, off64_t length, unsigned flags) {
    wait_while_hung();
    return real_sync_file_range(file, offset, length, flags);
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset) {
    wait_while_hung();
    return real_pwrite64(file, bytes, length, offset);
}
