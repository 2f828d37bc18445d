// A library for LD_PRELOAD that delays every pread, with which RocksDB reads its data files.
// The file $SLOW_DISK holds two native 64-bit integers: the delay in microseconds, which may
// change, and the number of reads so far.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static volatile struct {
    uint64_t delay_us, reads;
} *disk;

__attribute__((constructor)) static void map_delay(void) {
    const char *path = getenv("SLOW_DISK");
    int file = path ? open(path, O_RDWR) : -1;
    disk = mmap(NULL, sizeof *disk, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (disk == MAP_FAILED) abort();
    close(file);
    // Timers are otherwise up to 50 microseconds late. Threads inherit the setting.
    prctl(PR_SET_TIMERSLACK, 1);
}

ssize_t pread64(int file, void *buffer, size_t bytes, off64_t offset) {
    if (disk) {
        __atomic_fetch_add(&disk->reads, 1, __ATOMIC_RELAXED);
        if (disk->delay_us) usleep(disk->delay_us);
    }
    return syscall(SYS_pread64, file, buffer, bytes, offset);
}

ssize_t pread(int file, void *buffer, size_t bytes, off_t offset) {
    return pread64(file, buffer, bytes, offset);
}
