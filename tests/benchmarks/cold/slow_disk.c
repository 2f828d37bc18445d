// A library for LD_PRELOAD that delays every pread, with which RocksDB reads its data files.
// The file $SLOW_DISK holds the delay in microseconds as a native 32-bit integer, which may change.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static const volatile uint32_t *delay_us;

__attribute__((constructor)) static void map_delay(void) {
    const char *path = getenv("SLOW_DISK");
    int file = path ? open(path, O_RDONLY) : -1;
    delay_us = mmap(NULL, sizeof *delay_us, PROT_READ, MAP_SHARED, file, 0);
    if (delay_us == MAP_FAILED) abort();
    close(file);
    // Timers are otherwise up to 50 microseconds late. Threads inherit the setting.
    prctl(PR_SET_TIMERSLACK, 1);
}

ssize_t pread64(int file, void *buffer, size_t bytes, off64_t offset) {
    if (delay_us && *delay_us) usleep(*delay_us);
    return syscall(SYS_pread64, file, buffer, bytes, offset);
}

ssize_t pread(int file, void *buffer, size_t bytes, off_t offset) {
    return pread64(file, buffer, bytes, offset);
}
