// Preloaded into a command, this sets its wall clock ahead by $HOURS_LATER.
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = syscall(SYS_clock_gettime, clock, now);
    const char *hours = getenv("HOURS_LATER");
    if (clock == CLOCK_REALTIME && hours) now->tv_sec += 3600L * atoi(hours);
    return failed;
}
