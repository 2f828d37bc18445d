// A library for LD_PRELOAD that delays a process's reads, syncs and network events, without using
// CPU time. The file $DELAYS holds the fields of `shared`, and the delays may change at any time.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static volatile struct {
    uint64_t read_us, sync_us, event_us, reads;
} *shared;

__attribute__((constructor)) static void map_delays(void) {
    const char *path = getenv("DELAYS");
    int file = path ? open(path, O_RDWR) : -1;
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (shared == MAP_FAILED) abort();
    close(file);
    // Timers are otherwise up to 50 microseconds late. Threads inherit the setting.
    prctl(PR_SET_TIMERSLACK, 1);
}

// RocksDB reads its data files with this call.
ssize_t pread64(int file, void *buffer, size_t bytes, off64_t offset) {
    if (shared) {
        __atomic_fetch_add(&shared->reads, 1, __ATOMIC_RELAXED);
        if (shared->read_us) usleep(shared->read_us);
    }
    return syscall(SYS_pread64, file, buffer, bytes, offset);
}

ssize_t pread(int file, void *buffer, size_t bytes, off_t offset) {
    return pread64(file, buffer, bytes, offset);
}

int fdatasync(int file) {
    if (shared && shared->sync_us) usleep(shared->sync_us);
    return syscall(SYS_fdatasync, file);
}

int epoll_wait(int poller, struct epoll_event *events, int capacity, int timeout_ms) {
    int ready = epoll_pwait(poller, events, capacity, timeout_ms, NULL);
    if (ready > 0 && shared && shared->event_us) usleep(shared->event_us);
    return ready;
}
