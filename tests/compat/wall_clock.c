/* Preloaded into a process, this takes CLOCK_REALTIME from libfaketime and changes nothing else.
 *
 * Preloading libfaketime itself hangs the server, because it and jemalloc call each other while
 * they initialise. Loaded privately, it intercepts no calls, so timers and timed waits stay true.
 * The compiler's command line defines LIBFAKETIME as the library's path. */

#include <dlfcn.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int (*faked)(clockid_t, struct timespec *);

int clock_gettime(clockid_t clock, struct timespec *result) {
    if (faked && clock == CLOCK_REALTIME) {
        return faked(clock, result);
    }
    return syscall(SYS_clock_gettime, clock, result);
}

__attribute__((constructor)) static void load(void) {
    void *library = dlopen(LIBFAKETIME, RTLD_NOW | RTLD_LOCAL);
    if (!library) {
        fprintf(stderr, "cannot fake the wall clock: %s\n", dlerror());
        abort();
    }
    faked = dlsym(library, "clock_gettime");

    /* The library creates shared objects for child processes, which a killed process would leak. */
    char semaphore[64], memory[64];
    const char *shared = getenv("FAKETIME_SHARED");
    if (shared && sscanf(shared, "%63s %63s", semaphore, memory) == 2) {
        sem_unlink(semaphore);
        shm_unlink(memory);
        unsetenv("FAKETIME_SHARED");
    }
}
